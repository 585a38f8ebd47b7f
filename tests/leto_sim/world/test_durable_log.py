"""What a sequence of writes leaves on a node's disk, and which sequences cannot be."""

import zlib

import pytest

from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import HardState, SnapshotChunk, SnapshotMark
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from leto_sim.world.durable_log import DurableState
from leto_sim.world.result import PropertyViolated
from tests.support.observed import entry

RECEIVED = EntryId(3, 9)


def mark(last, before_log=None, content=b"content"):
    return SnapshotMark(
        last_included=last,
        configuration=EMPTY_CONFIGURATION,
        size_bytes=len(content),
        checksum=zlib.crc32(content),
        before_log=last if before_log is None else before_log,
    )


def chunk(offset, data):
    return SnapshotChunk(last_included=RECEIVED, offset=offset, data=data)


@pytest.fixture
def durable_state():
    """With three entries, and the contents of two snapshots that are not named."""
    durable_state = DurableState()
    entries = tuple(entry(1, index) for index in (1, 2, 3))
    durable_state.apply_write(Write(seq=1, hard_state=HardState(1), entries=entries))
    for index in (1, 2):
        durable_state.store_snapshot(EntryId(1, index), b"content")
    return durable_state


def test_a_node_finds_its_latest_term_log_and_named_snapshot(durable_state):
    taken = mark(EntryId(1, 2), before_log=EntryId(1, 1))
    durable_state.apply_write(Write(seq=2, hard_state=HardState(4, NodeId(2)), snapshot=taken))
    durable_state.apply_write(Write(seq=3, truncate_from=3, entries=(entry(4, 3),)))

    restored = durable_state.recover(NodeId(1), 2)

    assert (HardState(4, NodeId(2)), taken) == (restored.hard_state, restored.snapshot)
    assert (entry(1, 2), entry(4, 3)) == restored.entries
    assert b"content" == durable_state.snapshot_content(taken)


def test_a_received_snapshot_replaces_a_log_that_does_not_reach_it(durable_state):
    durable_state.apply_write(Write(seq=2, chunk=chunk(0, b"con")))
    part = durable_state.recover(NodeId(1), 2).part
    durable_state.apply_write(Write(seq=3, chunk=chunk(3, b"tent")))

    durable_state.apply_write(Write(seq=4, truncate_from=3, snapshot=mark(RECEIVED)))

    assert (RECEIVED, 3) == (part.last_included, part.size_bytes)
    assert (RECEIVED, []) == (durable_state.last, durable_state.log.entries)
    assert b"tent" == durable_state.read_snapshot_chunk(RECEIVED, 3, 99)


@pytest.mark.parametrize(
    "writes, complaint",
    [
        ([Write(seq=2, truncate_from=9)], "truncates at index 9"),
        ([Write(seq=2, entries=(entry(1, 9),))], "appends 9@1 to a log that ends at 3@1"),
        ([Write(seq=2, snapshot=mark(EntryId(1, 3)))], "whose data is missing"),
        (
            [Write(seq=n, snapshot=mark(EntryId(1, index), BEFORE_LOG)) for n, index in ((2, 2), (3, 1))],
            "1@1 replaces the newer snapshot 2@1",
        ),
        ([Write(seq=2, chunk=chunk(1, b"x"))], "is out of order"),
    ],
)  # fmt: skip
def test_writes_that_cannot_follow_each_other_are_violations(durable_state, writes, complaint):
    *possible, last = writes
    for write in possible:
        durable_state.apply_write(write)

    with pytest.raises(PropertyViolated, match=complaint):
        durable_state.apply_write(last)


def test_compaction_deletes_what_is_needed_no_more_and_nothing_else(durable_state):
    durable_state.apply_write(Write(seq=2, snapshot=mark(EntryId(1, 2))))

    durable_state.compact(EntryId(1, 2), EntryId(1, 2))

    assert [entry(1, 3)] == durable_state.log.entries
    with pytest.raises(PropertyViolated, match="was deleted"):
        durable_state.read_snapshot_chunk(EntryId(1, 1), 0, 1)
    with pytest.raises(PropertyViolated, match="deletes its current snapshot"):
        durable_state.compact(EntryId(1, 2), EntryId(1, 3))
