"""Programs that call a replicated object, and their judge."""

import pytest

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
