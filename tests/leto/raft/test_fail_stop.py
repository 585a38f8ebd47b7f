"""Whose disk has failed is silent for good, and owes nobody an answer."""

import pytest

from leto.raft import events
from leto.raft.actions import Answer, FailStop, Refusal, Refused, Unknown
from leto.raft.messages import RequestVote
from leto.raft.types import BEFORE_LOG, NodeId
from tests.support.hosts import append


def test_a_failed_write_silences_the_node_for_good(cluster):
    leader = cluster[1]
    lost = leader.propose(b"x")
    read = leader.read()

    actions = leader.fail()

    assert FailStop("no space left on device") == actions[-1]
    assert {lost: Unknown(), read: Refused(Refusal.FAILED)} == leader.answers
    assert leader.node.deadline is None
    assert leader.status.has_failed
    for event in (
        events.TimerFired(),
        events.Written(99),
        events.WriteFailed("again"),
        events.MessageReceived(NodeId(2), append(term=9)),
    ):
        assert [] == leader.handle(event)


@pytest.mark.parametrize(
    "request_",
    [
        events.CommandsProposed((events.Proposal(7, b"x"),)),
        events.ReadRequested(7),
        events.ChangeRequested(7, ()),
        events.TransferRequested(7),
        events.ConfigurationForced(7, ()),
        events.SnapshotRequested(7),
    ],
)
def test_a_failed_node_refuses_what_it_is_asked(make, request_):
    host = make.host()
    host.fail()

    assert [Answer(7, Refused(Refusal.FAILED))] == host.node.handle(request_, host.now)


def test_a_failed_node_owes_no_answer(make):
    leader = make.leader()
    requests = [
        leader.propose(b"x"),
        leader.read(),
        leader.request_snapshot(),
        leader.change(),
        leader.execute(events.TransferRequested),
    ]

    leader.fail()

    assert sorted(requests) == sorted(leader.answers)


def test_what_was_held_for_a_write_that_failed_never_leaves(make):
    voter = make.host()
    voter.receive(2, RequestVote(term=1, last=BEFORE_LOG))

    actions = voter.fail()

    assert [FailStop("no space left on device")] == actions
    assert [] == voter.outbox
