"""How frames lie in a segment, and how they are read back from pieces."""

from itertools import pairwise
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.raft.actions import Write
from leto.raft.entries import Command, Entry, HardState
from leto.raft.types import EntryId, NodeId
from leto.wal.frames import (
    _CHECKSUMMED_HEADER,
    FRAME_MAGIC,
    HEADER_BYTES,
    SegmentReader,
    _checksum_seed,
    encode_frame,
    segment_number,
)
from leto.wal.records import NOWHERE, ClusterJoined, Owner, Position, SegmentHead
from leto.wire.values import U32, ClusterId

HEAD = SegmentHead(identity=Owner(NodeId(1), "id1"), incarnation=1)
MARK = Position(7, 100)


def segment_of(count, *, synced=NOWHERE):
    """The frames of segment 7: a head, then votes; the last one with that sync mark."""
    marks = [NOWHERE] * (count - 1) + [synced]
    records = [HEAD, *(Write(seq=i, hard_state=HardState(i)) for i in range(1, count))]
    return [
        encode_frame(7, sequence, mark, record)
        for sequence, (mark, record) in enumerate(zip(marks, records, strict=True), start=1)
    ]


def read_in_pieces(reader, data, cuts):
    return [
        frame
        for start, end in pairwise([0, *cuts, len(data)])
        for frame in reader.feed(data[start:end])
    ]


@pytest.mark.parametrize(
    "name",
    [
        "LOCK",
        "wal-1.log",
        "wal-000000000000000g.log",
        "0000000000000001.log",
        "wal-0000000000000001",
    ],
)
def test_other_files_are_no_segments(name):
    assert segment_number(name) is None


@given(st.lists(st.integers(0, 400)).map(sorted))
def test_frames_come_out_however_the_bytes_are_cut(cuts):
    frames = segment_of(4, synced=MARK)
    reader = SegmentReader(7)

    found = read_in_pieces(reader, b"".join(frames), cuts)

    assert [HEAD, *(Write(seq=i, hard_state=HardState(i)) for i in (1, 2, 3))] == [
        frame.record for frame in found
    ]
    assert [1, 2, 3, 4] == [frame.sequence for frame in found]
    assert [0, *(sum(map(len, frames[:i])) for i in (1, 2, 3))] == [f.offset for f in found]
    assert (reader.end, MARK) == (Position(7, sum(map(len, frames))), reader.furthest_synced)
    assert reader.error is None


def test_frame_out_of_order_is_none():
    one, two, three = segment_of(3)
    reader = SegmentReader(7)

    found = reader.feed(one + three + two)

    assert [1] == [frame.sequence for frame in found]
    assert reader.error == "frame 3 follows frame 1"


def test_whole_frame_that_this_version_cannot_read_is_foreign():
    reader = SegmentReader(7)
    unknown = encode_frame(7, 1, NOWHERE, ClusterJoined(ClusterId(1)))

    found = reader.feed(with_kind(unknown, 9))

    assert [] == found
    assert reader.is_unknown_format
    assert reader.error == "a frame cannot be read: records of kind 9 are unknown here"


def with_kind(frame, kind):
    """The same frame with another kind of record, and checksums that are right."""
    body = bytes([kind]) + frame[HEADER_BYTES + 1 :]
    covered = _CHECKSUMMED_HEADER.pack(FRAME_MAGIC, len(body), 1, 0, 0, crc32(body))
    return covered + U32.pack(crc32(covered, _checksum_seed(7))) + body


@pytest.mark.parametrize("offset", [0, HEADER_BYTES - 1, HEADER_BYTES])
@given(cuts=st.lists(st.integers(0, 400), max_size=10).map(sorted))
def test_marks_behind_a_bad_frame_are_seen(offset, cuts):
    frames = segment_of(4, synced=MARK)
    data = bytearray(b"".join(frames))
    data[len(frames[0]) + offset] ^= 1
    reader = SegmentReader(7)

    found = read_in_pieces(reader, bytes(data), cuts)

    assert [1] == [frame.sequence for frame in found]
    assert Position(7, len(frames[0])) == reader.end
    assert MARK == reader.furthest_synced


@given(st.lists(st.integers(0, 400), max_size=10).map(sorted))
def test_record_that_looks_like_a_header_is_not_believed(cuts):
    bait = encode_frame(8, 9, Position(7, 10_000), HEAD)
    entry = Entry(EntryId(1, 1), Command(bait))
    frame = bytearray(encode_frame(7, 1, NOWHERE, Write(seq=1, entries=(entry,))))
    frame[0] ^= 1
    reader = SegmentReader(7)

    read_in_pieces(reader, bytes(frame), cuts)

    assert NOWHERE == reader.furthest_synced


@given(st.lists(st.integers(0, 400), max_size=10).map(sorted))
def test_forged_header_inside_a_damaged_record_is_not_looked_at(cuts):
    forged = encode_frame(7, 9, Position(7, 10_000), HEAD)
    entry = Entry(EntryId(1, 1), Command(forged))
    frame = bytearray(encode_frame(7, 1, NOWHERE, Write(seq=1, entries=(entry,))))
    frame[-1] ^= 1
    reader = SegmentReader(7)

    read_in_pieces(reader, bytes(frame), cuts)

    assert reader.error == "the checksum of a frame does not match"
    assert NOWHERE == reader.furthest_synced


def test_a_copy_of_an_earlier_frame_hides_no_mark():
    """A sector of the segment's beginning was written behind it, and claims what lies there."""
    head, _, *frames, witness = segment_of(5, synced=MARK)
    entry = Entry(EntryId(1, 1), Command(b"x" * 500))
    long = encode_frame(7, 2, NOWHERE, Write(seq=1, entries=(entry,)))
    astray = long[:HEADER_BYTES].ljust(len(b"".join(frames)), b"\0")
    assert len(astray) + len(witness) < len(long), "the copy claims the witness, too"
    reader = SegmentReader(7)

    reader.feed(head + long + astray + witness)
    reader.finish()

    assert len(head + long) == reader.end.offset
    assert MARK == reader.furthest_synced


def test_segment_that_ends_inside_a_frame_says_so():
    one, two = segment_of(2, synced=MARK)
    reader = SegmentReader(7)

    found = reader.feed(one + two[:-1])
    reader.finish()

    assert [1] == [frame.sequence for frame in found]
    assert reader.error == "the file ends inside a frame"
    assert MARK == reader.furthest_synced


@given(st.binary(max_size=300))
def test_hostile_bytes_never_raise(data):
    reader = SegmentReader(7)

    found = reader.feed(data)
    reader.finish()

    assert [] == found


def test_a_short_command_may_bring_its_checksum():
    write = Write(seq=0, entries=(Entry(EntryId(1, 1), Command(b"short", crc32(b"short"))),))

    [frame] = SegmentReader(7).feed(encode_frame(7, 1, NOWHERE, write))

    assert write.entries == frame.record.entries
