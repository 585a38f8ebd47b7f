"""Lease reads: a quorum's promise instead of a quorum's answer (§6.4.1)."""

import attrs
import pytest

from leto.raft.actions import Readable, RoleName
from leto.raft.configuration import AddMember, ChangeLease
from leto.raft.events import ReadPolicy, ReadRequested, TransferRequested
from leto.raft.leases import LEASE_MAX_US
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    PreVote,
    PreVoteResponse,
    RequestVote,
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
