"""Which steps make what durable."""

from itertools import compress, product

import attrs
from hypothesis import given
from hypothesis import strategies as st

from leto.raft.actions import Compact, Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Command, Entry, HardState, SnapshotChunk, SnapshotMark, SnapshotPart
from leto.raft.types import EntryId, NodeId
from leto.wal.chain import Segment
from leto.wal.disk_ops import Delete, Rename, SyncDirectory, SyncFile, Truncate, WriteAt
from leto.wal.frames import END_MARKER, SPARE_NAME, SegmentReader, segment_name, segment_number
from leto.wal.log import create_log, open_log
from leto.wal.records import Owner, Position, SegmentHead
from leto.wal.recovery import Recovered, Recovery
from leto.wire.values import ClusterId
from leto_sim.systems.servers.disk import SimulatedDirectory

DIRTY_AND_SYNC_DIRECTORY = WriteAt("wal-starting", 0, b""), Delete("wal-starting"), SyncDirectory()
IDENTITY = Owner(NodeId(1), "id1")
CLUSTER = ClusterId(0xC1)
FOUNDING = SnapshotMark(configuration=EMPTY_CONFIGURATION)
ONE, TWO, THREE, FOUR, FIVE, SIX = map(segment_name, range(1, 7))


def made(file):
    """The steps that make the file of the segment after the one that was begun."""
    return [SyncDirectory(), WriteAt(file, 0, b""), SyncDirectory()]


def entry(index):
    return Entry(EntryId(1, index), Command(b"x"))


def log_of(segment_bytes=1 << 20):
    return create_log(Recovered(), IDENTITY, segment_bytes=segment_bytes).log


def perform(log, write):
    steps = log.operations_for(write)
    log.synced(log.end)
    return steps


def frames_in(step):
    assert isinstance(step, WriteAt)
    reader = SegmentReader(segment_number(step.file) or 0)
    return reader.feed(step.data)


def full_segments():
    """A log with entry 1 in segment 1, entry 2 in segment 2, and so on to 3; all synced."""
    log = log_of(segment_bytes=1)
    log.synced(log.end)
    for index in (2, 3, 4):
        perform(log, Write(seq=index, entries=(entry(index),)))
    return log


def test_new_node_is_founded_by_one_frame():
    opened = create_log(Recovered(), IDENTITY, cluster_id=CLUSTER, founding=FOUNDING)

    write, *syncs = opened.steps[3:]

    (frame,) = frames_in(write)
    assert DIRTY_AND_SYNC_DIRECTORY == opened.steps[:3]
    assert frame.record == SegmentHead(
        identity=IDENTITY, cluster_id=CLUSTER, incarnation=1, snapshot=FOUNDING
    )
    assert [SyncFile(ONE), *made(TWO)] == syncs
    assert opened.restored.snapshot == FOUNDING
    assert (IDENTITY, CLUSTER, 1) == (
        opened.log.identity,
        opened.log.cluster_id,
        opened.log.incarnation,
    )


def test_each_life_syncs_what_it_found_and_begins_a_segment_of_its_own():
    head = SegmentHead(
        identity=IDENTITY, incarnation=4, hard_state=HardState(9), previous=Position(3, 77)
    )
    recovered = Recovered(
        head=head,
        entries=(entry(1),),
        end=Position(3, 77),
        last_sequence=12,
        segments=(Segment(3, 1),),
        next_segment=5,
        leftovers=(FOUR,),
        unconfirmed_frames=b"7 bytes",
    )

    opened = open_log(recovered)

    rewrite, sync_found, write, *rest = opened.steps[3:]
    (frame,) = frames_in(write)
    assert DIRTY_AND_SYNC_DIRECTORY == opened.steps[:3]
    assert (WriteAt(THREE, 70, b"7 bytes"), SyncFile(THREE)) == (rewrite, sync_found)
    assert frame.record == attrs.evolve(head, incarnation=5)
    assert frame.sequence > 13, "what is left of an earlier frame 13 does not count"
    assert frame.synced == Position(3, 77)
    assert rest == [
        SyncFile(FIVE),
        *made(SIX),
        Truncate(THREE, 77),
        Delete(FOUR),
        SyncDirectory(),
    ]
    assert (NodeId(1), 5, HardState(9), (entry(1),)) == (
        opened.restored.node_id,
        opened.restored.incarnation,
        opened.restored.hard_state,
        opened.restored.entries,
    )


def test_what_may_be_torn_of_a_received_part_is_cut_off_before_the_node_starts():
    part = SnapshotPart(last_included=EntryId(1, 9), size_bytes=40, checksum=7)
    head = SegmentHead(identity=IDENTITY, incarnation=1, previous=Position(1, 77))

    opened = open_log(Recovered(head=head, end=Position(1, 77), next_segment=2, part=part))

    file = "snapshot-9-1.received.partial"
    assert (SyncFile(file), Truncate(file, 40), SyncFile(file)) == opened.steps[5:8]
    assert part == opened.restored.part
    other = SnapshotChunk(last_included=EntryId(1, 12), offset=0, data=b"x")
    assert Delete(file) == opened.log.operations_for(Write(seq=1, chunk=other))[0]


def test_full_segment_is_synced_before_the_next_one_is_written():
    log = log_of(segment_bytes=1)
    end = log.end
    write = Write(seq=1, hard_state=HardState(1), entries=(entry(1),))

    sync_old, step, *syncs = log.operations_for(write)

    head, frame = frames_in(step)
    assert SyncFile(ONE) == sync_old
    assert SegmentHead(identity=IDENTITY, incarnation=1, previous=end) == head.record
    assert (write, end) == (frame.record, frame.synced)
    assert [SyncFile(TWO), *made(THREE)] == syncs


@given(st.booleans())
def test_head_repeats_what_was_said_before(truncates):
    log = log_of(segment_bytes=200)
    mark = SnapshotMark(
        last_included=EntryId(1, 9), before_log=EntryId(1, 9), configuration=EMPTY_CONFIGURATION
    )
    log.operations_for_cluster(CLUSTER)
    perform(log, Write(seq=1, hard_state=HardState(1), entries=(entry(1), entry(2))))
    if truncates:
        perform(log, Write(seq=2, truncate_from=1, snapshot=mark))

    _, step, *_ = [
        step for seq in (3, 4, 5) for step in perform(log, Write(seq=seq, hard_state=HardState(1)))
    ]
    while not isinstance(frames_in(step)[0].record, SegmentHead):
        _, step, *_ = perform(log, Write(seq=6, hard_state=HardState(1)))

    head = frames_in(step)[0].record
    assert isinstance(head, SegmentHead)
    assert (HardState(1), CLUSTER) == (head.hard_state, head.cluster_id)
    assert ((9, mark) if truncates else (2, None)) == (head.last_index, head.snapshot)


def test_snapshot_is_finished_before_its_frame_is_written():
    log = log_of()
    last = EntryId(1, 3)
    log.operations_for(Write(seq=1, chunk=SnapshotChunk(last_included=last, offset=0, data=b"a")))
    mark = SnapshotMark(
        last_included=last, before_log=last, configuration=EMPTY_CONFIGURATION, size_bytes=2
    )
    chunk = SnapshotChunk(last_included=last, offset=1, data=b"b")

    steps = log.operations_for(Write(seq=2, chunk=chunk, truncate_from=1, snapshot=mark))

    partial = "snapshot-3-1.received.partial"
    assert steps[:-2] == (
        WriteAt(partial, 1, b"b"),
        SyncFile(partial),
        SyncFile(partial),
        Rename(partial, "snapshot-3-1.snapshot"),
        SyncDirectory(),
    )
    assert [mark] == [
        frame.record.snapshot for frame in frames_in(steps[-2]) if isinstance(frame.record, Write)
    ]


def test_compaction_deletes_segments_whose_entries_are_needed_no_more():
    log = full_segments()

    steps = log.operations_for_compaction(Compact(EntryId(1, 2), EntryId(1, 2)), has_space=False)

    assert steps == (Delete(ONE), Delete(TWO), SyncDirectory())


def test_compaction_spares_segments_that_hold_later_entries():
    log = full_segments()

    steps = log.operations_for_compaction(Compact(EntryId(1, 1), EntryId(1, 2)), has_space=False)

    assert steps == (Delete(ONE), SyncDirectory())


def test_a_full_segment_becomes_the_next_one_when_its_old_name_is_gone_for_good():
    log = full_segments()

    steps = log.operations_for_compaction(Compact(EntryId(1, 1), EntryId(1, 2)))

    # After a power failure between any two steps, the next segment must contain no old frame.
    blank = WriteAt(SPARE_NAME, 0, END_MARKER), SyncFile(SPARE_NAME)
    renamed = Rename(SPARE_NAME, FIVE), SyncDirectory()
    assert steps == (Rename(ONE, SPARE_NAME), SyncDirectory(), *blank, *renamed)


def test_the_file_is_filled_with_zeros_before_the_log_comes_there():
    log = log_of()
    file_bytes = log.end.offset + len(END_MARKER)

    steps = log.operations_to_preallocate(1000, is_idle=False)

    assert steps == (WriteAt(ONE, file_bytes, bytes(1000)), SyncFile(ONE))
    assert () == log.operations_to_preallocate(1000, is_idle=True)
    while log.end.offset < file_bytes + 500:
        perform(log, Write(seq=1, hard_state=HardState(1)))
    assert () == log.operations_to_preallocate(1000, is_idle=False)
    assert WriteAt(ONE, file_bytes + 1000, bytes(1000)) in log.operations_to_preallocate(
        1000, is_idle=True
    )


def test_compaction_spares_whatever_no_durable_segment_follows():
    log = log_of(segment_bytes=1)
    log.operations_for(Write(seq=1, entries=(entry(1),)))

    steps = log.operations_for_compaction(Compact(EntryId(1, 9), EntryId(1, 9)))

    assert steps == ()


def test_on_a_full_disk_a_snapshot_gives_the_room_of_the_whole_log_back():
    log = log_of()
    perform(log, Write(seq=1, entries=(Entry(EntryId(1, 1), Command(bytes(1 << 20))),)))

    assert () == log.operations_for_compaction(Compact(EntryId(1, 1), EntryId(1, 1)))
    assert () == log.operations_for_compaction(
        Compact(EntryId(1, 0), EntryId(1, 1)), has_space=False
    )
    steps = log.operations_for_compaction(Compact(EntryId(1, 1), EntryId(1, 1)), has_space=False)

    # The old segment goes when the new one's head is durable.
    assert steps.index(SyncFile(TWO)) < steps.index(Delete(ONE))
    assert isinstance(perform(log, Write(seq=2, entries=(entry(2),)))[0], WriteAt)


def test_a_power_cut_that_keeps_any_subset_of_a_group_leaves_a_prefix_of_the_log():
    opened = create_log(Recovered(), IDENTITY, cluster_id=CLUSTER, founding=FOUNDING)
    log, entries = opened.log, [entry(index) for index in range(1, 8)]
    first = Write(seq=1, hard_state=HardState(1), entries=(entries[0],))
    durable = opened.steps + perform(log, first)
    group = [log.operations_to_append(Write(seq=2, entries=(each,))) for each in entries[1:]]

    for kept in product((False, True), repeat=len(group)):
        directory = SimulatedDirectory()
        for step in sum(compress(group, kept), durable):
            directory.perform(step)
        recovery = Recovery(
            [(file.name, file.size_bytes) for file in directory.listing()], chunk_bytes=1
        )
        while recovery.step:
            recovery.feed(directory.perform(recovery.step))

        assert entries[: 1 + (*kept, False).index(False)] == list(recovery.outcome.entries)
