"""Bytes of a dump, read one after the other: numbers, strings, compressed strings.

Responsible for the places where one thing ends and the next begins, and for how far a message may
say that reading came. The bytes arrive in pieces, cut anywhere, and are forgotten once they are read:
so a dump may be larger than memory.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Final

from leto.kv.rdb.checksum import crc64
from leto.kv.rdb.packed import decode_listpack
from leto.steps import run_steps

_LENGTH_6_BIT_LIMIT: Final = 64  # lengths below are one byte
_LENGTH_14_BIT_LIMIT: Final = 128  # first bytes below say 14 bits
_LENGTH_32: Final = 0x80
_LENGTH_64: Final = 0x81
_COMPRESSED: Final = 0xC3
_SPECIAL_ENCODING: Final = 0xC0  # from here on: not a length, but how a string is written

_EXPANSION_MAX: Final = 264  # bytes that LZF makes of three
_LITERALS_MAX: Final = 32
_STEP_BYTES: Final = 16 * 1024  # of compressed data: about 2 ms

STRING_BYTES_MAX: Final = 512 * 1024 * 1024
"""Redis's proto-max-bulk-len: three bytes of a compressed string can stand for 264."""


class MalformedRdb(ValueError):
    """The bytes are not what Redis writes; the message says what was met, and where."""


class StringTooBig(MalformedRdb):
    """A compressed string is longer than it may be."""


class RdbInput:
    """What is left of a dump.

    Args:
        pieces: its bytes, however they are cut.
        was_checked: its checksum is known to be right, and need not be computed again.
        as_before_level_4: refuse what a node that speaks no later command level would refuse.
    """

    def __init__(
        self,
        chunks: Iterable[bytes],
        *,
        is_checksum_verified: bool = False,
        is_below_level_4: bool = False,
    ) -> None:
        self.is_checksum_verified = is_checksum_verified
        self.is_below_level_4 = is_below_level_4
        self.string_bytes_max = STRING_BYTES_MAX  # of compressed ones; may be set by its reader
        self.is_valkey = False  # of a version whose types have other numbers; set by its reader
        self.aux_fields: dict[
            bytes, bytes
        ] = {}  # what the server says of itself; written by the reader
        self._chunks = iter(chunks)
        self._buffer = b""
        self._buffer_offset = 0
        self._discarded_bytes = 0
        self._checksum = 0  # of these

    @property
    def offset(self) -> int:
        """How many bytes have been read."""
        return self._discarded_bytes + self._buffer_offset

    def checksum(self) -> int:
        """The CRC-64 of all that has been read."""
        return crc64(self._buffer[: self._buffer_offset], self._checksum)

    def malformed_error(self, what: str) -> MalformedRdb:
        """The error that names what was just read."""
        return MalformedRdb(f"{what} before byte {self.offset}")

    def read_bytes(self, count: int) -> bytes:
        """Read so many bytes."""
        after = self._buffer_offset + count
        if after > len(self._buffer):
            self._refill(count)
            after = count
        taken = self._buffer[self._buffer_offset : after]
        self._buffer_offset = after
        return taken

    def read_buffered(self) -> bytes:
        """Read what has arrived and was not read."""
        return self.read_bytes(len(self._buffer) - self._buffer_offset)

    def _refill(self, count: int) -> None:
        """Forget what has been read, and have so many bytes or more."""
        parts = [self._buffer[self._buffer_offset :]]
        here = len(parts[0])
        while here < count:
            piece = next(self._chunks, None)
            if piece is None:
                end = self.offset + here
                raise MalformedRdb(f"the dump ends too early, at byte {end}")
            parts.append(piece)
            here += len(piece)
        if not self.is_checksum_verified:
            self._checksum = crc64(self._buffer[: self._buffer_offset], self._checksum)
        self._discarded_bytes += self._buffer_offset
        self._buffer, self._buffer_offset = b"".join(parts), 0

    def read_byte(self) -> int:
        """Read one byte."""
        if self._buffer_offset == len(self._buffer):
            self._refill(1)
        byte = self._buffer[self._buffer_offset]
        self._buffer_offset += 1
        return byte

    def read_string_pairs(self) -> list[bytes]:
        """Read keys with string values, each pair behind a 0, as far as they are short and here.

        Most dumps are little else, and a pair by `read_byte` and `read_string` takes three times as long.
        """
        data, at, strings = self._buffer, self._buffer_offset, list[bytes]()
        last = len(data) - 4  # where there may be lengths of two bytes, and what they end with
        while at < last and not data[at]:
            size = data[at + 1]
            begin = at + 2
            if size >= _LENGTH_6_BIT_LIMIT:
                if size >= _LENGTH_14_BIT_LIMIT:
                    break
                size = (size & _LENGTH_6_BIT_LIMIT - 1) << 8 | data[begin]
                begin += 1
            middle = begin + size
            if middle >= last:
                break
            size = data[middle]
            value_at = middle + 1
            if size >= _LENGTH_6_BIT_LIMIT:
                if size >= _LENGTH_14_BIT_LIMIT:
                    value, after = _decompress_short_string_at(data, middle)
                    if value is None:
                        break
                    strings += (data[begin:middle], value)
                    at = after
                    continue
                size = (size & _LENGTH_6_BIT_LIMIT - 1) << 8 | data[value_at]
                value_at += 1
            after = value_at + size
            if after > len(data):
                break
            strings += (data[begin:middle], data[value_at:after])
            at = after
        self._buffer_offset = at
        return strings

    def read_length(self) -> int:
        """Read a length, or another number that is written like one."""
        first = self.read_byte()
        if first >= _SPECIAL_ENCODING:
            raise self.malformed_error("no length")
        return self._read_length_after(first)

    def read_time_ms(self) -> int:
        """Read a time in milliseconds since 1970."""
        return int.from_bytes(self.read_bytes(8), "little", signed=True)

    def _read_length_after(self, first: int) -> int:
        if first < _LENGTH_6_BIT_LIMIT:
            return first
        if first < _LENGTH_14_BIT_LIMIT:
            return (first & _LENGTH_6_BIT_LIMIT - 1) << 8 | self.read_byte()
        if first == _LENGTH_32:
            return int.from_bytes(self.read_bytes(4))
        if first == _LENGTH_64:
            return int.from_bytes(self.read_bytes(8))
        raise self.malformed_error(f"a length of an unknown kind, {first:#x},")

    def read_string(self) -> bytes:
        """Read a string, which may be written as a number, or compressed."""
        return self._read_string_after(self.read_byte())

    def _read_string_after(self, first: int) -> bytes:
        if first < _SPECIAL_ENCODING:
            return self.read_bytes(
                first if first < _LENGTH_6_BIT_LIMIT else self._read_length_after(first)
            )
        match first & _LENGTH_6_BIT_LIMIT - 1:
            case 0 | 1 | 2 as power:
                return b"%d" % int.from_bytes(self.read_bytes(1 << power), "little", signed=True)
            case 3:
                return run_steps(self._read_compressed_string())
            case _:
                raise self.malformed_error(f"a string of an unknown kind, {first:#x},")

    def read_listpack(self) -> Iterator[list[bytes]]:
        """Read the elements of a listpack, in pieces."""
        string = yield from self.read_string_in_steps()
        yield from decode_listpack(string, is_below_level_4=self.is_below_level_4)

    def read_string_in_steps(self) -> Generator[list[bytes], None, bytes]:
        """Read a string, and yield an empty piece now and then: a long one takes its time."""
        first = self.read_byte()
        if first == _COMPRESSED:
            return (yield from self._read_compressed_string())
        return self._read_string_after(first)

    def read_uncompressed_string(self) -> bytes | None:
        """Read a string; None if it is compressed, and left for `read_string_in_steps`."""
        first = self.read_byte()
        if first == _COMPRESSED:
            self._buffer_offset -= 1
            return None
        return self._read_string_after(first)

    def _read_compressed_string(self) -> Generator[list[bytes], None, bytes]:
        size, whole_size = self.read_length(), self.read_length()
        if whole_size > self.string_bytes_max:
            raise StringTooBig(f"a string of {whole_size} bytes stands before byte {self.offset}")
        string = yield from decompress_in_steps(self.read_bytes(size), whole_size)
        if string is None:
            raise self.malformed_error("a damaged compressed string")
        return string


def _decompress_short_string_at(data: bytes, at: int) -> tuple[bytes | None, int]:
    """The short compressed string that begins there, and where it ends; None if it is another."""
    lengths = data[at + 1 : at + 5]
    if data[at] != _COMPRESSED or len(lengths) < 4:
        return None, at
    size, whole_size = lengths[:2]
    begin = at + 3
    if size < _LENGTH_6_BIT_LIMIT <= whole_size < _LENGTH_14_BIT_LIMIT:
        whole_size = (whole_size & _LENGTH_6_BIT_LIMIT - 1) << 8 | lengths[2]
        begin += 1
    elif size >= _LENGTH_6_BIT_LIMIT or whole_size >= _LENGTH_6_BIT_LIMIT:
        return None, at
    after = begin + size
    return (decompress(data[begin:after], whole_size) if after <= len(data) else None), after


def decompress(data: bytes, size: int) -> bytes | None:
    """Return the string of that size of which LZF has made `data`; None if it is damaged."""
    return run_steps(decompress_in_steps(data, size))


def decompress_in_steps(data: bytes, size: int) -> Generator[list[bytes], None, bytes | None]:
    """Decompress as `decompress` does, with a pause after each `_STEP_BYTES`."""
    if size > len(data) * _EXPANSION_MAX:
        return None
    made = bytearray()
    at, end = 0, len(data)
    pause_at = _STEP_BYTES
    while at < end:
        if at >= pause_at:
            if len(made) > size:
                return None
            pause_at = at + _STEP_BYTES
            yield []
        control = data[at]
        at += 1
        if control < _LITERALS_MAX:
            if at + control >= end:
                return None
            made += data[at : at + control + 1]
            at += control + 1
            continue
        # Something that was there before, and may reach into itself.
        length = control >> 5
        if at + (length == 7) >= end:  # then a byte more follows
            return None
        if length == 7:
            length += data[at]
            at += 1
        length += 2
        begin = len(made) - ((control & 31) << 8 | data[at]) - 1
        at += 1
        if begin < 0:
            return None
        again = made[begin : begin + length]
        if len(again) < length:
            again = (again * (length // len(again) + 1))[:length]
        made += again
    return bytes(made) if len(made) == size else None
