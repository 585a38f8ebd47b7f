"""Machines: founded, started, crashed, wiped; and which nodes hear each other."""

import attrs

from leto_sim.systems.cores.cluster import CoreCluster
from tests.support.sims import QUICK, QUIET, cluster_of, elect, wait


def test_founders_have_the_roles_and_priorities_of_the_scenario():
    cluster = CoreCluster(attrs.evolve(QUIET, nodes=4, learners=1, priorities=(2, 0)))

    members = {m.name: m for m in elect(cluster).status.configuration.members}

    assert [2, 0, 1, 1] == [members[f"id{n}"].priority for n in (1, 2, 3, 4)]
    assert ["learner"] == [m.role.value for m in members.values() if not m.is_voter]


def test_lanes_show_how_every_node_stands():
    cluster = cluster_of(3)
    leader = elect(cluster)
    paused, down = (process for process in cluster.live_processes if process is not leader)
    paused.pause()
    cluster.crash(cluster.host_of(down.node_id))

    term = leader.status.current_term

    lanes = {leader.name: f"L{term}", paused.name: f"zf{term}", down.name: "x"}
    assert lanes == dict(cluster.state_labels())


def test_a_death_that_is_told_makes_for_a_quick_election():
    times = []
    for tells_deaths in (True, False):
        cluster = cluster_of(3, tells_deaths=tells_deaths)
        cluster.crash(cluster.host_of(elect(cluster).node_id))
        died_at = cluster.scheduler.now
        wait(cluster, lambda cluster=cluster: cluster.leader is not None)
        times.append(cluster.scheduler.now - died_at)

    assert times[0] < QUICK.election_timeout_min_us < times[1]


def test_peers_learn_of_a_crash_only_after_the_last_message_of_the_node():
    cluster = cluster_of(3, tells_deaths=True)
    leader = elect(cluster)
    conditions = cluster.network.conditions
    cluster.network.conditions = attrs.evolve(conditions, delay_least_us=5_000)
    sent_before = cluster.scheduler.now
    links = [(leader.node_id, host.node_id) for host in cluster.hosts if host.process is not leader]
    wait(
        cluster,
        lambda: all(cluster.network.last_arrival_at(link) > sent_before + 5_000 for link in links),
    )
    cluster.network.conditions = conditions

    cluster.crash(cluster.host_of(leader.node_id))
    crashed_at = cluster.scheduler.now
    wait(cluster, lambda: cluster.leader is not None)

    assert cluster.scheduler.now - crashed_at < QUICK.election_timeout_min_us
