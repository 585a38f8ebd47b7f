"""Terms and leaders are considered before anything else is done about a message."""

import pytest

from leto.raft.actions import RoleName, Send
from leto.raft.configuration import Configuration
from leto.raft.entries import SnapshotMark
from leto.raft.messages import (
    InstallSnapshot,
    InstallSnapshotResponse,
    ReadIndex,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.traces import Reason
from leto.raft.traces.elections import MessageIgnored
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import append, matched


@pytest.mark.parametrize(
    "message, answer",
    [
        (append(term=1), matched(0, term=3)),
        (
            InstallSnapshot(
                term=1,
                transfer=7,
                snapshot=SnapshotMark(configuration=Configuration()),
                offset=0,
                data=b"",
            ),
            InstallSnapshotResponse(term=3, transfer=7, next_offset=0),
        ),
        (RequestVote(term=1, last=EntryId(9, 9)), RequestVoteResponse(term=3, vote_granted=False)),
        (RequestVoteResponse(term=1, vote_granted=True), None),
        (matched(9, round_=9), None),
        (ReadIndex(term=1, read_id=7), None),
        (TimeoutNow(term=1), None),
    ],
)
def test_who_speaks_for_a_term_that_is_over_is_told_so(make, message, answer):
    host = make.host(term=3)

    actions = host.receive(2, message)

    assert ([] if answer is None else [Send(NodeId(2), answer)]) == actions


def test_a_term_has_one_leader(cluster):
    """Figure 3.2. Whoever else claims it is not heard."""
    assert [] == cluster[1].receive(2, append())
    assert [] == cluster[3].receive(2, append())

    assert (1, 1) == (cluster[1].status.leader, cluster[3].status.leader)


def test_what_claims_to_come_from_ourselves_is_ignored(make):
    assert [] == make.host(1).receive(1, append())


def test_a_node_with_a_newer_term_is_heard_of_by_the_leader(cluster):
    """Or it could never be reached again."""
    cluster[3].receive(2, RequestVoteResponse(term=7, vote_granted=False))
    cluster[3].work_all()

    cluster.beat(1)

    assert 7 == cluster[1].term
    assert cluster[1].plays(RoleName.FOLLOWER)


def test_why_nobody_is_heard_is_traced(make):
    cluster = make.cluster(traced=True)
    leader, follower = cluster.elect(1), cluster[2]
    ballot = RequestVote(term=9, last=EntryId(9, 9))

    leader.receive(3, append(term=1))
    follower.receive(3, ballot)

    assert MessageIgnored(NodeId(3), "AppendEntries", Reason.OTHER_LEADER) == leader.records[-1]
    bound = MessageIgnored(NodeId(3), "RequestVote", Reason.FOLLOWS_A_LEADER)
    assert bound == follower.records[-1]
