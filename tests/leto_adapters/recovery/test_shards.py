"""`leto recover` takes the members of a shard from its newest configuration."""

import pytest

pytestmark = pytest.mark.extended


def test_a_stopped_nodes_newer_configuration_counts_and_not_that_of_a_running_node(new_site):
    site = new_site(3)
    outdated = site.machines[2]
    site.stop(outdated)
    site.world.run(2_000)
    site.add_machine(4)
    site.world.run(2_000)
    for machine in site.machines:
        site.stop(machine)
    site.start(outdated)
    site.world.run(2_000)

    plan = site.plan()

    assert "the cluster of id1, id2, id3, id4 has no leader" in plan["problems"]
    assert ["Start id1", "Start id2"] == [step["text"] for step in plan["steps"]]  # 3 of 4 voters
