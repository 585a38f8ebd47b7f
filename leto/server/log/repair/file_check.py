"""The daily check of a running node's log and snapshot against their checksums.

Without it, damage would stay unnoticed until the next restart, by when other nodes may be damaged
too. The check reads one small chunk at a time, with a pause after each, and skips a file that
compaction deletes meanwhile.
"""

from collections.abc import Callable
from typing import Final

from leto.raft.actions import Write
from leto.raft.entries import SnapshotMark
from leto.server.host.host import Host
from leto.server.host.randomness import with_jitter
from leto.server.host.tasks import Task, sleep
from leto.server.log.repair.state import RepairState
from leto.wal import (
    Corrupt,
    Position,
    ReadAt,
    SegmentReader,
    SnapshotReader,
    WriteAheadLog,
    segment_name,
)

FILE_CHECK_INTERVAL_US: Final = 86_400_000_000
FILE_CHECK_READ_BYTES: Final = 64 << 10
FILE_CHECK_PAUSE_US: Final = 10_000  # limits the check to about 6 MB/s

_UNDECODED: Final = Write(seq=0)  # stands for any record, since only checksums are compared


class FileCheck:
    """The task that reads all of a node's files once a day, and reports damage to `on_damage`."""

    def __init__(
        self,
        host: Host,
        state: RepairState,
        log: WriteAheadLog,
        on_damage: Callable[[Corrupt], None],
    ) -> None:
        self._host = host
        self._state = state
        self._log = log
        self._on_damage = on_damage

    def run(self) -> Task[None]:
        """Check the files for ever, first at a random time so that the nodes take turns."""
        host = self._host
        yield from sleep(host.timers, with_jitter(host.rng, FILE_CHECK_INTERVAL_US // 2))
        while True:
            damage = yield from self._check_files()
            self._state.checked_at_ms = host.turn.unix_ms
            if damage is not None:
                self._on_damage(damage)
            yield from sleep(host.timers, FILE_CHECK_INTERVAL_US)

    def _read_slowly(self, file: str, offset: int, size_bytes: int) -> Task[bytes]:
        chunk = yield from self._host.disk_queue.read(
            ReadAt(file, offset, size_bytes, is_check=True)
        )
        yield from sleep(self._host.timers, FILE_CHECK_PAUSE_US)
        return chunk

    def _check_files(self) -> Task[Corrupt | None]:
        """Check the segments as far as they are written now, and then the newest snapshot."""
        for segment_end in self._log.segment_ends:
            if (damage := (yield from self._check_segment(segment_end))) is not None:
                return damage
        snapshot = self._log.snapshots.latest
        return None if snapshot is None else (yield from self._check_snapshot(snapshot))

    def _check_segment(self, end: Position) -> Task[Corrupt | None]:
        """Check that a segment consists of intact frames up to `end`."""
        file, reader = segment_name(end.segment), SegmentReader(end.segment, lambda _: _UNDECODED)
        offset = 0
        while reader.end < end and self._log.uses_segment(end.segment):
            if reader.error is not None or offset >= end.offset:
                reason = reader.error or "the segment ends too early"
                return Corrupt(file, reader.end.offset, f"the log is damaged: {reason}")
            size_bytes = min(FILE_CHECK_READ_BYTES, end.offset - offset)
            reader.feed((yield from self._read_slowly(file, offset, size_bytes)))
            offset += size_bytes
        return None

    def _check_snapshot(self, snapshot: SnapshotMark) -> Task[Corrupt | None]:
        """Check a snapshot's size and checksum, unless a newer snapshot replaces it first."""
        reader = SnapshotReader(snapshot, FILE_CHECK_READ_BYTES)
        while (read := reader.step) is not None and self._log.snapshots.latest is snapshot:
            damage = reader.feed(
                (yield from self._read_slowly(read.file, read.offset, read.size_bytes))
            )
            if damage is not None and self._log.snapshots.latest is snapshot:
                return damage
        return None
