"""A sequential reader for the primitives of the RDB format: lengths, strings and LZF data.

A generator here yields an empty list wherever its caller may pause to serve other clients.

The input arrives in chunks that may be split at any byte. Consumed bytes are discarded, so a file
may be larger than memory. The reader tracks its offset for error messages, and a running checksum.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Final, TypeAlias

from leto.kv.rdb.checksum import crc64
from leto.kv.rdb.packed import decode_listpack
from leto.steps import run_steps

_LENGTH_6_BIT_LIMIT: Final = 64  # a first byte below this is a 6-bit length
_LENGTH_14_BIT_LIMIT: Final = 128  # a first byte from 64 up to this starts a 14-bit length
_LENGTH_32: Final = 0x80
_LENGTH_64: Final = 0x81
_COMPRESSED: Final = 0xC3
_SPECIAL_ENCODING: Final = 0xC0  # a first byte from here on selects a string encoding
_EXPIRE_TIME_MS: Final = 252  # this opcode and a time precede the record of a key that expires
_EXPIRY_BYTES: Final = 9
_SHORT_HEADER_BYTES_MAX: Final = 5  # the marker of a compressed string, and two lengths

_EXPANSION_MAX: Final = 264  # the most bytes to which three LZF bytes can expand
_LITERALS_MAX: Final = 32
_EXTENDED_LENGTH: Final = 9  # a back reference of this length has a further byte that adds to it
_STEP_BYTES: Final = 16 * 1024  # compressed bytes per step: about 2 ms

STRING_BYTES_MAX: Final = 512 * 1024 * 1024
"""The size limit for a decompressed string, equal to Redis's proto-max-bulk-len.

A limit is needed because three compressed bytes can expand to 264.
"""

ExpiringString: TypeAlias = tuple[bytes, bytes, int]
"""A key, its value, and the Unix time in milliseconds at which it expires."""


class MalformedRdb(ValueError):
    """The input is not valid RDB data. The message gives the problem and its byte offset."""


class StringTooBig(MalformedRdb):
    """A compressed string would exceed the size limit when decompressed."""


class RdbInput:
    """A cursor over RDB data that arrives in chunks.

    Args:
        chunks: The data, split at arbitrary positions.
        is_checksum_verified: Whether the checksum is already known to be correct, so that it need
            not be computed.
        is_below_level_4: Whether to reject input that nodes below command level 4 would reject.
    """

    def __init__(
        self,
        chunks: Iterable[bytes],
        *,
        is_checksum_verified: bool = False,
        is_below_level_4: bool = False,
    ) -> None:
        """Start at the first byte of `chunks`.

        `is_checksum_verified` turns off the running checksum. `is_below_level_4` makes the reader
        as strict as older Leto nodes (below version 4 of the cluster's command set), so that all
        nodes reject the same input during an upgrade.
        """
        self.is_checksum_verified = is_checksum_verified
        self.is_below_level_4 = is_below_level_4
        # Limit for decompressed strings; the caller may change it.
        self.string_bytes_max = STRING_BYTES_MAX
        # Whether to drop the XADD IDMP state of streams; the caller may change it.
        self.skips_producers = False
        self.is_valkey = False  # Valkey's format numbers some types differently; set by `read_dump`
        self.aux_fields: dict[
            bytes, bytes
        ] = {}  # metadata such as the server version; filled by `read_dump`
        self._chunks = iter(chunks)
        self._buffer = b""
        self._buffer_offset = 0
        self._discarded_bytes = 0
        self._checksum = 0  # CRC-64 of the discarded bytes

    @property
    def offset(self) -> int:
        """The number of bytes read so far."""
        return self._discarded_bytes + self._buffer_offset

    def checksum(self) -> int:
        """Return the CRC-64 of all bytes read so far."""
        return crc64(self._buffer[: self._buffer_offset], self._checksum)

    def malformed_error(self, problem: str) -> MalformedRdb:
        """Create an error that reports `problem` at the current offset."""
        return MalformedRdb(f"{problem}, before byte {self.offset}")

    def read_bytes(self, count: int) -> bytes:
        """Read exactly `count` bytes, or raise `MalformedRdb` if the input ends first."""
        end = self._buffer_offset + count
        if end > len(self._buffer):
            self._refill(count)
            end = count
        data = self._buffer[self._buffer_offset : end]
        self._buffer_offset = end
        return data

    def read_buffered(self) -> bytes:
        """Read all bytes that are buffered but not yet consumed, without fetching another chunk."""
        return self.read_bytes(len(self._buffer) - self._buffer_offset)

    def _refill(self, count: int) -> None:
        """Discard the consumed bytes, and fetch chunks until `count` bytes are buffered."""
        parts = [self._buffer[self._buffer_offset :]]
        buffered_bytes = len(parts[0])
        while buffered_bytes < count:
            chunk = next(self._chunks, None)
            if chunk is None:
                end = self.offset + buffered_bytes
                raise MalformedRdb(f"the dump ends too early, at byte {end}")
            parts.append(chunk)
            buffered_bytes += len(chunk)
        if not self.is_checksum_verified:
            self._checksum = crc64(self._buffer[: self._buffer_offset], self._checksum)
        self._discarded_bytes += self._buffer_offset
        self._buffer, self._buffer_offset = b"".join(parts), 0

    def read_byte(self) -> int:
        """Read one byte as an integer."""
        if self._buffer_offset == len(self._buffer):
            self._refill(1)
        byte = self._buffer[self._buffer_offset]
        self._buffer_offset += 1
        return byte

    def read_string_keys(self) -> tuple[list[bytes], list[ExpiringString]]:
        """Read consecutive string keys from the buffer.

        This is a fast path: most files consist mainly of such records, and `read_byte` with
        `read_string` takes three times as long. Each record is an optional expiry time, a zero type
        byte, a key and a value. Reading stops before the first record that has another type, is
        long, has an unusual encoding, or is not completely buffered.

        Returns:
            Alternating keys and values of those that do not expire, and the others.
        """
        data, offset = self._buffer, self._buffer_offset
        lasting: list[bytes] = []
        expiring: list[ExpiringString] = []
        safe_end = len(data) - _EXPIRY_BYTES
        while offset < safe_end:
            expires_at_ms = 0
            if data[offset] == _EXPIRE_TIME_MS:
                time = data[offset + 1 : offset + _EXPIRY_BYTES]
                expires_at_ms = int.from_bytes(time, "little", signed=True)
            # A time that is not positive leaves its opcode in the place of the type.
            type_offset = offset + _EXPIRY_BYTES if expires_at_ms > 0 else offset
            if data[type_offset]:
                break
            key, end = _short_string_at(data, type_offset + 1)
            value, end = _short_string_at(data, end)
            if key is None or value is None:
                break
            if expires_at_ms:
                expiring.append((key, value, expires_at_ms))
            else:
                lasting += (key, value)
            offset = end
        self._buffer_offset = offset
        return lasting, expiring

    def read_length(self) -> int:
        """Read an unsigned integer in RDB's variable-size length encoding."""
        first_byte = self.read_byte()
        if first_byte >= _SPECIAL_ENCODING:
            raise self.malformed_error("a missing length")
        return self._read_length_after(first_byte)

    def read_time_ms(self) -> int:
        """Read a Unix time in milliseconds."""
        return int.from_bytes(self.read_bytes(8), "little", signed=True)

    def _read_length_after(self, first_byte: int) -> int:
        """Read the rest of a length whose first byte has already been read."""
        if first_byte < _LENGTH_6_BIT_LIMIT:
            return first_byte
        if first_byte < _LENGTH_14_BIT_LIMIT:
            return (first_byte & _LENGTH_6_BIT_LIMIT - 1) << 8 | self.read_byte()
        if first_byte == _LENGTH_32:
            return int.from_bytes(self.read_bytes(4))
        if first_byte == _LENGTH_64:
            return int.from_bytes(self.read_bytes(8))
        raise self.malformed_error(f"an unknown length encoding ({first_byte:#x})")

    def read_string(self) -> bytes:
        """Read a string in any encoding: raw, integer or LZF-compressed."""
        return self._read_string_after(self.read_byte())

    def _read_string_after(self, first_byte: int) -> bytes:
        """Read the rest of a string whose first byte has already been read.

        A first byte below `_SPECIAL_ENCODING` starts the length of a raw string. Otherwise its low
        six bits give the encoding: 0, 1 and 2 mean an integer of 1, 2 and 4 bytes, and 3 means LZF.
        """
        if first_byte < _SPECIAL_ENCODING:
            return self.read_bytes(
                first_byte
                if first_byte < _LENGTH_6_BIT_LIMIT
                else self._read_length_after(first_byte)
            )
        match first_byte & _LENGTH_6_BIT_LIMIT - 1:
            case 0 | 1 | 2 as log2_width:
                return b"%d" % int.from_bytes(
                    self.read_bytes(1 << log2_width), "little", signed=True
                )
            case 3:
                return run_steps(self._read_compressed_string())
            case _:
                raise self.malformed_error(f"an unknown string encoding ({first_byte:#x})")

    def read_listpack(self) -> Iterator[list[bytes]]:
        """Read a string that contains a listpack, and yield its elements in chunks."""
        string = yield from self.read_string_in_steps()
        yield from decode_listpack(string, is_below_level_4=self.is_below_level_4)

    def read_string_in_steps(self) -> Generator[list[bytes], None, bytes]:
        """Read and return a string, yielding empty chunks as pauses during a long decompression."""
        first_byte = self.read_byte()
        if first_byte == _COMPRESSED:
            return (yield from self._read_compressed_string())
        return self._read_string_after(first_byte)

    def read_uncompressed_string(self) -> bytes | None:
        """Read a string unless it is compressed.

        For a compressed string, consume nothing and return None; the caller then uses
        `read_string_in_steps`.
        """
        first_byte = self.read_byte()
        if first_byte == _COMPRESSED:
            self._buffer_offset -= 1
            return None
        return self._read_string_after(first_byte)

    def _read_compressed_string(self) -> Generator[list[bytes], None, bytes]:
        """Read and decompress an LZF string, yielding empty chunks as pauses."""
        compressed_size, uncompressed_size = self.read_length(), self.read_length()
        if uncompressed_size > self.string_bytes_max:
            raise StringTooBig(
                f"a string of {uncompressed_size} bytes is too large, before byte {self.offset}"
            )
        string = yield from decompress_in_steps(self.read_bytes(compressed_size), uncompressed_size)
        if string is None:
            raise self.malformed_error("a damaged compressed string")
        return string


def _short_string_at(data: bytes, offset: int) -> tuple[bytes | None, int]:
    """Return the raw or compressed string at `offset`, and the offset of its end.

    The string is None if it is an integer, has 16 KiB or more, is incomplete, or is corrupt.
    """
    if offset + _SHORT_HEADER_BYTES_MAX > len(data):
        return None, offset
    stored_size, start, size = data[offset], offset + 1, -1
    if stored_size == _COMPRESSED:
        stored_size, start = _short_length_at(data, start)
        size, start = _short_length_at(data, start)
        if size < 0:
            return None, offset
    elif stored_size >= _LENGTH_6_BIT_LIMIT:
        stored_size, start = _short_length_at(data, offset)
    end = start + stored_size
    if stored_size < 0 or end > len(data):
        return None, offset
    return (data[start:end] if size < 0 else decompress(data[start:end], size)), end


def _short_length_at(data: bytes, offset: int) -> tuple[int, int]:
    """Return the length of one or two bytes at `offset`, or else -1, and the offset of its end."""
    first_byte = data[offset]
    if first_byte < _LENGTH_6_BIT_LIMIT:
        return first_byte, offset + 1
    if first_byte < _LENGTH_14_BIT_LIMIT:
        return (first_byte & _LENGTH_6_BIT_LIMIT - 1) << 8 | data[offset + 1], offset + 2
    return -1, offset


def decompress(data: bytes, size: int) -> bytes | None:
    """Decompress short LZF data to `size` bytes, or return None if it is corrupt."""
    output = bytearray()
    is_intact = _decompress_items(data, 0, len(data), output) >= 0
    return bytes(output) if is_intact and len(output) == size else None


def decompress_in_steps(data: bytes, size: int) -> Generator[list[bytes], None, bytes | None]:
    """Decompress LZF data to `size` bytes, or return None if it is corrupt.

    An empty list is yielded as a pause after each `_STEP_BYTES` of input.
    """
    if size > len(data) * _EXPANSION_MAX:
        return None
    output, offset = bytearray(), 0
    while offset < len(data):
        if offset:
            yield []
        offset = _decompress_items(data, offset, min(offset + _STEP_BYTES, len(data)), output)
        if offset < 0 or len(output) > size:
            return None
    return bytes(output) if len(output) == size else None


def _decompress_items(data: bytes, offset: int, stop: int, output: bytearray) -> int:
    """Append the LZF items that start before `stop`; return the next offset, or -1 if corrupt.

    Each item starts with a control byte. Below 32, it announces `control + 1` literal bytes.
    Otherwise it starts a back reference, with the length in its top 3 bits and the distance's high
    bits in the rest.
    """
    end, output_size = len(data), len(output)
    while offset < stop:
        control = data[offset]
        offset += 1
        if control < _LITERALS_MAX:
            length = control + 1
            if offset + length > end:
                return -1
            output += data[offset : offset + length]
            offset += length
            output_size += length
            continue
        # A back reference: copy earlier output. The source may overlap the bytes being written.
        length = (control >> 5) + 2
        if length == _EXTENDED_LENGTH and offset < end:
            length += data[offset]
            offset += 1
        if offset >= end:
            return -1
        distance = ((control & 31) << 8 | data[offset]) + 1
        offset += 1
        start = output_size - distance
        if start < 0:
            return -1
        if length <= distance:
            output += output[start : start + length]
        else:
            output += (output[start:] * (length // distance + 1))[:length]
        output_size += length
    return offset
