"""The buffer for the input of a client that sends a whole pipeline before it reads any reply.

redis-py does so. If the node waited for such a client to read, each would wait for the other once
the socket buffers are full. So when backpressure has paused a client, and the client then reads
nothing for a second, the node *reads ahead*: it stores the input without parsing it.

A very slow reader can look the same for a while. The buffer therefore grows only in proportion to
the time without reading, and not at all once the client reads again.

A node also reads ahead while it holds a paused client's requests, to notice if that client leaves.

Invariant: the buffers leave a part of the clients' memory free. A client that needs more, and still
reads nothing, is disconnected.
"""

from collections import deque
from typing import Final

from leto.raft.types import Micros
from leto.server.clients.client_memory import ClientMemory

READ_AHEAD_AFTER_US: Final = 1_000_000
"""The time without reading after which a client's input is buffered."""

_BYTES_PER_US: Final = 32
_DISCONNECT_AFTER_US: Final = 3_000_000
_CHUNK_OVERHEAD_BYTES: Final = 128
_USED_PER_FREE_BYTE_MAX: Final = 3


class ReadAheadBuffer:
    """One connection's unparsed input, with the times at which it arrived."""

    def __init__(self, memory: ClientMemory) -> None:
        self.size_bytes = 0
        self._memory = memory
        self._chunks: deque[tuple[bytes, Micros]] = deque()

    def append(self, data: bytes, now: Micros) -> None:
        """Store input that has just arrived."""
        self._chunks.append((data, now))
        self.size_bytes += len(data) + _CHUNK_OVERHEAD_BYTES

    def pop_oldest(self) -> tuple[bytes, Micros]:
        """Remove the oldest chunk, and return it with its arrival time."""
        data, received_at = self._chunks.popleft()
        self.size_bytes -= len(data) + _CHUNK_OVERHEAD_BYTES
        return data, received_at

    def may_grow(self, unread_us: Micros) -> bool:
        """Return whether to read more from a client that has read nothing for this long."""
        allowed_bytes = (unread_us - READ_AHEAD_AFTER_US) * _BYTES_PER_US
        return self.size_bytes <= allowed_bytes and not self._is_full()

    def is_below(self, bytes_max: int) -> bool:
        """Return whether the buffer is smaller than this, and there is memory for more."""
        return self.size_bytes < bytes_max and not self._is_full()

    def is_deadlocked(self, unread_us: Micros) -> bool:
        """Return whether to give up on a client that has read nothing for this long."""
        return unread_us >= _DISCONNECT_AFTER_US and self._is_full()

    def _is_full(self) -> bool:
        return self.size_bytes > _USED_PER_FREE_BYTE_MAX * max(0, self._memory.free_bytes)
