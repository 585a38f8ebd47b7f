"""A disk-backed buffer between a replication link and the target cluster.

Redis disconnects a replica that reads too slowly, so received data goes to a temporary file at
once. The import can then lag by more than fits in memory. The file is truncated whenever it has
been read completely.
"""

import os
import time
from collections import deque
from threading import Condition
from typing import Final

from leto_adapters.importing.scratch import Scratch

CHUNK_BYTES: Final = 1 << 20

_TIMESTAMP_INTERVAL_S: Final = 0.05


class FullResyncNeeded(Exception):
    """The signal that the import must start over from a new snapshot, with the reason."""


class Spool:
    """A file-backed byte queue with one writer thread and one reader thread."""

    def __init__(self, scratch: Scratch) -> None:
        """Create an empty temporary file, and the condition that guards the queue's state."""
        self._scratch = scratch
        self._file = scratch.create_file()
        self._state_changed = Condition()
        self._written_bytes = self._read_bytes = 0  # offsets in the current file
        self.retains_read_data = False  # set by the reader to allow `rewind`
        self._reset_reason = ""  # empty unless the reader has yet to learn of a reset
        self._error: Exception | None = None
        self._arrival_times: deque[tuple[int, float]] = deque()  # (end offset, Unix time)

    def close(self) -> None:
        """Close and delete the file."""
        self._file.close()

    # Called by the writer thread.

    def write(self, chunk: bytes) -> None:
        """Append bytes, record their arrival time, and wake the reader.

        `_arrival_times` holds (end offset, Unix time) pairs, from which the reader computes its
        lag. Writes in quick succession share one pair.
        """
        with self._state_changed:
            self._scratch.write(self._file, chunk, self._written_bytes)
            self._written_bytes += len(chunk)
            now = time.time()
            if not self._arrival_times or now - self._arrival_times[-1][1] > _TIMESTAMP_INTERVAL_S:
                self._arrival_times.append((self._written_bytes, now))
            else:
                self._arrival_times[-1] = self._written_bytes, self._arrival_times[-1][1]
            self._state_changed.notify()

    def reset(self, reason: str) -> None:
        """Discard all data. The reader's next `read` raises `FullResyncNeeded` with `reason`."""
        with self._state_changed:
            self._truncate()
            self._reset_reason = reason
            self._state_changed.notify()

    def fail(self, error: Exception) -> None:
        """Make the reader's next `read` raise `error`."""
        with self._state_changed:
            self._error = error
            self._state_changed.notify()

    # Called by the reader thread.

    def read(self, timeout_s: float) -> bytes:
        """Return the next chunk, or empty bytes if nothing arrives within `timeout_s`.

        Drop the (end offset, time) pairs in `_arrival_times` whose bytes have been read. Empty the
        file once it has been read completely, unless the reader keeps it for `rewind`.

        Raises:
            FullResyncNeeded: The spool was reset. Later calls return the new data.
        """
        with self._state_changed:
            self._state_changed.wait_for(self._is_readable, timeout_s)
            if self._error is not None:
                raise self._error
            if self._reset_reason:
                reason, self._reset_reason = self._reset_reason, ""
                raise FullResyncNeeded(reason)
            chunk = os.pread(self._file.fileno(), CHUNK_BYTES, self._read_bytes)
            self._read_bytes += len(chunk)
            while len(self._arrival_times) > 1 and self._arrival_times[0][0] <= self._read_bytes:
                self._arrival_times.popleft()
            if self._read_bytes == self._written_bytes and not self.retains_read_data:
                self._truncate()
            return chunk

    def rewind(self) -> None:
        """Restart reading at the first byte, and stop retaining data that has been read."""
        with self._state_changed:
            self._read_bytes, self.retains_read_data = 0, False

    @property
    def unread_bytes(self) -> int:
        """The number of bytes written but not read yet."""
        return self._written_bytes - self._read_bytes

    @property
    def oldest_unread_at(self) -> float:
        """The Unix time at which the next unread bytes arrived, or now if there are none."""
        with self._state_changed:
            return self._arrival_times[0][1] if self._arrival_times else time.time()

    def _is_readable(self) -> bool:
        """Return whether `read` has something to report: data, a reset or an error."""
        return self.unread_bytes > 0 or bool(self._reset_reason) or self._error is not None

    def _truncate(self) -> None:
        """Discard the file's content and reset the offsets. The caller holds the lock."""
        if self._written_bytes:
            self._file.truncate(0)
        self._written_bytes = self._read_bytes = 0
        self._arrival_times.clear()
