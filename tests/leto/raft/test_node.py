"""The door: one event in, the actions that follow from it out."""

import gc
import random
from contextlib import nullcontext
from types import FunctionType, ModuleType

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from leto.raft import events, messages
from leto.raft.actions import Committed, RoleName, Trace, Write
from leto.raft.config import Config
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import Command, Entry, Noop, Restored, SnapshotMark
from leto.raft.errors import ClockWentBack, EventOutOfOrder
from leto.raft.node import Node
from leto.raft.traces import Reason
from leto.raft.traces.elections import SteppedDown
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import Make, append, entry, matched
from tests.support.situations import led
from tests.support.values import any_message

# --- several events at a time ---------------------------------------------------------


def test_answers_of_one_moment_have_their_consequences_together(cluster):
    leader = cluster[1]
    leader.propose(b"x")
    leader.written()
    answer = matched(leader.status.last_log.index, term=leader.term)

    first = leader.node.handle(events.MessageReceived(NodeId(2), answer), leader.now, is_last=False)
    assert not first
    assert leader.status.commit_index < leader.status.last_log.index
    leader.receive(3, answer)

    assert [b"x"] == [one.payload.data for one in leader.applies[0].entries]


def test_what_has_waited_is_done_before_the_disk_fails(cluster):
    leader = cluster[1]
    leader.propose(b"x")
    leader.written()
    answer = matched(leader.status.last_log.index, term=leader.term)

    leader.node.handle(events.MessageReceived(NodeId(2), answer), leader.now, is_last=False)
    leader.fail()

    assert [b"x"] == [one.payload.data for one in leader.applies[0].entries]


@pytest.mark.parametrize(
    "message",
    [
        append(entry(2, 2), prev=EntryId(1, 1), term=2),
        append(entry(3, 2), prev=EntryId(1, 2), term=2),
        append(entry(4, 2), prev=EntryId(1, 3), term=2),
        append(entry(5, 2), prev=EntryId(1, 4), term=2),
        messages.InstallSnapshot(
            term=2,
            transfer=1,
            snapshot=SnapshotMark(
                last_included=EntryId(2, 9), configuration=Make.configuration(1, 2, 3)
            ),
            offset=0,
            data=b"",
        ),
    ],
)
def test_a_leader_that_is_deposed_within_a_batch_stores_the_same_log_as_without_batches(message):
    def stored(*, is_last):
        leader = led()[1]
        leader.propose(b"a")
        proposals = tuple(events.Proposal(leader.new_request(), data) for data in (b"b", b"c"))
        leader.handle(events.CommandsProposed(proposals), is_last=is_last)
        leader.receive(2, message)
        leader.written()
        return leader.disk, leader.answers, leader.status.durable_index

    assert stored(is_last=True) == stored(is_last=False)


# --- the caller's mistakes -----------------------------------------------------------


def test_time_does_not_go_back(make):
    host = make.host()
    host.handle(events.TimerFired(), after=10)

    with pytest.raises(ClockWentBack, match="time must not go backwards: 9 < 10"):
        host.node.handle(events.TimerFired(), 9)
    assert [] == host.node.handle(events.TimerFired(), 10)


def test_a_write_may_end_while_a_node_asks_whether_it_could_win(make):
    host = make.host()
    host.receive(2, append())
    host.handle(events.PeerGone(NodeId(2)))
    host.tick()

    host.written()

    assert host.plays(RoleName.PRE_CANDIDATE)


def test_a_clock_may_begin_anywhere(make):
    restored = Restored(node_id=NodeId(1), incarnation=1)
    node = Node(Config(), restored, random.Random(0))
    assert 0 == node.deadline

    node.handle(events.TimerFired(), -5_000_000)

    assert -4_000_000 <= node.deadline < -3_000_000


@pytest.mark.parametrize(
    "mistake",
    [
        events.Written(7),
        events.Written(0),
        events.Applied(7),
        events.SnapshotTaken(last_included=EntryId(1, 1), size_bytes=0, checksum=0),
        events.SnapshotRestored(EntryId(1, 1)),
        events.SnapshotChunkRead(transfer=7, offset=0, data=b""),
        events.EntriesRead(7, ()),
        events.ReadFailed(7),
    ],
)
def test_an_event_that_answers_no_order_changes_nothing(cluster, mistake):
    leader = cluster[1]
    before = observed(leader)

    with pytest.raises(EventOutOfOrder):
        leader.node.handle(mistake, leader.now + 1)

    assert before == observed(leader)
    assert [] == leader.handle(events.TimerFired())  # its clock was not told of it either


@pytest.mark.parametrize("applies_slowly", [False, True])
def test_a_driver_that_forgets_to_report_applied_is_reminded(applies_slowly):
    member = Member(node_id=NodeId(1), name="id1", address="")
    founded = SnapshotMark(configuration=Configuration((member,)))
    restored = Restored(node_id=NodeId(1), incarnation=1, snapshot=founded)
    node = Node(Config(), restored, random.Random(0), applies_slowly=applies_slowly)
    now = 0

    def serve(seconds):
        """Confirm each write, and forget everything else."""
        nonlocal now
        until = now + seconds * 1_000_000
        while node.deadline < until:
            now = max(now, node.deadline)
            actions = node.handle(events.TimerFired(), now)
            while writes := [action.seq for action in actions if isinstance(action, Write)]:
                actions = [one for seq in writes for one in node.handle(events.Written(seq), now)]

    serve(4)
    reminder = pytest.warns(RuntimeWarning, match=r"call handle\(Applied\(")
    with nullcontext() if applies_slowly else reminder:  # any other warning fails the test
        serve(2)


def test_a_node_that_has_ordered_nothing_is_answered_nothing(make):
    node = Node(Config(), make.host().on_restored, random.Random(0))

    with pytest.raises(EventOutOfOrder, match="has not issued any action yet"):
        node.handle(events.Written(1), 5_000_000)

    assert 0 == node.deadline
    assert [] == node.handle(events.TimerFired(), -5_000_000)


def observed(host):
    """What can be seen of a node."""
    status = host.status
    names = [name for name, value in vars(type(status)).items() if isinstance(value, property)]
    return [host.node.deadline, status.entries_after(0), *(getattr(status, name) for name in names)]


# --- what peers may send -------------------------------------------------------------

terms = st.integers(-1, 6)
indexes = st.integers(-2, 12)
ids = st.builds(EntryId, terms, indexes)
rounds = st.one_of(st.integers(-1, 5), st.integers(1 << 32, (1 << 32) + 5))
members = st.builds(
    Member,
    node_id=st.integers(1, 5).map(NodeId),
    name=st.sampled_from(["a", "b"]),
    address=st.sampled_from(["a:1", "b:1"]),
    role=st.sampled_from(MemberRole),
    priority=st.integers(0, 2),
)
member_sets = st.lists(members, max_size=4, unique_by=lambda member: member.node_id).map(tuple)
configurations = st.builds(
    Configuration, members=member_sets, outgoing=member_sets, lease_us=st.integers(-1, 10**9)
)
payloads = st.one_of(
    st.just(Noop()),
    st.binary(max_size=3).map(Command),
    st.just(Command(bytes(300))),
    configurations,
)


def run_of(start, terms, payload):
    """Entries as a log could hold them."""
    return tuple(
        Entry(EntryId(term, index), payload) for index, term in enumerate(sorted(terms), start)
    )


logs = st.one_of(
    st.lists(st.builds(Entry, ids, payloads), max_size=3).map(tuple),
    st.builds(run_of, indexes, st.lists(terms, max_size=5), payloads),
)
marks = st.builds(
    SnapshotMark,
    last_included=ids,
    configuration=configurations,
    size_bytes=st.integers(-1, 3),
    checksum=st.sampled_from([0, 0x8CDC1683, 0x83DCEFB7]),
    before_log=ids,
)


@st.composite
def appends(draw):
    """Arbitrary, but often with entries that follow `prev`."""
    entries = draw(logs)
    prev = draw(ids)
    if entries and draw(rounds) > 0:
        prev = EntryId(draw(terms), entries[0].id.index - 1)
    return append(
        *entries,
        prev=prev,
        term=draw(terms),
        round_=draw(rounds),
        commit=draw(indexes),
        lease_us=draw(st.sampled_from([0, -1, 10**12])),
    )


some_message = st.one_of(
    appends(),
    appends(),
    any_message(
        term=terms,
        round=rounds,
        prev=ids,
        last=ids,
        entries=logs,
        leader_commit=indexes,
        lease_us=st.just(0),
        share_us=st.just(0),
        match_index=indexes,
        conflict=st.none() | st.builds(messages.Conflict, ids, ids),
        transfer=rounds,
        snapshot=marks,
        offset=st.integers(-1, 3),
        next_offset=st.integers(-1, 5),
        data=st.sampled_from([b"", b"a", b"abc", b"1"]),
        read_id=rounds,
        index=st.none() | indexes,
    ),
)

SMALL = Config(
    append_bytes_max=200,
    appends_in_flight_max=2,
    apply_bytes_max=100,
    snapshot_chunk_bytes=2,
    snapshot_after_entries=3,
    trailing_entries=1,
)


@st.composite
def steps(draw):
    what = draw(st.sampled_from(["message"] * 6 + ["tick", "work", "work all", "propose", "gone"]))
    return what, draw(st.integers(1, 5)), draw(some_message)


@settings(max_examples=3 * settings.default.max_examples)
@given(st.lists(steps(), max_size=40), st.sampled_from([(1, 2, 3), (1,), (1, 2)]))
def test_whatever_peers_send_is_no_exception_and_no_step_back(make, steps, voters):
    host = make.host(voters=voters, config=SMALL)

    for what, sender, message in steps:
        term, commit_index, applied = host.term, host.status.commit_index, len(host.on_applied)
        act(host, what, sender, message)

        assert term <= host.term
        assert commit_index <= host.status.commit_index
        assert applied <= len(host.on_applied)
        assert host.status.last_applied <= host.status.commit_index
        assert host.status.durable_index <= host.status.last_log.index
        observed(host)


@settings(max_examples=60)
@given(st.lists(steps(), max_size=40), st.sampled_from([(1, 2, 3), (1,), (1, 2)]))
def test_whoever_listens_changes_nothing_else(make, steps, voters):
    unheard = make.host(voters=voters, config=SMALL)
    traced = make.host(voters=voters, config=SMALL, traced=True)

    for what, sender, message in steps:
        done = []
        for host in (unheard, traced):
            done.append(list(act(host, what, sender, message)))
            host.work()

        assert done[0] == [action for action in done[1] if not isinstance(action, Trace)]
        assert observed(unheard) == observed(traced)
    assert [] == unheard.records


def act(host, what, sender, message):
    """What the node orders when that happens."""
    match what:
        case "message":
            return host.receive(sender, message, after=1000)
        case "tick":
            return host.tick()
        case "gone":
            return host.handle(events.PeerGone(NodeId(sender)))
        case "propose":
            host.read()
            proposal = events.Proposal(host.new_request(), b"x")
            return host.handle(events.CommandsProposed((proposal,)), after=1)
        case "work":
            host.work()
        case _:
            host.work_all()
    return []


@pytest.fixture
def traced(make):
    """Three voters that say what they do, of which the first leads."""
    cluster = make.cluster(traced=True)
    cluster.elect(1)
    return cluster


def test_why_a_leader_steps_down_is_traced(traced):
    leader = traced[1]
    traced.cut_off = {1}

    while leader.plays(RoleName.LEADER):
        traced.beat(1)

    assert SteppedDown(Reason.QUORUM_LOST) in leader.records
    traced.cut_off = set()
    traced.elect(2)
    assert SteppedDown(Reason.NEWER_TERM) not in leader.records
    traced[2].receive(3, messages.ReadIndex(term=9, read_id=1))
    assert SteppedDown(Reason.NEWER_TERM) in traced[2].records


def test_a_leader_without_others_waits_for_its_disk(make):
    leader = make.leader(voters=[1])
    request = leader.propose(b"x")

    for _ in range(100):
        leader.tick()

    assert leader.status.disk_has_hung
    assert leader.plays(RoleName.LEADER)
    leader.work_all()
    assert Committed(EntryId(leader.term, 2)) == leader.answers[request]


@settings(max_examples=20)
@given(some_message, st.sampled_from(["follower", "leader"]))
def test_no_message_repeated_a_thousand_times_fills_memory(make, message, role):
    host = make.leader(voters=[1]) if role == "leader" else make.host()
    for _ in range(1000):
        host.receive(2, message)
        host.outbox.clear()
        host.work_all()
        host.compactions.clear()

    assert weight(host.node) < 20_000


@settings(max_examples=20, deadline=None)
@given(
    st.lists(st.tuples(st.integers(1, 5), some_message), min_size=2, max_size=6),
    st.sampled_from(["follower", "leader"]),
    st.sampled_from(["works", "hangs"]),
)
def test_no_conversation_repeated_for_long_fills_memory(make, conversation, role, disk):
    """From several senders, in several terms, with a disk that works or hangs."""
    host = make.leader(voters=[1]) if role == "leader" else make.host()
    for _ in range(200):
        for sender, message in conversation:
            host.receive(sender, message, after=5_000)
        host.handle(events.TimerFired())
        host.outbox.clear()
        if disk == "works":
            host.work_all()
            host.compactions.clear()

    assert weight(host.node) < 30_000


def weight(node):
    """How many objects hang on a node, types and functions excepted."""
    seen = {}
    todo = [node]
    while todo:
        thing = todo.pop()
        if id(thing) not in seen and not isinstance(thing, type | FunctionType | ModuleType):
            seen[id(thing)] = thing
            todo.extend(gc.get_referents(thing))
    return len(seen)
