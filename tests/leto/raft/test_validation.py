"""A wrong call of `Node.handle` raises an error that names the mistake, and changes nothing."""

import random

import attrs
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from leto.raft import Config, Node, Restored, events
from leto.raft.actions import Committed, Refusal, Refused
from leto.raft.configuration import AddMember, MemberRole
from leto.raft.entries import SnapshotMark
from leto.raft.errors import ClockWentBack, EventOutOfOrder, InvalidEvent
from leto.raft.events import ChangeRequested, CommandsProposed, MessageReceived, Proposal
from leto.raft.types import EntryId
from leto_sim.runs.limits import is_compiled
from tests.support.hosts import Cluster, Host, Make, append, member

# The mark `plain` would come too late, because the import builds the wrong events.
if is_compiled():
    pytest.skip("compiled code raises its own TypeError", allow_module_level=True)

LEARNER = AddMember(member(4, MemberRole.LEARNER))
WRONG_TYPES = [
    (events.TimerFired, "expected an event .* not the class TimerFired"),
    (None, "expected an event .* not a value of type NoneType"),
    (Proposal(1, b"x"), "expected an event .* of type Proposal"),
    (append(term=9), "expected an event .* of type AppendEntries"),
    (MessageReceived(2, b"x"), "expected a decoded message .* of type bytes"),
    (MessageReceived(2, attrs.asdict(append(term=9))), "expected a decoded message .* dict"),
    (CommandsProposed(Proposal(1, b"x")), "expected a tuple of proposals, .* of type Proposal"),
    (CommandsProposed((Proposal(1, b"x"), b"y")), "expected a Proposal, .* of type bytes"),
    (CommandsProposed((Proposal(1, 5),)), "expected bytes as a command, .* of type int"),
    (CommandsProposed((Proposal(1, bytes),)), "expected bytes as a command, not the class bytes"),
    (CommandsProposed([Proposal(1, b"x"), Proposal(2, None)]), "as a command, .* NoneType"),
    (ChangeRequested(1, LEARNER), "expected a tuple of changes, .* of type AddMember"),
    (ChangeRequested(1, (LEARNER, member(5))), "expected a change .* of type Member"),
    (events.ConfigurationForced(1, (1,), command=5), "expected bytes as a command"),
    (events.SplitApplied(index=1, cluster_id=2, first_command=None), "expected bytes as a command"),
]
NOT_PENDING = [
    events.Written(999),
    events.Applied(999),
    events.SplitApplied(index=999, cluster_id=2, first_command=b""),
    events.SnapshotTaken(last_included=EntryId(1, 999), size_bytes=0, checksum=0),
    events.SnapshotRestored(EntryId(1, 999)),
    events.SnapshotChunkRead(transfer=999, offset=0, data=b""),
    events.EntriesRead(999, ()),
    events.ReadFailed(999),
]
MISTAKES = [
    *((event, InvalidEvent, message) for event, message in WRONG_TYPES),
    *((event, EventOutOfOrder, None) for event in NOT_PENDING),
]


class RecordingHost(Host):
    """A host that records the calls of its node, so that they can be repeated."""

    def __init__(self, restored):
        self.restored, self.calls = restored, []
        super().__init__(restored, Config(), traced=True)

    def handle(self, event, *, after=0, is_last=True):
        actions = super().handle(event, after=after, is_last=is_last)
        self.calls.append((event, self.now, is_last, actions, self.deadline))
        return actions


def record_run(steps):
    """Elect the first of three nodes, perform the steps on it, and return the three hosts."""
    mark = SnapshotMark(configuration=Make.configuration(1, 2, 3))
    hosts = [RecordingHost(Restored(node_id=n, incarnation=1, snapshot=mark)) for n in (1, 2, 3)]
    cluster = Cluster(hosts)
    leader = cluster.elect(1)

    def propose_in_a_batch():
        leader.handle(CommandsProposed((Proposal(leader.new_request(), b"x"),)), is_last=False)
        leader.propose(b"y")

    actions = {
        "batch": propose_in_a_batch,
        "read": leader.read,
        "snapshot": leader.request_snapshot,
        "tick": leader.tick,
        "settle": cluster.settle,
    }
    for step in steps:
        actions[step]()
    cluster.settle()
    return hosts


@settings(max_examples=25)
@given(
    steps=st.lists(st.sampled_from(["batch", "read", "snapshot", "tick", "settle"]), max_size=6),
    mistakes=st.lists(st.sampled_from(MISTAKES), min_size=1, max_size=3),
    delay_us=st.sampled_from([0, 1, 60_000_000]),
    is_mistake_last=st.booleans(),
)
@example(steps=["batch"], mistakes=MISTAKES, delay_us=60_000_000, is_mistake_last=True)
def test_wrong_calls_before_every_call_of_a_run_change_none_of_its_actions(
    steps, mistakes, delay_us, is_mistake_last
):
    for host in record_run(steps):
        node = Node(host.config, host.restored, random.Random(0), traced=True)

        for event, now, is_last, actions, deadline in host.calls:
            for mistake, error, message in mistakes:
                with pytest.raises(error, match=message):
                    node.handle(mistake, now + delay_us, is_last=is_mistake_last)

            assert actions == node.handle(event, now, is_last=is_last)
            assert deadline == node.deadline


def test_swapped_arguments_are_named(cluster):
    with pytest.raises(InvalidEvent, match=r"`now`, the second argument, not .* TimerFired"):
        cluster[1].node.handle(0, events.TimerFired())


@pytest.mark.parametrize("collect", [tuple, list, iter])
@pytest.mark.parametrize("command", [b"x", "x", {"x": 1}, bytearray(b"x"), memoryview(b"x")])
def test_a_driver_without_a_codec_may_propose_anything_with_a_length(cluster, collect, command):
    leader = cluster[1]
    request_id = leader.new_request()

    leader.handle(CommandsProposed(collect([Proposal(request_id, command)])))
    cluster.settle()

    assert isinstance(leader.answers[request_id], Committed)
    assert command is leader.on_applied[-1].payload.data


def test_a_generator_of_proposals_that_raises_proposes_nothing(cluster):
    leader = cluster[1]

    with pytest.raises(TypeError, match="bytes-like"):
        leader.handle(CommandsProposed(Proposal(99, b"".join([part])) for part in (b"x", None)))
    request_id = leader.propose(b"right")
    cluster.settle()

    assert [request_id] == list(leader.answers)
    assert b"right" == leader.content()


def test_an_event_with_a_generator_can_be_repeated_after_a_wrong_time(cluster):
    leader = cluster[1]
    event = CommandsProposed(iter([Proposal(leader.new_request(), b"x")]))

    with pytest.raises(ClockWentBack):
        leader.node.handle(event, leader.now - 1)
    leader.handle(event)
    cluster.settle()

    assert b"x" == leader.content()


def test_a_generator_of_changes_takes_effect(cluster):
    leader = cluster[1]

    leader.execute(lambda request_id: ChangeRequested(request_id, iter([LEARNER])))

    assert LEARNER.member in leader.status.configuration.members


def test_a_failed_node_names_a_wrong_type_but_ignores_completions(cluster):
    leader = cluster[1]
    leader.fail()

    with pytest.raises(InvalidEvent):
        leader.handle(CommandsProposed((Proposal(1, None),)))

    assert not any(leader.handle(event) for event in NOT_PENDING)
    assert Refused(Refusal.FAILED) == leader.answers[leader.propose(b"x")]
