"""Programs that call a replicated object, and their judge."""

import pytest

from leto_sim.faults import Kill, PlannedServerFault
from leto_sim.levels import level_named
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.world.result import PropertyViolated


def test_calls_are_done_once_and_a_lost_one_is_noticed():
    scenario = ServerScenario(
        seed=1, nodes=3, events_max=500, replicates_registers=True, calls_object=True
    )
    run = level_named("server").create_run(scenario)
    assert run.run().violation is None

    vars(run.system.cluster.leader.server.status.machine.machine)["tokens"] = []

    with pytest.raises(PropertyViolated, match=r"has applied the call 'add \d+ at id\d' 0 times"):
        run.system.clients[0].check()


def test_an_old_host_that_a_new_cluster_refuses_is_upgraded():
    scenario = ServerScenario(
        seed=2,  # in which each host's first process is of the previous release
        nodes=3,
        events_max=200,
        replicates_registers=True,
        calls_object=True,
        plan=(PlannedServerFault(1, Kill(0, 1)),),
    )
    run = level_named("server").create_run(scenario)

    assert None is run.run().violation
    assert [2, 2, 2] == [machine.incarnation_count for machine in run.system.cluster.machines]
