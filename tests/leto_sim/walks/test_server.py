"""The simulated node of an older release behaves like one."""

from leto_sim.levels import any_level_named
from leto_sim.walks.scenario import Limit, WalkScenario


def test_an_older_node_does_not_raise_an_empty_log_above_its_own_level():
    limits = (Limit("older_level", 4),)
    scenario = WalkScenario(seed=0, nodes=3, events_max=10_000, limits=limits, plan=())
    walk = any_level_named("server-walk").create_run(scenario)
    cluster = walk._cluster
    walk.start()

    for machine in cluster.machines:
        walk._operator.send(machine, "CONFIG SET maxmemory 1mb")
    walk._run.run_until(lambda: walk._operator.has_no_pending_change, "no reply")

    assert all(
        machine.incarnation.server.status.store.command_level <= 4 for machine in cluster.machines
    )
