"""Strings of many megabytes: copied as seldom as can be, and little by little.

Responsible for putting a long string together while others have their turn. To copy 32 MB at once
takes up to 30 ms, most of it for memory that is new to the process.
"""

from collections.abc import Iterable, Sequence
from io import BytesIO
from typing import Final, TypeAlias
from zlib import crc32

from leto.checksums import Checksummed
from leto.steps import Steps

LONG_BYTES: Final = 1 << 20
"""A string with more of them is copied in steps, if at all."""

_STEP_BYTES: Final = 512 << 10
_PREALLOCATION_RATIO_MAX: Final = 64  # bytes for each that has come


class Rope:
    """Strings, or ropes, that stand for what they are joined, and are not joined yet."""

    __slots__ = ("_size_bytes", "parts")

    def __init__(self, bodies: "Iterable[Body]") -> None:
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
        """Whether it is to be joined in steps."""
        return self._size_bytes > LONG_BYTES

    def joined(self) -> bytes:
        """The string."""
        return b"".join(self.parts)

    def join_in_steps(self) -> Steps[Checksummed]:
        """Join the parts of a long string in steps, and compute its checksum."""
        growing = FixedSizeBuffer(self._size_bytes)
        checksum = taken_bytes = 0  # of these in this step
        for part in self.parts:
            for at in range(0, len(part), _STEP_BYTES):
                piece = part[at : at + _STEP_BYTES] if len(part) > _STEP_BYTES else part
                growing.add(piece)
                checksum = crc32(piece, checksum)
                taken_bytes += len(piece)
                if taken_bytes >= _STEP_BYTES:
                    taken_bytes = 0
                    yield
        return Checksummed(growing.getvalue(), checksum)


Body: TypeAlias = bytes | Rope
"""Some bytes; if there are many, perhaps in parts."""


class FixedSizeBuffer:
    """A string of a known length that comes in pieces: each is copied once, as it comes.

    The memory for all of it is asked for when a small part is there: so a sender cannot take it by only announcing a size.
    """

    __slots__ = ("_buffer", "_early_chunks", "_size_bytes", "missing_bytes")

    def __init__(self, size_bytes: int) -> None:
        self.missing_bytes = size_bytes
        self._size_bytes = size_bytes
        self._early_chunks: list[bytes] = []
        self._buffer: BytesIO | None = None

    @property
    def received_bytes(self) -> int:
        """How many of its bytes have come."""
        return self._size_bytes - self.missing_bytes

    def consume(self, data: bytes) -> bytes:
        """Take in what of this belongs to the string; return what comes behind it."""
        missing_bytes = self.missing_bytes
        if len(data) <= missing_bytes:
            self.add(data)
            return b""
        self.add(data[:missing_bytes])
        return data[missing_bytes:]

    def add(self, piece: bytes) -> None:
        """Take in the next piece; it must not have more than is missing."""
        self.missing_bytes -= len(piece)
        if self._buffer is not None:
            self._buffer.write(piece)
            return
        self._early_chunks.append(piece)
        if self.received_bytes * _PREALLOCATION_RATIO_MAX >= self._size_bytes:
            # Zeros take no memory before something is written over them. `BytesIO` does so in
            # place, since no other object refers to them, and hands out the very object in the end.
            self._buffer = BytesIO(bytes(self._size_bytes))
            self._buffer.writelines(self._early_chunks)
            self._early_chunks.clear()

    def getvalue(self) -> bytes:
        """The string, when nothing is missing."""
        assert self._buffer is not None, "all of it has come"
        return self._buffer.getvalue()


def join_short(bodies: Sequence[Body]) -> list[bytes]:
    """Join the short bodies between long strings; the long strings stay parts of their own."""
    if len(bodies) == 1 and isinstance(bodies[0], bytes):  # as most often
        return [bodies[0]]
    rope = Rope(bodies)
    if not rope.is_long:
        return [rope.joined()]
    joined: list[bytes] = []
    short: list[bytes] = []
    for part in rope.parts:
        if len(part) <= LONG_BYTES:
            short.append(part)
            continue
        joined += (b"".join(short), part) if short else (part,)
        short = []
    return [*joined, b"".join(short)] if short else joined
