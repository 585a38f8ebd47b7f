"""Handling of multi-megabyte byte strings with few copies, and without long pauses.

Copying 32 MB at once blocks the event loop for up to 30 ms, mostly for page faults. So large
strings are passed around as ropes (lists of parts), and are joined incrementally if they must be.
"""

from collections.abc import Iterable, Sequence
from io import BytesIO
from typing import Final, TypeAlias
from zlib import crc32

from leto.checksums import Checksummed
from leto.steps import Steps

LONG_BYTES: Final = 1 << 20
"""The size above which a string is *long*: it is copied only if necessary, and then in steps."""

_STEP_BYTES: Final = 512 << 10
_PREALLOCATION_RATIO_MAX: Final = 64  # bytes allocated for each byte received


class Rope:
    """A byte string stored as a list of parts that have not been concatenated."""

    __slots__ = ("_size_bytes", "parts")

    def __init__(self, bodies: Iterable[Body]) -> None:
        """Collect byte strings, and the parts of other ropes, without copying their content."""
        self.parts: list[bytes] = []
        for body in bodies:
            if isinstance(body, Rope):
                self.parts += body.parts
            else:
                self.parts.append(body)
        self._size_bytes = sum(map(len, self.parts))

    def __len__(self) -> int:
        return self._size_bytes

    @property
    def is_long(self) -> bool:
        """True if the rope is so large that joining it at once would block the event loop."""
        return self._size_bytes > LONG_BYTES

    def joined(self) -> bytes:
        """Return the concatenation of all parts, computed at once."""
        return b"".join(self.parts)

    def equals_slice(self, data: bytes, start: int, end: int) -> bool:
        """Return whether the rope equals `data[start:end]`. A long rope is not copied."""
        if end - start != self._size_bytes:
            return False
        if self._size_bytes <= LONG_BYTES:  # faster than a loop over many small parts
            return data.startswith(b"".join(self.parts), start)
        for part in self.parts:
            if not data.startswith(part, start):
                return False
            start += len(part)
        return True

    def join_in_steps(self) -> Steps[Checksummed]:
        """Concatenate the parts and compute their CRC-32, yielding after every `_STEP_BYTES`."""
        buffer = FixedSizeBuffer(self._size_bytes)
        checksum = step_bytes = 0
        for part in self.parts:
            for offset in range(0, len(part), _STEP_BYTES):
                chunk = part[offset : offset + _STEP_BYTES] if len(part) > _STEP_BYTES else part
                buffer.add(chunk)
                checksum = crc32(chunk, checksum)
                step_bytes += len(chunk)
                if step_bytes >= _STEP_BYTES:
                    step_bytes = 0
                    yield
        return Checksummed(buffer.getvalue(), checksum)


Body: TypeAlias = bytes | Rope
"""A byte string, either contiguous or as a rope."""


class FixedSizeBuffer:
    """A buffer for a string of known size that arrives in chunks. Each chunk is copied once.

    The full size is allocated only after a fraction of it has arrived, so that a peer cannot
    exhaust memory just by announcing a large size.
    """

    __slots__ = ("_buffer", "_early_chunks", "_size_bytes", "missing_bytes")

    def __init__(self, size_bytes: int) -> None:
        """Expect `size_bytes` in total.

        Chunks wait in `_early_chunks` until `_buffer` is allocated.
        """
        self.missing_bytes = size_bytes
        self._size_bytes = size_bytes
        self._early_chunks: list[bytes] = []
        self._buffer: BytesIO | None = None

    @property
    def received_bytes(self) -> int:
        """The number of bytes received so far."""
        return self._size_bytes - self.missing_bytes

    def consume(self, data: bytes) -> bytes:
        """Append as much of `data` as fits, and return the rest."""
        missing_bytes = self.missing_bytes
        if len(data) <= missing_bytes:
            self.add(data)
            return b""
        self.add(data[:missing_bytes])
        return data[missing_bytes:]

    def add(self, chunk: bytes) -> None:
        """Append a chunk, which must not be larger than `missing_bytes`.

        The first chunks are only collected. The full buffer is allocated once a fixed fraction of
        the announced size has really arrived.
        """
        self.missing_bytes -= len(chunk)
        if self._buffer is not None:
            self._buffer.write(chunk)
            return
        self._early_chunks.append(chunk)
        if self.received_bytes * _PREALLOCATION_RATIO_MAX >= self._size_bytes:
            # Zeroed pages take no physical memory until they are written. `BytesIO` holds the only
            # reference to these bytes, so it writes in place, and `getvalue` does not copy them.
            self._buffer = BytesIO(bytes(self._size_bytes))
            self._buffer.writelines(self._early_chunks)
            self._early_chunks.clear()

    def getvalue(self) -> bytes:
        """Return the string, which must be complete."""
        assert self._buffer is not None, "the whole string must have arrived"
        return self._buffer.getvalue()


def join_short(bodies: Sequence[Body]) -> list[bytes]:
    """Concatenate each run of short parts, and leave long parts separate to avoid copying them."""
    if len(bodies) == 1 and isinstance(bodies[0], bytes):  # the most common case
        return [bodies[0]]
    rope = Rope(bodies)
    if not rope.is_long:
        return [rope.joined()]
    joined: list[bytes] = []
    short_run: list[bytes] = []
    for part in rope.parts:
        if len(part) <= LONG_BYTES:
            short_run.append(part)
            continue
        joined += (b"".join(short_run), part) if short_run else (part,)
        short_run = []
    return [*joined, b"".join(short_run)] if short_run else joined
