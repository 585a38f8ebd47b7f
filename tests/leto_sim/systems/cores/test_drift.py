"""Leases hold with the drift that they tolerate, and the measurement sees where they do not."""

import attrs
import pytest

from leto_sim.commands import drift
from leto_sim.commands.drift import DriftResult, drift_scenario, measure


@pytest.mark.thorough
def test_runs_in_which_a_lease_breaks_are_counted(monkeypatch):
    def brief(seed, drift):
        # One cut is enough for a clock that is far too slow, and none for a good one.
        return attrs.evolve(drift_scenario(seed, drift), duration_us=1_500_000)

    monkeypatch.setattr(drift, "drift_scenario", brief)

    measured = measure((0.0, 0.3), [1])

    assert [
        DriftResult(drift=0.0, runs=1, broken=0),
        DriftResult(drift=0.3, runs=1, broken=1),
    ] == measured
