"""The events of the server walks have the effects that they are meant to have."""

from random import Random

import pytest

from leto_sim.levels import level_named
from leto_sim.runs.walk_scenario import Limit, WalkScenario
from leto_sim.systems.servers.server_walk.stray_server import draw_stray_settings
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND


def started_walk(**options):
    limits = tuple(Limit(name, value) for name, value in options.items())
    scenario = WalkScenario(seed=0, nodes=3, events_max=10_000, limits=limits, plan=())
    walk = level_named("server-walk").create_run(scenario)
    walk.start()
    return walk


def test_an_older_node_does_not_raise_an_empty_log_above_its_own_level():
    walk = started_walk(older_level=4)
    cluster = walk._cluster

    for machine in cluster.machines:
        walk._operator.send(machine, "CONFIG SET maxmemory 1mb")
    walk.system.run_until(lambda: walk._operator.has_no_pending_change, "no reply")

    assert all(
        machine.incarnation.server.status.store.command_level <= 4 for machine in cluster.machines
    )


def test_the_cluster_records_the_new_host_of_a_node_without_being_told():
    walk = started_walk(loses_data=1)
    machine = walk._cluster.machines[1]
    old_address = machine.peer_address
    walk.system.settle()

    walk._operator.move_to_new_host(machine)
    walk.finish()

    addresses = [member.address for member in walk._cluster.leader.status.configuration.members]
    assert machine.peer_address in addresses
    assert old_address not in addresses


def test_the_members_report_a_stray_cluster():
    walk = started_walk()
    cluster, victim = walk._cluster, walk._cluster.machines[2]
    settings = draw_stray_settings(Random(1), cluster, victim)
    assert (None, "") == (settings.join, settings.secret)
    cluster.kill(victim)
    walk._turn_recorder.expected_errors = ()

    cluster.start_stray_server(victim, settings)

    with pytest.raises(PropertyViolated, match="TWO CLUSTERS"):
        walk.system.run_for(SECOND)
