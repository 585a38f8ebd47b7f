"""The incremental request parser, and the request encoders.

The parser turns a byte stream into requests, each a non-empty tuple of arguments. It reads RESP
arrays of bulk strings and inline commands. It accepts and rejects the same input as Redis, with the
same error messages, and also skips empty lines and empty arrays. It does not interpret arguments,
with two exceptions. A line of HTTP ends the stream, because a web page can make a browser send an
HTTP request whose body contains commands. So does a TLS handshake, which is no request at all.

Invariants:
    1. The requests depend only on the bytes, not on how the stream was split into chunks.
    2. No input raises an exception. The first protocol error sets `error`. Earlier requests are
       still returned, and nothing after the error is read.
    3. `RequestLimits` bounds the memory use. The work of one `take` is bounded by its limit and the
       bytes that were fed: bytes are not scanned again each time that a new chunk arrives.

Small, well-formed requests are parsed many at a time by `leto.resp.fast_path`. Everything else
(long or malformed arguments, inline commands and incomplete requests) takes the resumable slow
path, which follows the length headers as Redis does.
"""

from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

import attrs

from leto.resp.fast_path import take_plain
from leto.resp.inline import split_inline
from leto.resp.integers import parse_integer
from leto.resp.length_headers import (
    ARGUMENT_COUNT_BY_HEADER,
    ARGUMENTS_MAX,
    BULK_BYTES_MAX,
    BULK_LENGTH_BY_HEADER,
    WINDOW_BYTES,
)
from leto.resp.stream import LINE_BYTES_MAX, StreamParser
from leto.ropes import LONG_BYTES, Body, Rope, join_short
from leto.steps import ELEMENTS_AT_ONCE, Steps

Request: TypeAlias = tuple[bytes, ...]
"""A command's name and its arguments; never empty."""

UNEXPECTED_TLS: Final = "received a TLS handshake, but this node has no certificate"

_UNAUTHENTICATED_ARGUMENTS_MAX: Final = 10  # this limit and the next are the same as in Redis
_UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16_384
_ARRAY: Final = ord("*")
_TLS_HANDSHAKE: Final = b"\x16\x03\x01"
# The first arguments that Redis also treats as HTTP.
_HTTP_KEYWORDS: Final = frozenset({b"POST", b"HOST:"})
_UNKNOWN: Final = -1
# With fewer arguments, parsing them one by one is faster than splitting a window.
_WINDOWED_ARGUMENTS_MIN: Final = 100

_BULK_HEADER_TABLE_SIZE: Final = 256  # looking up a header is faster than formatting it
_BULK_HEADERS: Final = [b"$%d\r\n" % size for size in range(_BULK_HEADER_TABLE_SIZE)]
# The arguments to encode between two yields; encoding is cheaper than most other work.
_ENCODED_PER_STEP: Final = 5 * ELEMENTS_AT_ONCE


@attrs.frozen(kw_only=True)
class RequestLimits:
    """Limits on the size of one connection's requests. The defaults are the same as in Redis.

    The limits cannot be set below the sizes that the fast path accepts, because it does not check
    them.
    """

    arguments_max: int = attrs.field(
        default=2**31 - 1, validator=attrs.validators.ge(ARGUMENTS_MAX)
    )
    # Redis's proto-max-bulk-len.
    bulk_bytes_max: int = attrs.field(
        default=512 * 1024 * 1024, validator=attrs.validators.ge(BULK_BYTES_MAX)
    )
    # The length of an inline command, or of a length header.
    inline_bytes_max: int = LINE_BYTES_MAX
    # Redis's client-query-buffer-limit: the total size of one request's arguments.
    request_bytes_max: int = attrs.field(
        default=1024 * 1024 * 1024, validator=attrs.validators.ge(WINDOW_BYTES)
    )


DEFAULT_LIMITS: Final = RequestLimits()


class RequestParser(StreamParser):
    """An incremental parser for the requests from one client.

    Call `feed` with the received bytes. Then call `take` until it returns fewer requests than its
    limit, and check `error`. If it is set, the client has violated the protocol: reply to the
    requests that were already returned, send the error, and close the connection.
    """

    def __init__(self, limits: RequestLimits = DEFAULT_LIMITS) -> None:
        super().__init__(limits.inline_bytes_max)
        self.is_unauthenticated = False  # if set, only requests about the size of AUTH are accepted
        self._limits = limits
        # The raw bytes of all requests from the last `take`, if they are known to equal the output
        # of `encode_requests`. Otherwise empty.
        self.last_raw_requests = b""
        # The state of the request that is only partly parsed.
        self._arguments: list[bytes] = []
        self._argument_bytes = 0
        self._remaining_arguments = 0  # 0 between two requests
        self._bulk_bytes = _UNKNOWN

    @property
    def buffered_bytes(self) -> int:
        """The number of received bytes that have not been returned in a request yet."""
        if self._large_bulk is not None:
            return self._unread_bytes + self._argument_bytes
        # `_unread_bytes` is inlined here, because this runs for every chunk that arrives.
        return len(self._buffer) - self._offset + self._unjoined_bytes + self._argument_bytes

    def take(self, limit: int) -> list[Request]:
        """Parse and return up to `limit` complete requests, in order.

        A partly parsed request is finished first. Then `take_plain`, the fast path, parses small
        well-formed requests in bulk, and the slow path handles all others. If the fast path
        consumed the whole buffer, `last_raw_requests` keeps those bytes, so that the caller need
        not encode the requests again.
        """
        requests: list[Request] = []
        self.last_raw_requests = b""
        if (self._unjoined_chunks or self._needed_bytes) and not self._join_fed_chunks():
            return requests
        if self._remaining_arguments and not self._parse_slow_path(requests):
            return requests
        # The fast path does not enforce the lower limits for unauthenticated clients.
        buffer, start_offset, use_fast_path = (
            self._buffer,
            self._offset,
            not self.is_unauthenticated,
        )
        while len(requests) < limit and self._offset < len(buffer):
            if use_fast_path:
                previous_offset, self._offset = (
                    self._offset,
                    take_plain(buffer, self._offset, limit - len(requests), requests),
                )
                if self._offset > previous_offset:
                    continue
                # Stay on the slow path for the rest of this call. Splitting a window again for each
                # unusual request would take quadratic time.
                use_fast_path = False
            if not self._parse_slow_path(requests):
                break
        if use_fast_path and start_offset == 0 and self._offset == len(buffer):
            self.last_raw_requests = buffer
        return requests

    def release_parsed_bytes(self) -> None:
        """Free the parsed part of the buffer, which otherwise stays until more bytes arrive."""
        self.last_raw_requests = b""
        if self._offset * 2 >= len(self._buffer):  # so that copying the rest stays linear overall
            self._buffer, self._offset = self._buffer[self._offset :], 0

    def _parse_slow_path(self, requests: list[Request]) -> bool:
        """Start or resume parsing one request of any kind, and append it once it is complete.

        Return False on a protocol error, or if more bytes are needed. `_bulk_bytes` is the current
        argument's length, or `_UNKNOWN` before its header. In a request with many arguments,
        `try_window` stays set while `_parse_small_bulks` succeeds in parsing them in batches.
        """
        if not self._remaining_arguments:
            if self._buffer[self._offset] != _ARRAY:
                return self._parse_inline(requests)
            if not self._parse_array_header():
                return False
        try_window = self._remaining_arguments > _WINDOWED_ARGUMENTS_MIN
        while self._remaining_arguments:
            if try_window and self._bulk_bytes == _UNKNOWN:
                try_window = self._parse_small_bulks()
                continue
            if self._bulk_bytes == _UNKNOWN and not self._parse_bulk_header():
                return False
            if not self._parse_bulk():
                return False
        if self._arguments:
            requests.append(tuple(self._arguments))
            self._arguments.clear()
            self._argument_bytes = 0
        return True

    def _parse_inline(self, requests: list[Request]) -> bool:
        """Parse and append an inline command. Return False if it is invalid or incomplete."""
        if self._buffer.startswith(_TLS_HANDSHAKE, self._offset):
            return self._fail(UNEXPECTED_TLS)
        end = self._buffer.find(b"\n", self._offset)
        if self._is_line_too_big(end):
            return self._fail("too big inline request")
        if end < 0:
            return False
        arguments = split_inline(self._buffer[self._offset : end].removesuffix(b"\r"))
        if arguments is None:
            return self._fail("unbalanced quotes in request")
        if arguments and arguments[0].upper() in _HTTP_KEYWORDS:
            return self._fail("received an HTTP request")
        self._offset = end + 1
        if arguments:
            requests.append(arguments)
        return True

    def _parse_array_header(self) -> bool:
        """Parse the `*count` line of a request. Return False if it is invalid or incomplete."""
        line = self._read_line("too big mbulk count string")
        if line is None:
            return False
        count = ARGUMENT_COUNT_BY_HEADER.get(line)
        if count is None:
            count = parse_integer(line[1:])
        if count is None or count > self._limits.arguments_max:
            return self._fail("invalid multibulk length")
        if self.is_unauthenticated and count > _UNAUTHENTICATED_ARGUMENTS_MAX:
            return self._fail("unauthenticated multibulk length")
        self._remaining_arguments = max(count, 0)
        return True

    def _parse_bulk_header(self) -> bool:
        """Parse the `$length` line of an argument. Return False if it is invalid or incomplete."""
        line = self._read_line("too big bulk count string")
        if line is None:
            return False
        length = BULK_LENGTH_BY_HEADER.get(line)
        if length is None and not line.startswith(b"$"):
            got = line[:1].decode("utf-8", "surrogateescape") or "\r"
            return self._fail(f"expected '$', got '{got}'")
        if length is None:
            length = parse_integer(line[1:])
        if length is None or not 0 <= length <= self._limits.bulk_bytes_max:
            return self._fail("invalid bulk length")
        if self.is_unauthenticated and length > _UNAUTHENTICATED_BULK_BYTES_MAX:
            return self._fail("unauthenticated bulk length")
        if self._argument_bytes + length > self._limits.request_bytes_max:
            return self._fail("too big request")
        self._bulk_bytes = length
        return True

    def _parse_small_bulks(self) -> bool:
        """Parse many small arguments at once, by splitting the next window at each CRLF.

        Return False, and consume nothing, if the window has no complete argument, has one that
        needs the slow path, or would exceed the size limit.
        """
        window = self._buffer[self._offset : self._offset + WINDOW_BYTES]
        lines = window.split(b"\r\n")
        count = min(self._remaining_arguments, (len(lines) - 1) // 2)
        arguments = lines[1 : 2 * count : 2]
        lengths = list(map(len, arguments))
        argument_bytes = sum(lengths)
        if (
            not count
            or list(map(BULK_LENGTH_BY_HEADER.get, lines[: 2 * count : 2])) != lengths
            or self._argument_bytes + argument_bytes > self._limits.request_bytes_max
        ):
            return False
        self._arguments += arguments
        self._argument_bytes += argument_bytes
        self._remaining_arguments -= count
        # Two CRLFs for each argument.
        self._offset += sum(map(len, lines[: 2 * count])) + 4 * count
        return True

    def _parse_bulk(self) -> bool:
        """Parse the data of the current argument. Return False if more bytes are needed."""
        argument = self._read_bytes(self._bulk_bytes)
        if argument is None:
            return False
        self._arguments.append(argument)
        self._argument_bytes += self._bulk_bytes
        self._bulk_bytes = _UNKNOWN
        self._remaining_arguments -= 1
        return True

    def _fail(self, reason: str) -> bool:
        """Drop the partly parsed request, record a protocol error, and return False."""
        self._arguments.clear()
        self._argument_bytes = 0
        return super()._fail(reason)


def encode_request(arguments: Sequence[bytes]) -> bytes:
    """Encode a request as a RESP array of bulk strings."""
    if len(arguments) == 3:  # noqa: PLR2004 - for SET, a single format call is twice as fast
        name, key, value = arguments
        return b"*3\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (
            len(name),
            name,
            len(key),
            key,
            len(value),
            value,
        )
    return b"*%d\r\n%b" % (len(arguments), _encode_bulks(arguments))


def encode_request_in_steps(arguments: Sequence[bytes]) -> Steps[Rope]:
    """Encode a request with very many arguments as a list of parts, yielding periodically."""
    parts = [b"*%d\r\n" % len(arguments)]
    for start in range(0, len(arguments), _ENCODED_PER_STEP):
        parts += _encode_bulks_as_parts(arguments[start : start + _ENCODED_PER_STEP])
        yield
    return Rope(parts)


def _encode_bulks(arguments: Sequence[bytes]) -> bytes:
    """Encode each argument as a bulk string, and concatenate the results."""
    parts: list[bytes] = []
    for argument in arguments:
        size = len(argument)
        parts.append(_BULK_HEADERS[size] if size < _BULK_HEADER_TABLE_SIZE else b"$%d\r\n" % size)
        parts.append(argument)
        parts.append(b"\r\n")
    return b"".join(parts)


def _encode_bulks_as_parts(arguments: Sequence[bytes]) -> list[bytes]:
    """Encode arguments as bulk strings, in parts. A long argument is its own part, not a copy."""
    if max(map(len, arguments)) <= LONG_BYTES:
        return [_encode_bulks(arguments)]
    parts: list[bytes] = []
    for argument in arguments:
        parts += (b"$%d\r\n" % len(argument), argument, b"\r\n")
    return join_short(parts)


def encode_requests(requests: Iterable[Sequence[bytes]]) -> bytes:
    """Encode a pipeline of requests."""
    return b"".join([encode_request(arguments) for arguments in requests])


def _has_long_argument(requests: Sequence[Sequence[bytes]]) -> bool:
    for arguments in requests:
        for argument in arguments:
            if len(argument) > LONG_BYTES:
                return True
    return False


def encode_long_requests(requests: Sequence[Sequence[bytes]]) -> Body:
    """Encode a pipeline of requests. If an argument is long, return a rope to avoid copying it."""
    if not _has_long_argument(requests):
        return encode_requests(requests)
    parts: list[bytes] = []
    for arguments in requests:
        parts += (b"*%d\r\n" % len(arguments), *_encode_bulks_as_parts(arguments))
    return Rope(parts)
