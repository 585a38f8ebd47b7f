import pytest

from leto_sim.systems.cores.system import CoreSystem
from leto_sim.world.result import PropertyViolated


@pytest.fixture
def gloomy(monkeypatch):
    """Every run violates something in the end."""

    def complain(run):
        raise PropertyViolated("the sun shines", "it does not")

    monkeypatch.setattr(CoreSystem, "check", complain)
