"""Elections: pre-vote, votes, and the winner's first steps (§3.4, §3.6.1, §9.6)."""

import attrs
import pytest

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, MemberRole
from leto.raft.election import _last_durable_entry
from leto.raft.entries import SnapshotMark
from leto.raft.events import ConfigurationForced, DiskSpaceChanged, PeerGone, TimerFired
from leto.raft.messages import (
    InstallSnapshot,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.traces import Reason
from leto.raft.traces.elections import (
    MessageIgnored,
    PreVoteGranted,
    PreVoteRefused,
    VoteGranted,
    VoteRefused,
)
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from tests.support.hosts import append, entries


def pre_candidate(host):
    """Let the host's patience end; its question."""
    host.tick()
    assert host.plays(RoleName.PRE_CANDIDATE)
    return host.take_sent(PreVote)[0]


def candidate(host):
    """Let the host become a candidate whose own vote is still being written."""
    question = pre_candidate(host)
    host.receive(2, PreVoteResponse(term=question.term, round=question.round, vote_granted=True))
    assert host.plays(RoleName.CANDIDATE)


def recoverer(host):
    """Let the host stand by an operator's word, and ask only node 2 for its vote."""
    for _ in range(4):
        host.tick()
    host.outbox.clear()
    survivors = (host.id, NodeId(2))
    host.execute(lambda request_id: ConfigurationForced(request_id, survivors))
    host.written()


# --- when a node campaigns -----------------------------------------------------------


@pytest.mark.parametrize("kind", ["learner", "stranger", "blank"])
def test_only_a_voter_campaigns(make, kind):
    others = make.configuration(2, 3, learner=[1] if kind == "learner" else [])
    host = make.host(1, configuration=others, blank=kind == "blank")

    host.tick()
    host.tick()

    assert ([], []) == (host.outbox, host.writes)
    assert host.now < host.deadline


def test_a_timer_that_fires_early_does_nothing(make):
    host = make.host()
    deadline = host.deadline

    actions = host.handle(TimerFired(), after=deadline - 1)

    assert ([], deadline) == (actions, host.deadline)


def test_a_pre_vote_advertises_only_what_is_durable(make):
    host = make.host(term=1, log=make.entries(1))
    host.receive(2, append(*make.entries(1, after=1), prev=EntryId(1, 1)))
    host.handle(PeerGone(NodeId(2)))

    question = pre_candidate(host)

    assert EntryId(1, 1) == question.last


def test_a_node_whose_disk_hangs_does_not_campaign(make):
    host = make.host()
    host.receive(2, append())  # its term is being written

    host.tick()

    assert host.plays(RoleName.FOLLOWER)
    host.written()
    host.tick()
    assert host.plays(RoleName.PRE_CANDIDATE)


# --- pre-votes -----------------------------------------------------------------------


def test_who_is_sent_for_room_follows_on_until_a_quorum_with_room_would_vote_for_it(make):
    host = make.host()
    host.receive(2, append(term=0))
    host.receive(2, TimeoutNow(term=0, needs_space=True))
    (request,) = host.take_sent(PreVote, to=3)
    host.receive(2, PreVoteResponse(term=0, round=request.round, vote_granted=False))
    assert host.plays(RoleName.FOLLOWER)

    host.receive(3, PreVoteResponse(term=0, round=request.round, vote_granted=True))

    assert host.plays(RoleName.CANDIDATE)
    host.written()
    assert {True} == {request.is_transfer for request in host.sent(RequestVote)}


def test_a_pre_vote_that_comes_after_the_leader_has_given_up_counts_for_nothing(make):
    host = make.host()
    host.receive(2, append(term=0))
    host.receive(2, TimeoutNow(term=0, needs_space=True))
    (request,) = host.take_sent(PreVote, to=3)
    host.receive(2, append(term=0))
    host.now += host.config.election_timeout_min_us
    host.receive(2, append(term=0))

    host.receive(3, PreVoteResponse(term=0, round=request.round, vote_granted=True))

    assert host.plays(RoleName.FOLLOWER)


# --- votes: the candidate ------------------------------------------------------------


def test_the_own_vote_counts_once_it_is_durable(make):
    host = make.host()
    candidate(host)

    host.receive(1, RequestVoteResponse(term=1, vote_granted=True))
    host.receive(2, RequestVoteResponse(term=1, vote_granted=True))
    assert host.plays(RoleName.CANDIDATE)
    host.written()

    assert host.plays(RoleName.LEADER)


def test_an_earlier_write_does_not_make_the_own_vote_durable(make):
    host = make.host(voters=[1, 2, 3], term=1)
    host.receive(2, append(*make.entries(1)))
    host.handle(PeerGone(NodeId(2)))
    candidate(host)
    host.receive(2, RequestVoteResponse(term=2, vote_granted=True))

    host.written(writes=1)

    assert host.plays(RoleName.CANDIDATE)


def test_a_vote_request_of_an_abandoned_candidacy_may_still_go_out(make):
    host = make.host()
    candidate(host)
    host.receive(2, append(term=1))

    host.written()

    assert [1, 1] == [request.term for request in host.sent(RequestVote)]
    host.receive(3, RequestVoteResponse(term=1, vote_granted=True))
    assert host.plays(RoleName.FOLLOWER)


# --- votes: the voter ----------------------------------------------------------------


def test_stepping_down_within_a_term_keeps_the_vote(make):
    host = make.host()
    candidate(host)
    host.written()
    host.receive(2, append(term=1))
    host.outbox.clear()

    host.receive(3, RequestVote(term=1, last=BEFORE_LOG))

    assert [False] == [r.vote_granted for r in host.sent(RequestVoteResponse)]
    assert 1 == host.status.voted_for


def test_a_log_counts_in_a_vote_though_it_is_not_durable_yet(make):
    voter = make.host(term=1)
    voter.receive(3, append(*make.entries(1, 1)))
    voter.now += voter.config.election_timeout_min_us

    voter.receive(2, RequestVote(term=2, last=EntryId(1, 1)))
    voter.written()

    assert [False] == [r.vote_granted for r in voter.sent(RequestVoteResponse)]


# --- priorities and dead leaders -----------------------------------------------------


def test_survivors_of_a_leader_campaign_one_after_the_other(make):
    members = (
        make.member(1),
        make.member(2),
        attrs.evolve(make.member(3), priority=2),
        make.member(4, MemberRole.LEARNER),
    )
    deadlines = []
    for number in (2, 3, 4):
        host = make.host(number, configuration=Configuration(members))
        host.receive(1, append())
        host.handle(PeerGone(NodeId(1)))
        deadlines.append(host.deadline)

    assert [20_000, 10_000, 30_000] == deadlines


def test_a_leader_that_speaks_is_not_dead(make):
    host = make.host()
    host.receive(2, append())
    host.handle(PeerGone(NodeId(2)))
    host.receive(2, append())

    host.receive(2, TimeoutNow(term=0))

    assert host.deadline - host.now >= host.config.election_timeout_min_us


def test_the_death_of_another_follower_changes_no_patience(make):
    host = make.host()
    host.receive(2, append())
    deadline = host.deadline

    assert [] == host.handle(PeerGone(NodeId(3)))
    assert deadline == host.deadline


@pytest.mark.parametrize("blank", [False, True])
def test_a_pre_vote_does_not_advertise_a_snapshot_that_is_not_named_yet(
    make,
    blank,  # an example
):
    host = make.host(blank=blank)
    mark = SnapshotMark(last_included=EntryId(1, 5), configuration=make.configuration(1, 2, 3))
    host.receive(2, InstallSnapshot(term=1, transfer=1, snapshot=mark, offset=0, data=b""))

    assert BEFORE_LOG == _last_durable_entry(host.node._state)
    host.written()
    assert EntryId(1, 5) == _last_durable_entry(host.node._state)


# --- why, for whoever listens --------------------------------------------------------


def test_why_a_pre_vote_is_refused_is_traced(make):
    host = make.host(term=2, log=make.entries(2), traced=True)
    short = PreVote(term=2, round=1, last=EntryId(1, 1))
    host.receive(3, attrs.evolve(short, term=1))
    host.receive(3, short)
    host.receive(3, attrs.evolve(short, last=EntryId(2, 1)))
    host.receive(2, append(term=2))
    host.receive(3, short)
    host.receive(2, attrs.evolve(append(term=2), lease_us=5_000_000))
    host.receive(3, short)
    host.receive(3, attrs.evolve(short, needs_space=True))
    host.handle(DiskSpaceChanged(has_room=False))
    host.receive(3, attrs.evolve(short, needs_space=True))

    three = NodeId(3)
    assert [
        PreVoteRefused(three, Reason.TERM_OVER),
        PreVoteRefused(three, Reason.LOG_BEHIND),
        PreVoteGranted(three),
        PreVoteRefused(three, Reason.FOLLOWS_A_LEADER),
        PreVoteRefused(three, Reason.PROMISED),
        PreVoteRefused(three, Reason.LOG_BEHIND),
        PreVoteRefused(three, Reason.NO_ROOM),
    ] == [record for record in host.records if isinstance(record, PreVoteGranted | PreVoteRefused)]


def test_why_a_vote_is_refused_is_traced(make):
    host = make.host(term=2, log=make.entries(2), traced=True)
    host.receive(3, RequestVote(term=2, last=EntryId(1, 1)))
    host.receive(2, RequestVote(term=2, last=EntryId(2, 1)))
    host.receive(3, RequestVote(term=2, last=EntryId(2, 1)))
    host.written()
    candidate(host)
    host.receive(3, RequestVote(term=3, last=EntryId(2, 1)))

    two, three = NodeId(2), NodeId(3)
    assert [
        VoteRefused(three, Reason.LOG_BEHIND),
        VoteGranted(two),
        VoteRefused(three, Reason.VOTED_FOR_ANOTHER),
        VoteRefused(three, Reason.CAMPAIGNS_ITSELF),
    ] == [record for record in host.records if isinstance(record, VoteGranted | VoteRefused)]


def test_that_a_promise_refuses_a_vote_or_an_ear_is_traced(make):
    host = make.host(term=2, log=make.entries(2), traced=True)
    host.receive(2, attrs.evolve(append(term=2), lease_us=5_000_000))
    host.now += 2_000_000
    ballot = RequestVote(term=2, last=EntryId(2, 1))

    host.receive(3, ballot)
    host.receive(3, attrs.evolve(ballot, term=3))

    ignored = MessageIgnored(NodeId(3), "RequestVote", Reason.PROMISED)
    assert [VoteRefused(NodeId(3), Reason.PROMISED), ignored] == host.records[-2:]


# --- by an operator's word ------------------------------------------------------------


@pytest.mark.parametrize("is_refused", [True, False])
def test_who_is_not_followed_by_every_survivor_soon_begins_anew(make, *, is_refused):
    host = make.host(voters=(1, 2, 3, 4, 5))
    recoverer(host)

    if is_refused:
        host.receive(2, RequestVoteResponse(term=1, vote_granted=False))
    else:
        host.tick()

    assert (RoleName.FOLLOWER, 1, host.now) == (host.role, host.term, host.deadline)


def test_a_vote_that_comes_too_late_counts_for_nothing(make):
    host = make.host(voters=(1, 2, 3, 4, 5))
    recoverer(host)
    host.tick()

    host.receive(2, RequestVoteResponse(term=1, vote_granted=True))

    assert host.plays(RoleName.FOLLOWER)


@pytest.fixture
def restarted(make):
    """A voter that has heard what is committed, and applied nothing of it."""
    host = make.host(log=entries(1, 1, 1), traced=True)
    host.receive(2, append(prev=EntryId(1, 3), term=1, commit=3))
    host.take_sent(PreVote)
    return host


def test_a_voter_that_has_to_apply_its_log_lets_others_campaign_first(restarted):
    heard_at = restarted.now

    restarted.tick()
    assert [] == restarted.sent(PreVote)
    restarted.tick()

    assert restarted.sent(PreVote)
    longest_us = 2 * restarted.config.election_timeout_max_us
    assert restarted.now - heard_at <= longest_us


def test_it_campaigns_as_soon_as_its_log_is_applied_if_no_other_has(restarted):
    restarted.tick()
    put_off_at = restarted.now

    restarted.apply()
    restarted.tick()

    assert restarted.sent(PreVote)
    assert put_off_at == restarted.now


def test_a_voter_that_hears_its_leader_in_the_moment_of_yielding_does_not_campaign(restarted):
    restarted.tick()
    put_off_at = restarted.now
    restarted.receive(2, append(prev=EntryId(1, 3), term=1, commit=3))

    restarted.apply()

    assert put_off_at == restarted.now
    assert restarted.deadline >= put_off_at + restarted.config.election_timeout_min_us


def test_it_comes_last_when_its_leader_has_died(restarted, make):
    ready = make.host(log=entries(1, 1, 1))
    for host in (ready, restarted):
        host.receive(2, append(prev=EntryId(1, 3), term=1, commit=3 if host is restarted else 0))
        host.handle(PeerGone(NodeId(2)))

    assert ready.deadline - ready.now < restarted.deadline - restarted.now


def test_it_takes_over_only_once_its_log_is_applied(restarted):
    restarted.receive(2, TimeoutNow(term=1))
    assert restarted.plays(RoleName.FOLLOWER)

    restarted.apply()

    assert restarted.plays(RoleName.CANDIDATE)
