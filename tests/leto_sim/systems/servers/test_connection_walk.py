"""Rare runs of the connection walk in which the server is right."""

import pytest

from leto_sim.levels import level_named, run_seed

pytestmark = pytest.mark.filterwarnings("ignore::leto_sim.runs.limits.ConstantsAreCompiled")


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(472627627, id="EXEC after a denied WATCH"),
        pytest.param(472629281, id="a transfer to a node that has just installed a snapshot"),
    ],
)
def test_no_violation_is_reported(seed):
    result = run_seed(level_named("connection-walk"), seed, nodes=None, events_max=10_000)

    assert result.violation is None
