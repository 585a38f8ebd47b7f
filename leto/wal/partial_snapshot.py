"""Recovery of a snapshot that was partly received when the node stopped.

This module finds the file, and computes the size and checksum of the prefix from which the transfer
can resume.

A follower requests a chunk only when the previous one is durable, so only the last chunk can be
torn, and one chunk's worth of bytes is discarded. If the chunk size was larger before the restart,
some torn data may remain. The final checksum detects that, and the transfer starts over. For
the same reason, the reads bypass the page cache, where a failed sync may have left unwritten data.
"""

from collections.abc import Mapping
from zlib import crc32

from leto.raft.entries import SnapshotMark, SnapshotPart
from leto.raft.types import EntryId
from leto.wal.disk_ops import ReadAt
from leto.wal.snapshots import parse_received_name, received_name


def find_partial_snapshot(files: Mapping[str, int], current: SnapshotMark | None) -> EntryId | None:
    """Return the id of the latest partial snapshot that is newer than `current`, or None."""
    current_id = EntryId(0, 0) if current is None else current.last_included
    partial_ids = (
        entry_id for name in files if (entry_id := parse_received_name(name)) is not None
    )
    return max((entry_id for entry_id in partial_ids if entry_id > current_id), default=None)


class PartialSnapshotReader:
    """An incremental reader that checksums the durable prefix of a partly received snapshot.

    Perform `step` and `feed` its result until `step` is None. Then `part` has the result.
    """

    def __init__(
        self, last_included: EntryId, size_bytes: int, *, chunk_bytes: int, read_bytes: int
    ) -> None:
        """Prepare to read a file of `size_bytes`, except for its last `chunk_bytes`."""
        self._last_included = last_included
        self._size_bytes = size_bytes - chunk_bytes
        self._read_bytes = read_bytes
        self._offset = 0
        self._checksum = 0

    @property
    def step(self) -> ReadAt | None:
        """The next disk read, or None when the prefix has been read."""
        size_bytes = min(self._read_bytes, self._size_bytes - self._offset)
        if size_bytes == 0:
            return None
        return ReadAt(received_name(self._last_included), self._offset, size_bytes, is_check=True)

    def feed(self, data: bytes) -> None:
        """Consume the result of the last `step`. Empty data means the end of the file."""
        self._offset += len(data)
        self._checksum = crc32(data, self._checksum)
        if not data:
            self._size_bytes = self._offset

    @property
    def part(self) -> SnapshotPart | None:
        """The size and checksum of the prefix read so far, or None if it is empty."""
        if self._offset == 0:
            return None
        return SnapshotPart(
            last_included=self._last_included,
            size_bytes=self._offset,
            checksum=self._checksum,
        )
