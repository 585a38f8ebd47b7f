"""The beginning of a snapshot that was being received: found, and read as far as it is sure."""

from zlib import crc32

from leto.raft.entries import SnapshotPart
from leto.raft.types import EntryId
from leto.wal.disk_ops import ReadAt
from leto.wal.partial_snapshot import PartialSnapshotReader

FILE = "snapshot-9-2.received.partial"
LAST = EntryId(2, 9)


def reader():
    return PartialSnapshotReader(LAST, 9, chunk_bytes=4, read_bytes=3)


def test_all_but_the_last_chunk_is_read_in_bounded_pieces():
    part = reader()
    steps = []

    for piece in (b"abc", b"de"):
        steps += [] if part.step is None else [part.step]
        part.feed(piece)

    assert [ReadAt(FILE, 0, 3, is_check=True), ReadAt(FILE, 3, 2, is_check=True)] == steps
    assert part.step is None
    assert part.part == SnapshotPart(last_included=LAST, size_bytes=5, checksum=crc32(b"abcde"))


def test_a_file_that_ends_too_early_is_as_long_as_it_is():
    part = reader()
    part.feed(b"abc")

    part.feed(b"")

    assert part.step is None
    assert part.part == SnapshotPart(last_included=LAST, size_bytes=3, checksum=crc32(b"abc"))
