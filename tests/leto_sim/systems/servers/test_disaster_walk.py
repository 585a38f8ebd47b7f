"""Rare situations in the disaster walk."""

from pathlib import Path

import pytest

from leto_sim.levels import level_named, run_scenario
from leto_sim.scenario_files import read_scenario

SCENARIOS = Path(__file__).parents[3] / "scenarios"


@pytest.mark.extended
def test_a_backup_that_is_served_at_the_address_of_a_live_shard_is_exempted():
    path = SCENARIOS / "a_backup_is_served_at_the_address_of_a_shard_that_still_runs.toml"
    scenario = read_scenario(path.read_text(encoding="utf-8")).scenario

    result = run_scenario(level_named("disaster-walk"), scenario)

    assert "restored beside live shard" in result.exemptions
