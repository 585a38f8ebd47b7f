"""Linearizable reads without a log entry (§6.4)."""

import copy

import pytest

from leto.raft.actions import Committed, Readable, Refusal, Refused, RoleName
from leto.raft.config import Config
from leto.raft.configuration import RemoveMember
from leto.raft.events import TimerFired
from leto.raft.messages import (
    AppendEntries,
    ReadIndex,
    ReadIndexResponse,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import append, matched

# --- on the leader -------------------------------------------------------------------


def test_reads_are_answered_as_far_as_the_state_machine_has_come(make):
    leader = make.leader(config=Config(apply_bytes_max=1))
    leader.propose(b"x")
    leader.written()
    early = leader.read()
    leader.propose(b"y")
    leader.written()
    late = leader.read()

    leader.apply()

    assert Readable(2) == leader.answers[early]
    assert late not in leader.answers
    leader.work_all()
    assert Readable(3) == leader.answers[late]


def test_a_former_leader_refuses_the_reads_that_it_cannot_confirm(cluster):
    leader = cluster[1]
    running, waiting = leader.read(), leader.read()
    leader.receive(2, ReadIndex(term=1, read_id=7))
    leader.receive(3, ReadIndex(term=1, read_id=8))
    leader.outbox.clear()

    leader.receive(2, matched(0, term=2))

    refused = Refused(Refusal.NOT_LEADER)
    assert {running: refused, waiting: refused} == leader.answers
    leader.written()
    assert [ReadIndexResponse(term=2, read_id=7, index=None)] == leader.sent(
        ReadIndexResponse, to=2
    )
    assert [ReadIndexResponse(term=2, read_id=8, index=None)] == leader.sent(
        ReadIndexResponse, to=3
    )


def test_a_stream_of_reads_does_not_put_off_the_heartbeat_timer(cluster):
    """Check-quorum, the stuck disk, promotions and lost chunks all hang on that timer."""
    leader = cluster[1]
    deadline = leader.deadline

    leader.now += 1000
    leader.read()
    cluster.settle()

    assert 1 == len(leader.answers)
    assert deadline == leader.deadline


def test_a_stream_of_reads_does_not_repeat_probes(cluster):
    leader = cluster[1]
    cluster.cut_off = {3}
    leader.propose(b"x")
    cluster.settle()
    cluster.beat(1)
    cluster.cut_off = set()
    leader.tick()
    conflict = cluster[3].receive(1, leader.take_sent(AppendEntries, to=3)[0])
    assert conflict
    cluster.deliver()
    assert [1] == [len(m.entries) for m in leader.sent(AppendEntries, to=3)]
    leader.outbox.clear()

    leader.read()

    assert [()] == [message.entries for message in leader.sent(AppendEntries, to=3)]


# --- on a follower -------------------------------------------------------------------


def test_an_answer_to_an_earlier_question_means_nothing(cluster):
    follower = cluster[2]
    request = follower.read()
    (asked,) = follower.sent(ReadIndex)

    follower.receive(1, ReadIndexResponse(term=1, read_id=asked.read_id - 1, index=0))
    assert {} == follower.answers
    follower.receive(1, ReadIndexResponse(term=1, read_id=asked.read_id, index=1))
    follower.receive(1, ReadIndexResponse(term=1, read_id=asked.read_id, index=0))

    assert {request: Readable(1)} == follower.answers


def test_follower_asks_again_and_gives_up_in_the_end(cluster):
    follower = cluster[2]
    request = follower.read()
    give_up_at = follower.now + follower.config.election_timeout_max_us

    while request not in follower.answers:
        assert follower.deadline <= follower.now + follower.config.heartbeat_interval_us
        follower.tick()
        follower.receive(1, append())

    assert Refused(Refusal.TIMED_OUT, NodeId(1)) == follower.answers[request]
    assert give_up_at <= follower.now
    questions = follower.sent(ReadIndex)
    assert [questions[0]] * len(questions) == questions
    assert 20 == len(questions)


def test_follower_that_never_hears_of_the_index_gives_the_read_up(cluster):
    """It may have been removed since it asked."""
    follower = cluster[2]
    request = follower.read()
    (question,) = follower.take_sent(ReadIndex)
    since = follower.now
    follower.receive(1, ReadIndexResponse(term=1, read_id=question.read_id, index=99))

    while request not in follower.answers:
        follower.tick()

    assert isinstance(outcome := follower.answers[request], Refused)
    assert Refusal.TIMED_OUT is outcome.refusal
    assert since + follower.config.election_timeout_max_us == follower.now


def test_a_follower_that_lags_keeps_the_read_while_entries_arrive(cluster, make):
    """A new request would get a newer index, which the follower would miss again."""
    follower = cluster[2]
    request = follower.read()
    (question,) = follower.take_sent(ReadIndex)
    follower.receive(1, ReadIndexResponse(term=1, read_id=question.read_id, index=20))

    for index in range(2, 21):
        message = append(make.entry(index, 1), prev=EntryId(1, index - 1), commit=index)
        follower.receive(1, message, after=follower.config.election_timeout_min_us // 2)
        follower.handle(TimerFired())
        follower.work_all()

    assert Readable(20) == follower.answers[request]


def test_a_new_leader_gives_up_in_time_the_read_that_it_asked_another_for(cluster):
    host = cluster[2]
    request = host.read()
    (question,) = host.take_sent(ReadIndex)
    since = host.now
    host.receive(1, ReadIndexResponse(term=1, read_id=question.read_id, index=99))
    host.receive(1, TimeoutNow(term=1), after=host.config.heartbeat_interval_us // 2)
    cluster.settle()
    assert host.role is RoleName.LEADER

    while request not in host.answers:
        cluster.beat(2)

    assert since + host.config.election_timeout_max_us == host.now


def test_a_read_waits_as_long_as_it_takes_to_apply_what_is_committed(cluster):
    cluster[1].propose(b"x")
    cluster.deliver()
    follower = cluster[2]
    follower.written()
    word = append(prev=EntryId(1, 2), round_=9, commit=2)
    follower.receive(1, word)
    request = follower.read()
    (question,) = follower.take_sent(ReadIndex)
    follower.receive(1, ReadIndexResponse(term=1, read_id=question.read_id, index=2))
    for _ in range(50):
        follower.handle(TimerFired(), after=100_000)
        follower.receive(1, word)
    assert {} == follower.answers

    follower.apply()

    assert {request: Readable(2)} == follower.answers


def test_reads_that_wait_are_asked_when_the_earlier_ones_are_given_up(cluster):
    follower = cluster[2]
    first = follower.read()
    second = follower.read()

    while first not in follower.answers:
        follower.tick()
        follower.receive(1, append())

    assert second not in follower.answers
    assert 2 == len({question.read_id for question in follower.sent(ReadIndex)})


def test_follower_asks_the_new_leader_what_the_old_one_left_open(cluster):
    follower = cluster[2]
    asked, waiting = follower.read(), follower.read()
    follower.outbox.clear()

    follower.receive(3, append(term=2))
    follower.written()

    (question,) = follower.sent(ReadIndex, to=3)
    follower.receive(3, ReadIndexResponse(term=2, read_id=question.read_id, index=1))
    assert {asked: Readable(1), waiting: Readable(1)} == follower.answers


def test_a_refusal_from_a_newer_term_leaves_no_read_unanswered(cluster):
    """The deposed leader answers in the new term, when nobody knows who leads that."""
    follower = cluster[2]
    asked, waiting = follower.read(), follower.read()
    (question,) = follower.sent(ReadIndex)

    follower.receive(1, ReadIndexResponse(term=2, read_id=question.read_id, index=None))

    assert {
        asked: Refused(Refusal.LEADER_NOT_READY),
        waiting: Refused(Refusal.NOT_LEADER),
    } == follower.answers


def test_a_node_that_does_not_lead_refuses_a_followers_question(cluster):
    cluster[2].receive(3, ReadIndex(term=1, read_id=7))

    assert [ReadIndexResponse(term=1, read_id=7, index=None)] == cluster[2].sent(ReadIndexResponse)


def test_a_repeated_question_replaces_what_the_leader_has_waiting(cluster):
    leader = cluster[1]
    leader.read()
    (running,) = leader.take_sent(AppendEntries, to=2)
    for read in (7, 7, 8):
        leader.receive(2, ReadIndex(term=1, read_id=read))
    leader.receive(3, ReadIndex(term=1, read_id=9))

    leader.receive(2, matched(0, round_=running.round))
    (following,) = leader.sent(AppendEntries, to=2)
    leader.receive(2, matched(0, round_=following.round))

    assert [8] == [answer.read_id for answer in leader.sent(ReadIndexResponse, to=2)]
    assert [9] == [answer.read_id for answer in leader.sent(ReadIndexResponse, to=3)]


# --- a follower's request as the confirmation ----------------------------------------


def is_answered_at_once(leader, follower):
    """Send one request, acknowledge a round but no entry, and report on a second request."""
    leader.receive(follower, ReadIndex(term=leader.term, read_id=1))
    leader.tick()
    round_ = leader.sent(AppendEntries, to=follower)[-1].round
    leader.receive(follower, matched(0, term=leader.term, round_=round_))
    leader.outbox.clear()
    leader.receive(follower, ReadIndex(term=leader.term, read_id=2))
    return bool(leader.sent(ReadIndexResponse, to=follower))


@pytest.mark.parametrize("voter_count, expected", [(2, True), (3, True), (4, False), (5, False)])
def test_a_request_needs_no_round_if_the_two_nodes_are_a_quorum(make, voter_count, expected):
    cluster = make.cluster(*range(1, voter_count + 1))
    cluster.elect(1)

    assert expected == is_answered_at_once(cluster[1], 2)


def test_a_request_needs_a_round_if_only_the_new_voters_have_a_quorum(make):
    cluster = make.cluster(1, 2, 3, 4, 5)
    cluster.elect(1)

    cluster[1].change(RemoveMember(4), RemoveMember(5))
    cluster[1].written()

    assert cluster[1].status.configuration.is_joint
    assert not is_answered_at_once(cluster[1], 2)


def test_a_request_waits_for_the_first_commit_of_a_new_leader(cluster):
    successor = cluster[2]
    successor.receive(1, TimeoutNow(term=1))
    successor.written()
    successor.receive(3, RequestVoteResponse(term=2, vote_granted=True))
    successor.written()

    assert RoleName.LEADER is successor.role
    assert not is_answered_at_once(successor, 3)


def test_a_follower_that_has_forgotten_a_term_does_not_confirm_the_deposed_leader(cluster):
    old_disk = copy.deepcopy(cluster[2].disk)
    cluster[1].propose(b"old")
    cluster[2].read()
    cluster.settle()
    cluster.cut_off = {1}
    cluster[3].receive(1, TimeoutNow(term=1))
    cluster.settle()
    write = cluster[3].propose(b"new")
    cluster.settle()
    cluster[2].disk = old_disk
    follower = cluster[2].restarted()

    follower.receive(1, append())
    follower.read()
    cluster[1].receive(2, *follower.take_sent(ReadIndex))

    assert isinstance(cluster[3].answers[write], Committed)
    assert RoleName.LEADER is cluster[1].role
    assert [] == cluster[1].sent(ReadIndexResponse)
