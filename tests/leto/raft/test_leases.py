"""Lease reads: a quorum's promise instead of a quorum's answer (§6.4.1)."""

import attrs
import pytest

from leto.raft.actions import Committed, Readable, RoleName
from leto.raft.configuration import AddMember, ChangeLease, RemoveMember
from leto.raft.events import DiskSpaceChanged, ReadPolicy, ReadRequested, TransferRequested
from leto.raft.leases import LEASE_MAX_US, SHARE_MAX_US
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    PreVote,
    PreVoteResponse,
    RequestVote,
    TimeoutNow,
)
from leto.raft.messages import RequestVoteResponse as Vote
from leto.raft.types import BEFORE_LOG, NodeId
from tests.support.hosts import append

LEASE_US = 1_500_000


def leased(make, lease_us=LEASE_US):
    return attrs.evolve(make.configuration(1, 2, 3), lease_us=lease_us)


def read(host):
    return host.execute(lambda request_id: ReadRequested(request_id, ReadPolicy.LEASE))


@pytest.fixture
def cluster(make):
    """Three voters with leases on, of which the first leads and has just been acknowledged."""
    cluster = make.cluster(configuration=leased(make))
    cluster.elect(1)
    cluster.beat(1)
    return cluster


# --- the leader ----------------------------------------------------------------------


def test_no_lease_before_anybody_has_promised(make):
    cluster = make.cluster(configuration=leased(make))
    leader = cluster.elect(1)
    leader.tick()
    restarted = leader.restarted()
    restarted.now += 2 * LEASE_US
    restarted.tick()
    restarted.receive(
        2, PreVoteResponse(term=1, round=restarted.sent(PreVote)[0].round, vote_granted=True)
    )
    restarted.written()
    restarted.receive(2, Vote(term=2, vote_granted=True))

    assert restarted.plays(RoleName.LEADER)
    assert read(restarted) not in restarted.answers


def test_a_longer_lease_does_not_lengthen_what_was_promised_before(cluster):
    leader = cluster[1]
    since = leader.now
    read(leader)

    leader.change(ChangeLease(10 * LEASE_US))
    leader.now += LEASE_US * 9 // 10 - 1
    in_time = read(leader)
    leader.now += 1
    too_late = read(leader)

    outcome = leader.answers[in_time]
    assert since + LEASE_US * 9 // 10 == outcome.valid_until
    assert too_late not in leader.answers


def test_a_shorter_lease_shortens_what_was_promised_before(cluster):
    """A voter that knows of it keeps no longer promise after a restart."""
    leader = cluster[1]
    in_time = read(leader)
    before = leader.answers[in_time]

    leader.change(ChangeLease(LEASE_US // 2))
    after = leader.answers[read(leader)]

    assert before.valid_until - LEASE_US // 2 * 9 // 10 - 1 == after.valid_until


def test_leases_that_were_turned_off_do_not_come_back(cluster):
    leader = cluster[1]
    for number in (2, 3):
        cluster[number].disk_is_stuck = True
    leader.change(ChangeLease(0))
    cluster.settle()
    off = read(leader)

    assert off not in leader.answers or leader.answers[off] == Readable(leader.status.last_applied)
    assert leader.status.leased_until is None


def test_rounds_that_nobody_acknowledges_are_not_remembered_for_ever(make):
    cluster = make.cluster(configuration=leased(make, 300_000))
    leader = cluster.elect(1)
    role = leader.node._state.role

    for _ in range(9):
        leader.tick()

    assert len(role.leased_rounds) <= 4


def test_rounds_are_forgotten_when_leases_are_turned_off(cluster):
    leader = cluster[1]
    role = leader.node._state.role
    for number in (2, 3):
        cluster[number].disk_is_stuck = True
    leader.tick()
    leader.tick()
    remembered = len(role.leased_rounds)

    leader.change(ChangeLease(0))

    assert remembered > 0
    assert not role.leased_rounds


def test_a_followers_read_goes_to_the_leader(cluster):
    request = read(cluster[2])
    cluster.settle()

    assert {request: Readable(1)} == cluster[2].answers


# --- who promised --------------------------------------------------------------------


def test_nobody_promises_more_than_the_maximum(make):
    voter = make.host()
    voter.receive(2, append(lease_us=10**15))
    voter.written()
    voter.outbox.clear()

    voter.now += LEASE_MAX_US
    voter.receive(3, PreVote(term=1, round=7, last=BEFORE_LOG))

    assert [True] == [r.vote_granted for r in voter.sent(PreVoteResponse)]


def test_the_promise_is_forgotten_for_whom_the_leader_itself_sent(make):
    """§3.10: such a leader has no lease any more."""
    voter = make.host()
    voter.receive(2, append(lease_us=LEASE_US))
    voter.written()
    voter.outbox.clear()

    voter.receive(3, RequestVote(term=2, last=BEFORE_LOG, is_transfer=True))
    voter.written()

    assert [True] == [vote.vote_granted for vote in voter.sent(Vote)]


def test_a_shorter_promise_takes_no_longer_one_back(make):
    voter = make.host()
    voter.receive(2, append(lease_us=5_000_000))
    until = voter.status.promised_until

    voter.receive(2, append(lease_us=1))

    assert until == voter.status.promised_until


def test_a_restart_keeps_the_longest_promise_that_the_log_knows(cluster):
    cluster[1].change(ChangeLease(1))
    cluster.settle()

    restarted = cluster[2].restarted()

    assert restarted.now + LEASE_US == restarted.status.promised_until


def test_a_transfer_that_was_given_up_may_still_end_the_lease(cluster):
    leader = cluster[1]
    cluster.cut_off = {2}
    request = leader.execute(lambda request_id: TransferRequested(request_id, NodeId(2)))

    while request not in leader.answers:
        cluster.beat(1)

    assert leader.status.leased_until is None


def test_a_promise_counts_once_the_member_has_been_told_of_leases(make):
    founding = attrs.evolve(make.configuration(1), lease_us=LEASE_US)
    leader = make.cluster(1, configuration=founding).elect(1)
    leader.work_all()
    newcomer = make.configuration(1, 2).member(NodeId(2))
    leader.change(AddMember(newcomer))
    leader.work_all()
    leader.now += 100_000
    leader.tick()
    latest = leader.sent(AppendEntries, to=2)[-1]
    heard = AppendEntriesResponse(term=leader.term, round=latest.round, match_index=0)

    leader.receive(2, heard)
    asked = read(leader)
    latest = leader.sent(AppendEntries, to=2)[-1]
    told = leader.status.last_log.index
    leader.receive(2, attrs.evolve(heard, round=latest.round, match_index=told))

    assert leader.answers[asked].policy is ReadPolicy.INDEX  # a quorum had to be asked


# --- shares of the lease -------------------------------------------------------------


def ask_for_share(cluster, number):
    read(cluster[number])
    cluster.settle()
    return cluster[number]


def reads_alone(host):
    return read(host) in host.answers


def is_write_committed_without(cluster, number):
    cluster.cut_off = {number}
    request = cluster[1].propose(b"x")
    cluster.settle()
    return isinstance(cluster[1].answers.get(request), Committed)


@pytest.mark.parametrize(
    "voters, learners",
    [((1, 2, 3), ()), ((1, 2, 3, 4, 5), ()), ((1, 3, 4), (2,)), ((1,), (2,))],
)
def test_any_follower_gets_a_share_which_serves_only_lease_reads(make, voters, learners):
    members = attrs.evolve(make.configuration(*voters, learner=learners), lease_us=LEASE_US)
    cluster = make.cluster(*voters, *learners, configuration=members)
    cluster.elect(1)
    cluster.beat(1)

    holder = ask_for_share(cluster, 2)

    assert reads_alone(holder)
    assert holder.read() not in holder.answers


def test_the_request_for_a_share_needs_a_quorum_although_the_leader_has_a_lease(make):
    members = attrs.evolve(make.configuration(1, 2, 3, 4, 5), lease_us=LEASE_US)
    cluster = make.cluster(1, 2, 3, 4, 5, configuration=members)
    cluster.elect(1)
    cluster.beat(1)
    cluster.cut_off = {3, 4, 5}

    assert {} == ask_for_share(cluster, 2).answers


def test_a_share_counts_from_the_request_and_allows_for_drift(cluster):
    holder = cluster[2]
    read(holder)
    requested_at = holder.now
    cluster[1].now += 10_000
    cluster.settle()

    request = read(holder)
    holder.now = requested_at + SHARE_MAX_US * 9 // 10

    assert holder.now == holder.answers[request].valid_until
    assert not reads_alone(holder)


def test_a_silent_holder_delays_a_write_until_the_end_of_its_share(cluster):
    leader = cluster[1]
    ask_for_share(cluster, 2)
    granted_at = leader.now

    is_committed_at_once = is_write_committed_without(cluster, 2)
    cluster.beat(1)

    assert not is_committed_at_once
    assert granted_at + SHARE_MAX_US == leader.now
    assert leader.status.last_log.index == leader.status.commit_index


def test_a_holder_asks_the_leader_while_it_has_an_entry_to_apply(cluster):
    holder = ask_for_share(cluster, 2)

    cluster[1].propose(b"x")
    cluster.deliver()

    assert not reads_alone(holder)


def test_a_holder_reads_alone_again_once_it_has_applied_a_write(cluster):
    holder = ask_for_share(cluster, 2)

    cluster[1].propose(b"x")
    cluster.settle()

    assert reads_alone(holder)


def test_a_new_configuration_ends_a_share(cluster):
    holder = ask_for_share(cluster, 2)

    cluster[1].change(RemoveMember(NodeId(3)))
    cluster.settle()

    assert holder.status.last_log.index == holder.status.last_applied
    assert not reads_alone(holder)


def test_a_transfer_waits_for_the_end_of_the_shares(cluster):
    leader = cluster[1]
    ask_for_share(cluster, 2)
    granted_at = leader.now

    leader.execute(lambda request_id: TransferRequested(request_id, NodeId(3)))
    sent_at_once = leader.sent(TimeoutNow)
    leader.tick()

    assert [] == sent_at_once
    assert (granted_at + SHARE_MAX_US, 1) == (leader.now, len(leader.sent(TimeoutNow)))


def test_a_deposed_leader_grants_no_vote_while_a_share_lasts(cluster):
    leader = cluster[1]
    ask_for_share(cluster, 2)
    leader.receive(3, AppendEntriesResponse(term=2, round=0, match_index=0))
    request = RequestVote(term=2, last=leader.status.last_log)

    for delay_us in (SHARE_MAX_US - 1, 1):
        leader.receive(3, request, after=delay_us)
        leader.work_all()

    assert [False, True] == [vote.vote_granted for vote in leader.sent(Vote)]


def test_a_leader_that_would_forget_the_lease_in_a_restart_grants_no_share(make):
    cluster = make.cluster()
    leader = cluster.elect(1)
    leader.disk_is_stuck = True
    leader.change(ChangeLease(LEASE_US))
    cluster.settle()
    cluster.beat(1)

    assert not reads_alone(ask_for_share(cluster, 2))
    leader.disk_is_stuck = False
    cluster.settle()
    assert reads_alone(ask_for_share(cluster, 2))


def test_without_a_lease_no_write_waits_for_a_reader(make):
    cluster = make.cluster()
    cluster.elect(1)
    cluster.beat(1)

    ask_for_share(cluster, 2)

    assert is_write_committed_without(cluster, 2)


def test_no_write_waits_for_a_follower_whose_reads_use_no_lease(cluster):
    cluster[2].read()
    cluster.settle()

    assert is_write_committed_without(cluster, 2)


def test_no_write_waits_for_a_reader_whose_disk_is_full(cluster):
    cluster[2].handle(DiskSpaceChanged(has_room=False))
    cluster.beat(1)

    ask_for_share(cluster, 2)

    assert is_write_committed_without(cluster, 2)


def test_no_write_waits_for_a_reader_that_is_behind(cluster):
    cluster[2].disk_is_stuck = True
    cluster[1].propose(b"x")
    cluster.settle()

    ask_for_share(cluster, 2)

    assert is_write_committed_without(cluster, 2)


def test_no_write_waits_for_a_reader_that_is_too_distant_to_use_a_share(cluster):
    cluster[2].read()
    cluster[1].now += SHARE_MAX_US  # the request is that long on its way
    cluster.settle()

    ask_for_share(cluster, 2)

    assert is_write_committed_without(cluster, 2)
