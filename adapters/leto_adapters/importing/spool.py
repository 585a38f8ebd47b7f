"""What a redis-server has sent and the cluster has not taken yet.

Responsible for keeping it in a file, so that neither memory nor the server's patience bounds how far
behind we may be: a server hangs up on a replica that reads too slowly. The file is emptied
whenever all of it has been read.
"""

import os
import time
from collections import deque
from tempfile import TemporaryFile
from threading import Condition
from typing import Final

CHUNK_BYTES: Final = 1 << 20

_TIMESTAMP_INTERVAL_S: Final = 0.05


class FullResyncNeeded(Exception):
    """Everything must be copied again; the message says why."""


class Spool:
    """A queue of bytes between two threads, of which one writes and the other reads."""

    def __init__(self) -> None:
        self._file = TemporaryFile(buffering=0)  # noqa: SIM115 - closed by `close`
        self._changed = Condition()
        self._written_bytes = self._read_bytes = 0  # of the file as it is
        self.retains_read_data = False  # what was read may be read again; written by the reader
        self._was_reset = False
        self._error: Exception | None = None
        self._arrival_times: deque[tuple[int, float]] = deque()  # how far it was written, and when

    def close(self) -> None:
        """Let go of the file."""
        self._file.close()

    # For the thread that receives.

    def write(self, data: bytes) -> None:
        """Keep bytes."""
        with self._changed:
            os.pwrite(self._file.fileno(), data, self._written_bytes)
            self._written_bytes += len(data)
            now = time.time()
            if not self._arrival_times or now - self._arrival_times[-1][1] > _TIMESTAMP_INTERVAL_S:
                self._arrival_times.append((self._written_bytes, now))
            else:
                self._arrival_times[-1] = self._written_bytes, self._arrival_times[-1][1]
            self._changed.notify()

    def reset(self) -> None:
        """Forget everything; the reader hears of it."""
        with self._changed:
            self._truncate()
            self._was_reset = True
            self._changed.notify()

    def fail(self, error: Exception) -> None:
        """Let the reader meet this."""
        with self._changed:
            self._error = error
            self._changed.notify()

    # For the thread that reads.

    def read(self, within_s: float) -> bytes:
        """Return the next bytes; none if none come in time.

        Raises:
            BegunAnew: once, and then the new ones follow.
        """
        with self._changed:
            self._changed.wait_for(self._is_readable, within_s)
            if self._error is not None:
                raise self._error
            if self._was_reset:
                self._was_reset = False
                raise FullResyncNeeded("the link broke, and the server sends everything again")
            data = os.pread(self._file.fileno(), CHUNK_BYTES, self._read_bytes)
            self._read_bytes += len(data)
            while len(self._arrival_times) > 1 and self._arrival_times[0][0] <= self._read_bytes:
                self._arrival_times.popleft()
            if self._read_bytes == self._written_bytes and not self.retains_read_data:
                self._truncate()
            return data

    def rewind(self) -> None:
        """Begin with the first byte again, and keep nothing from now on."""
        with self._changed:
            self._read_bytes, self.retains_read_data = 0, False

    @property
    def unread_bytes(self) -> int:
        """How much has come and was not read."""
        return self._written_bytes - self._read_bytes

    @property
    def oldest_unread_at(self) -> float:
        """When the bytes came that will be read next, or now if all was read: Unix time."""
        with self._changed:
            return self._arrival_times[0][1] if self._arrival_times else time.time()

    def _is_readable(self) -> bool:
        return self.unread_bytes > 0 or self._was_reset or self._error is not None

    def _truncate(self) -> None:
        if self._written_bytes:
            self._file.truncate(0)
        self._written_bytes = self._read_bytes = 0
        self._arrival_times.clear()
