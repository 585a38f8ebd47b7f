"""The check of a backup accepts the injected corruption of memory, and no other difference."""

import pytest

from leto_sim.faults import CorruptKey
from leto_sim.levels import level_named
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS


def test_a_backup_may_differ_from_the_log_only_by_the_corrupted_key():
    scenario = WalkScenario(level="server-walk", seed=0, nodes=3, events_max=10_000, plan=())
    walk = level_named("server-walk").create_run(scenario)
    walk.start()
    system, cluster = walk.system, walk._cluster
    victim = cluster.machines[1]
    system.nemesis.inject(CorruptKey(1))
    system.run_until(lambda: cluster.checker_set.safety.may_differ, "no key is corrupted")
    system.execute((b"SET", b"other", b"right"))

    walk._clients.back_up(victim)
    system.run_for(200 * MS)

    victim.incarnation.server.status.store.keyspace(0).put(b"other", b"wrong")
    walk._clients.back_up(victim)
    with pytest.raises(PropertyViolated, match="sends a backup that differs"):
        system.run_for(200 * MS)
