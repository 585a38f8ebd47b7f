import pytest

from leto_sim.node_level.run import CoreSystem
from leto_sim.world.result import PropertyViolated


@pytest.fixture
def gloomy(monkeypatch):
    """Every run violates something in the end."""

    def complain(run):
        raise PropertyViolated("the sun shines", "it does not")

    monkeypatch.setattr(CoreSystem, "_run_final_checks", complain)
