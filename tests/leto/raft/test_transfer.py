"""Handing leadership over (§3.10)."""

import attrs
import pytest

from leto.raft.actions import Refusal, Refused, RoleName
from leto.raft.configuration import RemoveMember
from leto.raft.events import DiskSpaceChanged, TransferRequested
from leto.raft.messages import PreVote, TimeoutNow
from leto.raft.traces.cluster import TransferStarted
from leto.raft.types import NodeId
from tests.support.hosts import Cluster, matched


def transfer(host, to=None):
    return host.execute(
        lambda request_id: TransferRequested(request_id, None if to is None else NodeId(to))
    )


@pytest.fixture
def cluster(make):
    """Three voters and a learner; the first leads, its no-op committed everywhere."""
    cluster = make.cluster(1, 2, 3, 4, configuration=make.configuration(1, 2, 3, learner=[4]))
    cluster.elect(1)
    cluster.beat(1)
    return cluster


def test_the_target_is_asked_once(cluster):
    leader = cluster[1]

    transfer(leader, to=2)
    leader.tick()

    assert [TimeoutNow(term=1)] == leader.sent(TimeoutNow)


def test_a_target_that_does_not_catch_up_in_time_was_not_asked(cluster):
    leader = cluster[1]
    cluster.cut_off = {2}
    leader.propose(b"x")
    cluster.settle()
    request = transfer(leader, to=2)

    while request not in leader.answers:
        cluster.beat(1)

    assert Refused(Refusal.TIMED_OUT, NodeId(1)) == leader.answers[request]


def test_a_second_transfer_waits_for_the_first(cluster):
    transfer(cluster[1], to=2)

    request = transfer(cluster[1], to=3)

    assert {request: Refused(Refusal.TRANSFER_PENDING, NodeId(1))} == cluster[1].answers


@pytest.mark.parametrize("to", [1, 4, 9])
def test_a_learner_a_stranger_and_the_leader_itself_cannot_take_over(cluster, to):
    request = transfer(cluster[1], to=to)

    assert {request: Refused(Refusal.CANNOT_LEAD, NodeId(1))} == cluster[1].answers


def fill_disk(host, *, has_room=False):
    host.handle(DiskSpaceChanged(has_room))


def beat_on(cluster):
    """The first node's heartbeats, for two of the longest election timeouts."""
    leader = cluster[1]
    until = leader.now + 4_200_000
    while leader.now < until and leader.plays(RoleName.LEADER):
        cluster.beat(1)
    return leader


def test_a_leader_with_room_again_leads_on(cluster):
    fill_disk(cluster[1])
    cluster.beat(1)
    fill_disk(cluster[1], has_room=True)

    assert beat_on(cluster).plays(RoleName.LEADER)


def test_a_full_leader_leads_on_while_nobody_says_that_there_is_room(make):
    cluster = make.cluster(1, 2, 3, 4, 5)
    cluster.elect(1)
    cluster.cut_off = {4, 5}
    cluster.beat(1)
    for number in (1, 2, 3):
        fill_disk(cluster[number])
        cluster.beat(1)

    assert beat_on(cluster).plays(RoleName.LEADER)


@pytest.fixture
def divided(make):
    """Seven voters, of whom the first leads and hears three: node 4 has no room on its disk."""
    cluster = make.cluster(*range(1, 8))
    leader = cluster.elect(1)
    cluster.beat(1)
    fill_disk(cluster[4])
    cluster.cut_off = {5, 6, 7}
    until = leader.now + leader.config.election_timeout_min_us
    while leader.now <= until:
        cluster.beat(1)
    return cluster


def test_a_leader_that_hears_too_few_with_room_asks_one_after_the_other(divided):
    leader = divided[1]
    asked = []

    for _ in range(100):
        divided.beat(1)
        if leader.status.transfer_target not in (None, *asked[-1:]):
            asked.append(leader.status.transfer_target)

    assert [2, 3, 2] == asked[:3]


def test_who_has_no_room_itself_asks_nobody(divided):
    divided[4].receive(1, TimeoutNow(term=1, needs_space=True))

    assert [] == divided[4].sent(PreVote)


def test_a_transfer_ends_with_the_leadership(cluster):
    leader = cluster[1]
    leader.propose(b"x")
    request = transfer(leader, to=2)
    assert [] == leader.sent(TimeoutNow)

    leader.receive(3, matched(0, term=7))

    assert Refused(Refusal.NOT_LEADER) == leader.answers[request]


def test_a_member_that_is_leaving_is_no_target(cluster):
    """It is still replicated to, but no member any more."""
    leader = cluster[1]
    leader.change(RemoveMember(NodeId(2)))

    transfer(leader)
    cluster.settle()

    assert cluster[3].plays(RoleName.LEADER)


@pytest.mark.parametrize("target, sender", [(3, 2), (4, 1), (1, 1)])
def test_only_the_leader_may_ask_and_only_a_voter(cluster, target, sender):
    assert [] == cluster[target].receive(sender, TimeoutNow(term=1))


def test_leadership_goes_to_no_node_that_has_much_to_apply(cluster):
    leader = cluster[1]
    behind = attrs.evolve(matched(1, round_=1), is_lagging=True)
    leader.receive(2, behind)

    asked = transfer(leader, to=2)
    transfer(leader)
    leader.tick()

    assert Refused(Refusal.CANNOT_LEAD, NodeId(1)) == leader.answers[asked]
    assert ([], 1) == (leader.sent(TimeoutNow, to=2), len(leader.sent(TimeoutNow, to=3)))


def test_a_follower_that_has_been_slow_is_not_preferred(cluster):
    leader = cluster[1]
    cluster.cut_off = {2}
    leader.propose(b"x")
    for _ in range(3):
        cluster.beat(1)
    cluster.cut_off = set()
    for _ in range(3):
        cluster.beat(1)
    assert leader.status.commit_index == cluster[2].status.last_log.index

    transfer(leader)

    assert 3 == leader.status.transfer_target


def beat_while_loading(cluster, loading, beats):
    """Let time pass, in which the state machines of the `loading` nodes finish nothing."""
    for _ in range(beats):
        now = cluster[1].now + cluster[1].config.heartbeat_interval_us
        for host in cluster.hosts.values():
            host.now = now
            if host.deadline <= now:
                host.tick()
        is_busy = True
        while is_busy:
            for host in cluster.hosts.values():
                if host.id not in loading:
                    host.work_all()
                elif host.writes:
                    host.written()
            is_busy = cluster.deliver()


def elect_without_applying(cluster):
    """Let node 1 win an election, while no state machine does anything."""
    for host in cluster.hosts.values():
        host.now = cluster[1].deadline + host.config.election_timeout_max_us
    while not cluster[1].plays(RoleName.LEADER):
        cluster[1].tick()
        for _ in range(10):
            for host in cluster.hosts.values():
                if host.writes:
                    host.written()
            cluster.deliver()
    return cluster[1]


@pytest.fixture
def restarted(cluster):
    """Node 1 restarts from a snapshot, with an entry that node 2 lacks; node 3 is down."""
    cluster.cut_off = {2}
    cluster[1].propose(b"acknowledged")
    cluster.settle()
    cluster[1].request_snapshot()
    cluster.settle()
    return Cluster([cluster[1].restarted(), cluster[2]])


def test_a_leader_that_is_loading_hands_its_log_and_the_leadership_over(restarted):
    loader = elect_without_applying(restarted)

    beat_while_loading(restarted, {1}, beats=4)

    assert loader.restores
    assert restarted[2].status.is_ready
    assert b"acknowledged" == restarted[2].content()


def test_the_leadership_does_not_return_to_a_node_that_has_loaded(restarted):
    elect_without_applying(restarted)
    beat_while_loading(restarted, {1}, beats=4)
    term = restarted[2].term

    beat_while_loading(restarted, (), beats=50)

    assert (RoleName.LEADER, term) == (restarted[2].role, restarted[2].term)


@pytest.mark.parametrize("entry_count", [5, 1_500])  # too slow to apply, and too many
def test_nodes_that_all_replay_their_logs_transfer_nothing_until_one_is_ready(make, entry_count):
    log = make.entries(*[1] * entry_count)
    cluster = Cluster([make.host(number, log=log, traced=True) for number in (1, 2, 3)])
    leader = elect_without_applying(cluster)

    beat_while_loading(cluster, {1, 2, 3}, beats=30)
    assert not any(isinstance(record, TransferStarted) for record in leader.records)
    beat_while_loading(cluster, {1, 2}, beats=4)

    assert cluster[3].status.is_ready


def test_a_leader_that_has_served_keeps_leading_when_it_falls_behind(cluster):
    cluster[1].propose(*[b"x"] * 1_500)

    beat_while_loading(cluster, {1}, beats=30)

    assert cluster[1].plays(RoleName.LEADER)
