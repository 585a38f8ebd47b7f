"""The checkpoints that keep the store's WAL small, without blocking the node's event loop.

A reader that keeps a snapshot makes the WAL grow, so one checkpoint can take seconds. A thread
therefore does the work. But SQLite reuses the WAL only if all of it has been copied when a write
begins. So once the thread has caught up, the writer itself copies the little that is left.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.replicated.background_thread import BackgroundThread
from leto_adapters.replicated.sqlite.failed_syncs import SyncGuard

if TYPE_CHECKING:
    from concurrent.futures import Future

_CHANGES_PER_CHECKPOINT: Final = 2000  # rows, most of which fill a page
_FRAMES_AT_ONCE: Final = 1000  # the writer itself may copy so many
_FRAMES_FOR_WARNING: Final = 1 << 18  # 1 GiB


class Checkpoints:
    """The checkpoints of the store at `file`, which `writer` changes."""

    def __init__(self, file: Path, writer: sqlite3.Connection) -> None:
        self.sync_guard = SyncGuard(file)
        self._file = file
        self._writer = writer
        self._thread = BackgroundThread("leto-checkpoint")
        self._running: Future[int] | None = None
        self._changes_at_start = 0
        self._has_warned = False

    def on_committed(self) -> None:
        """Start or finish a checkpoint, if one is due.

        Raises:
            sqlite3.Error: The last checkpoint has failed.
        """
        self.sync_guard.check()
        if self._running is None:
            if self._writer.total_changes - self._changes_at_start >= _CHANGES_PER_CHECKPOINT:
                self._changes_at_start = self._writer.total_changes
                self._running = self._thread.submit(self._checkpoint)
        elif self._running.done():
            finished, self._running = self._running, None
            backlog = self._writer.total_changes - self._changes_at_start
            if finished.result() == 0 and backlog <= 2 * _CHANGES_PER_CHECKPOINT:
                with self.sync_guard.syncing():
                    self._writer.execute("pragma wal_checkpoint(passive)").fetchall()

    def catch_up(self) -> Iterator[bool]:
        """Copy nearly all of the WAL. Yield True to wait for the thread, and False for a reader."""
        while True:
            changes, running = self._writer.total_changes, self._thread.submit(self._checkpoint)
            while not running.done():
                yield True
            if running.result() + self._writer.total_changes - changes <= _FRAMES_AT_ONCE:
                return
            yield False

    def truncate(self) -> bool:
        """Empty the WAL's file, just after `catch_up`. Return False if a reader still needs it."""
        [(timeout_ms,)] = self._writer.execute("pragma busy_timeout")
        self._writer.execute("pragma busy_timeout = 0")
        try:
            with self.sync_guard.syncing():
                [(is_busy, _, _)] = self._writer.execute("pragma wal_checkpoint(truncate)")
        finally:
            self._writer.execute(f"pragma busy_timeout = {timeout_ms}")
        return not is_busy

    def _checkpoint(self) -> int:
        """Copy the WAL to the database file as far as readers allow; return the frames left."""
        with self.sync_guard.syncing(), closing(sqlite3.connect(self._file)) as connection:
            connection.execute("pragma fullfsync = on")  # on macOS, an ordinary sync is not durable
            [(_, frames, copied)] = connection.execute("pragma wal_checkpoint(passive)").fetchall()
        is_held_back = frames - copied > _FRAMES_FOR_WARNING
        if is_held_back and not self._has_warned:
            logs.log(
                LogLevel.WARNING,
                "a transaction or cursor on this host has been open for long, and uses disk space",
                file=f"{self._file}-wal",
            )
        self._has_warned = is_held_back
        return int(frames - copied) if frames >= 0 else _FRAMES_FOR_WARNING  # it could not start

    def close(self) -> None:
        """Wait for a running checkpoint, and end the thread."""
        self._thread.shutdown()
