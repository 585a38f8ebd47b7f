"""Chapter 3, the basic algorithm: what tests/traces does not tell."""

import pytest

from leto.raft.actions import RoleName
from leto.raft.config import Config
from leto.raft.errors import InvalidConfig
from leto.raft.messages import (
    InstallSnapshotResponse,
    PreVote,
    PreVoteResponse,
    ReadIndex,
    ReadIndexResponse,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.types import BEFORE_LOG, EntryId
from tests.support.hosts import Host, Make, append, entries, matched
from tests.support.situations import (
    answer,
    asks,
    campaigns,
    candidate,
    chunk,
    led,
    question,
    six_bytes,
    vote,
)

CANDIDATE, FOLLOWER, LEADER = RoleName.CANDIDATE, RoleName.FOLLOWER, RoleName.LEADER


def wonders(host):
    """Make a host ask whether it could win."""
    host.tick()
    return host


def say_yes(host):
    """Grant a host what it asks in advance, if it asks."""
    for asked in host.sent(PreVote):
        answer(host, 2, asked)


def test_roles_change_as_figure_3_3_draws_them():
    """§3.3, figure 3.3: Roles change as figure 3.3 draws them; §9.6 adds one that asks first."""
    of_each_role = [Make.host, lambda: wonders(Make.host()), candidate, lambda: led()[1]]
    told = [
        Host.tick,
        lambda host: [host.receive(2, vote(host.term)), host.receive(3, vote(host.term))],
        lambda host: host.receive(2, append(term=host.term)),
        lambda host: host.receive(2, append(term=host.term + 1)),
        lambda host: host.receive(2, question(host.term + 1)),
        lambda host: host.receive(2, matched(0, term=host.term + 1)),
        say_yes,
    ]
    moves = set()

    for make in of_each_role:
        for tell in told:
            host = make()
            before = host.role
            tell(host)
            moves.add((before, host.role))

    assert {
        (FOLLOWER, RoleName.PRE_CANDIDATE),
        (RoleName.PRE_CANDIDATE, FOLLOWER),
        (RoleName.PRE_CANDIDATE, CANDIDATE),
        (CANDIDATE, RoleName.PRE_CANDIDATE),
        (CANDIDATE, FOLLOWER),
        (CANDIDATE, LEADER),
        (LEADER, FOLLOWER),
    } == {(before, after) for before, after in moves if before is not after}


@pytest.mark.parametrize(
    "message",
    [
        append(term=5),
        question(5),
        matched(0, term=5),
        RequestVoteResponse(term=5, vote_granted=False),
        InstallSnapshotResponse(term=5, transfer=1, next_offset=0),
        TimeoutNow(term=5),
        ReadIndex(term=5, read_id=1),
        ReadIndexResponse(term=5, read_id=1, index=1),
        PreVoteResponse(term=5, round=1, vote_granted=False),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_newer_term_is_adopted_from_whatever_message(message):
    """§3.3, figure 3.1: Whoever meets a later term, in whatever message, makes it its own."""
    host = Make.host(term=3)

    host.receive(2, message)

    assert 5 == host.term


@pytest.mark.parametrize(
    "message, puts_it_off",
    [
        (append(term=3), True),
        (chunk(six_bytes(), 0, b"abc", term=3), True),
        (question(4), True),
        (question(3), False),  # which is refused: it has voted
        (append(term=2), False),
        (question(2), False),
        (PreVote(term=3, round=1, last=BEFORE_LOG), False),  # which is granted
    ],
)
def test_a_leaders_word_and_a_vote_that_is_granted_put_an_election_off(message, puts_it_off):
    """§3.4, §5.1, §9.6, figure 3.1: Only the leader's word, and a vote that it grants, put a
    follower's election off.
    """
    host = Make.host(term=3, voted_for=3)
    host.now = host.deadline - 1

    host.receive(2, message)

    assert puts_it_off == (host.now + 1 < host.deadline)


@pytest.mark.parametrize(
    "votes, role",
    [
        ([(2, 2), (3, 2)], LEADER),
        ([(2, 2), (2, 2)], CANDIDATE),  # one vote, that arrives twice
        ([(2, 2), (3, 1)], CANDIDATE),  # one of an earlier term
        ([(2, 2), (9, 2)], CANDIDATE),  # a stranger's
    ],
)
def test_votes_of_a_majority_for_the_same_term_make_a_leader(votes, role):
    """§3.4, §3.8, figure 3.1: A candidate wins with the votes of a majority in the same term."""
    host = campaigns(Make.host(voters=(1, 2, 3, 4, 5), term=1), 2, 3)

    for voter, term in votes:
        host.receive(voter, vote(term))

    assert role is host.role


@pytest.mark.parametrize("term, role", [(3, CANDIDATE), (4, FOLLOWER), (5, FOLLOWER)])
def test_a_candidate_follows_a_leader_unless_its_term_is_over(term, role):
    """§3.4, figure 3.1: A candidate follows a leader of its own term or of a later one."""
    host = candidate(term=3)

    host.receive(3, append(term=term))

    assert role is host.role


def test_election_timeouts_are_random_within_an_interval_and_drawn_anew():
    """§3.4, figure 3.1: Election timeouts are drawn at random from an interval, each time anew."""
    host = Make.host()
    drawn = []
    for _ in range(10):
        asked = asks(host)
        drawn.append(host.deadline - host.now)
        answer(host, 2, asked)
        drawn.append(host.deadline - host.now)
        host.written()

    config = host.config
    low, high = config.election_timeout_min_us, config.election_timeout_max_us
    assert all(low <= timeout < high for timeout in drawn)
    assert 20 == len(set(drawn))


def test_election_timeouts_must_be_well_above_the_heartbeat_interval():
    """§3.9: Election timeouts are well above the time that a heartbeat takes."""
    with pytest.raises(InvalidConfig, match="election_timeout_min_us"):
        Config(heartbeat_interval_us=600_000, election_timeout_min_us=1_000_000)


@pytest.mark.parametrize(
    "last, granted",
    [
        (EntryId(3, 1), True),  # a later term, however short
        (EntryId(2, 3), True),  # the same
        (EntryId(2, 4), True),  # the same term, longer
        (EntryId(2, 2), False),  # the same term, shorter
        (EntryId(1, 9), False),  # an earlier term, however long
    ],
)
def test_a_vote_is_denied_to_a_log_that_is_less_up_to_date(last, granted):  # an example
    """§3.6.1, figure 3.1: A vote is denied to whoever's log is less up to date: by the last
    entry's term, then by its index.
    """
    host = Make.host(log=entries(1, 2, 2))

    host.receive(2, question(9, last))
    host.written()

    assert [granted] == [m.vote_granted for m in host.sent(RequestVoteResponse)]


def test_a_term_begins_when_a_majority_would_vote_for_the_candidate():
    """§9.6: A term begins only when a majority has said that it would vote for the candidate."""
    host = Make.host(voters=(1, 2, 3, 4, 5), term=3)
    earlier, asked = asks(host), asks(host)

    for sender, question_ in ((2, earlier), (3, earlier), (2, asked)):
        answer(host, sender, question_)
    with_a_minority = host.term
    answer(host, 3, asked)

    assert (3, 4) == (with_a_minority, host.term)
