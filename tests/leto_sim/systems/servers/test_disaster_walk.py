"""Rare situations in the disaster walk."""

import pytest

from leto_sim.levels import level_named, run_seed


@pytest.mark.extended
def test_a_backup_is_restored_at_a_lost_nodes_address_while_its_links_are_cut():
    result = run_seed(level_named("disaster-walk"), 678548764, nodes=None, events_max=10_000)

    assert result.violation is None


@pytest.mark.extended
def test_a_backup_is_served_at_the_address_of_a_shard_that_still_runs():
    result = run_seed(level_named("disaster-walk"), 259381726, nodes=None, events_max=10_000)

    assert result.violation is None
    assert "restored beside live shard" in result.exemptions
