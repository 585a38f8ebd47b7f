"""Verification of a snapshot's checksum while a leader reads it for a follower.

Without it, a leader with a damaged snapshot file would resend the file forever, and the follower
would reject it each time.

Only a transfer that is read sequentially from the start can be verified. That is enough: if a
resumed transfer is damaged, the follower rejects it and requests the snapshot from the start.
"""

from typing import Final
from zlib import crc32

import attrs

from leto.raft.actions import ReadSnapshotChunk
from leto.raft.entries import SnapshotMark
from leto.wal.corruption import Corrupt
from leto.wal.snapshots import snapshot_name

TRANSFERS_MAX: Final = 64
"""The maximum number of transfers to track. Beyond it, the oldest one is forgotten."""


@attrs.define
class _ReadProgress:
    """The size and the CRC-32 of the prefix of a snapshot that a transfer has read."""

    size_bytes: int = 0
    checksum: int = 0


class SnapshotVerifier:
    """A running checksum for each snapshot transfer. The total cost is O(bytes)."""

    def __init__(self) -> None:
        self._reads: dict[int, _ReadProgress] = {}  # by transfer id, oldest first

    def check(
        self, request: ReadSnapshotChunk, snapshot: SnapshotMark, data: bytes
    ) -> Corrupt | None:
        """Add a chunk to its transfer's checksum; return `Corrupt` if the file is damaged.

        A short read is detected immediately, and a wrong checksum with the last chunk.
        """
        if len(data) < request.size_bytes:
            return _corruption(request, len(data), "it ends too early")
        if request.offset == 0:
            self._start_transfer(request.transfer)
        progress = self._reads.get(request.transfer)
        if progress is None or progress.size_bytes != request.offset:
            return None  # a resumed transfer, or a repeated chunk
        progress.size_bytes += len(data)
        progress.checksum = crc32(data, progress.checksum)
        if progress.size_bytes < snapshot.size_bytes:
            return None
        del self._reads[request.transfer]
        if progress.checksum != snapshot.checksum:
            return _corruption(request, len(data), "its checksum does not match")
        return None

    def _start_transfer(self, transfer_id: int) -> None:
        """Start or restart a transfer's checksum, evicting the oldest if there are too many."""
        self._reads.pop(transfer_id, None)
        self._reads[transfer_id] = _ReadProgress()
        if len(self._reads) > TRANSFERS_MAX:
            del self._reads[next(iter(self._reads))]


def _corruption(request: ReadSnapshotChunk, read_bytes: int, reason: str) -> Corrupt:
    """Build the report for damage found after reading `read_bytes` of the requested chunk."""
    name = snapshot_name(request.last_included)
    return Corrupt(name, request.offset + read_bytes, f"the snapshot is damaged: {reason}")
