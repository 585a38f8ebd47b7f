r"""Requests: the bytes that a client sends, and back.

Responsible for cutting a stream of bytes into requests, each a non-empty tuple
of arguments: RESP arrays of bulk strings, and inline commands. It accepts and
refuses what Redis does, with Redis's texts, and like Redis passes over empty
lines and empty arrays. What an argument means is not its business, but for this: a
line of HTTP ends the stream, since a web page can make a browser send us one, with
commands of its author's behind it.

Invariants:
1. The requests depend on the bytes alone, not on how the stream was cut.
2. No input raises. The first violation of the protocol sets `error`; the
   requests before it are still delivered, nothing after it is read.
3. Memory is bounded by `RequestLimits`, and the work of one `take` by its
   limit and the bytes fed: no byte is scanned again for each piece that
   arrives.

How it is fast: small plain requests, as clients send them, are cut off many at a time (`fast_path`).
Whatever does not fit (long or odd arguments, CRLF inside one, inline commands, the request that the
buffer cuts in two) takes the resumable path, which reads byte counts as Redis does.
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

_UNAUTHENTICATED_ARGUMENTS_MAX: Final = 10  # Redis's, and the next
_UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16_384
_ARRAY: Final = ord("*")
_HTTP_KEYWORDS: Final = frozenset({b"POST", b"HOST:"})  # the first words, as for Redis
_UNKNOWN: Final = -1
_WINDOWED_ARGUMENTS_MIN: Final = (
    100  # arguments: to split a window takes longer than to read fewer singly
)

_BULK_HEADER_TABLE_SIZE: Final = 256  # to look a line up is faster than to write it
_BULK_HEADERS: Final = [b"$%d\r\n" % size for size in range(_BULK_HEADER_TABLE_SIZE)]
_ENCODED_PER_STEP: Final = 5 * ELEMENTS_AT_ONCE  # they take less time than others


@attrs.frozen(kw_only=True)
class RequestLimits:
    """How much one connection may make us hold; the defaults are Redis's.

    The lower bounds are what the parser's fast path takes without asking.
    """

    arguments_max: int = attrs.field(
        default=2**31 - 1, validator=attrs.validators.ge(ARGUMENTS_MAX)
    )
    # proto-max-bulk-len
    bulk_bytes_max: int = attrs.field(
        default=512 * 1024 * 1024, validator=attrs.validators.ge(BULK_BYTES_MAX)
    )
    # an inline command, or a line that announces a length
    inline_bytes_max: int = LINE_BYTES_MAX
    # client-query-buffer-limit: all arguments of one request
    request_bytes_max: int = attrs.field(
        default=1024 * 1024 * 1024, validator=attrs.validators.ge(WINDOW_BYTES)
    )


DEFAULT_LIMITS: Final = RequestLimits()


class RequestParser(StreamParser):
    """Cuts what one client sends into requests.

    Feed it bytes, then take requests until fewer come than were asked for, then
    look at `error`: with it the client has left the protocol, and after the
    answers to the requests already taken there is only to say so and to close.
    """

    def __init__(self, limits: RequestLimits = DEFAULT_LIMITS) -> None:
        super().__init__(limits.inline_bytes_max)
        self.is_unauthenticated = False  # who has yet to say a password: only that is to be held
        self._limits = limits
        # The bytes of all requests of the last `take`, if `encode_requests` would write the same.
        self.last_raw_requests = b""
        # The request that the buffer has cut in two: what is known of it.
        self._arguments: list[bytes] = []
        self._argument_bytes = 0
        self._remaining_arguments = 0  # arguments; 0 is "between two requests"
        self._bulk_bytes = _UNKNOWN

    @property
    def buffered_bytes(self) -> int:
        """Bytes held that no request has carried away yet."""
        if self._large_bulk is not None:
            return self._unread_bytes + self._argument_bytes
        # `_unread_bytes` without the call: this is asked for every piece that comes.
        return len(self._buffer) - self._offset + self._fed_bytes + self._argument_bytes

    def take(self, limit: int) -> list[Request]:
        """Return the next requests that are complete, in order, at most `limit`."""
        requests: list[Request] = []
        self.last_raw_requests = b""
        if (self._fed or self._needed_bytes) and not self._join_fed_chunks():
            return requests
        if self._remaining_arguments and not self._parse_slow_path(requests):
            return requests
        # A stranger may say less than the fast path takes.
        buffer, began_at, are_plain = self._buffer, self._offset, not self.is_unauthenticated
        while len(requests) < limit and self._offset < len(buffer):
            if are_plain:
                at, self._offset = (
                    self._offset,
                    take_plain(buffer, self._offset, limit - len(requests), requests),
                )
                if self._offset > at:
                    continue
                # Not again in this call: to look at a window for each odd request
                # would cost the square of the buffer.
                are_plain = False
            if not self._parse_slow_path(requests):
                break
        if are_plain and began_at == 0 and self._offset == len(buffer):
            self.last_raw_requests = buffer
        return requests

    def _parse_slow_path(self, requests: list[Request]) -> bool:
        """Go on with one request of any shape; False if it needs bytes that are not here."""
        if not self._remaining_arguments:
            if self._buffer[self._offset] != _ARRAY:
                return self._parse_inline(requests)
            if not self._parse_array_header():
                return False
        may_be_plain = self._remaining_arguments > _WINDOWED_ARGUMENTS_MIN
        while self._remaining_arguments:
            if may_be_plain and self._bulk_bytes == _UNKNOWN:
                may_be_plain = self._parse_small_bulks()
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
        end = self._buffer.find(b"\n", self._offset)
        if self._is_line_too_big(end):
            return self._fail("too big inline request")
        if end < 0:
            return False
        arguments = split_inline(self._buffer[self._offset : end].removesuffix(b"\r"))
        if arguments is None:
            return self._fail("unbalanced quotes in request")
        if arguments and arguments[0].upper() in _HTTP_KEYWORDS:
            return self._fail("that is HTTP")
        self._offset = end + 1
        if arguments:
            requests.append(arguments)
        return True

    def _parse_array_header(self) -> bool:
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
        """Take in the small arguments of the next window; False if there may be none in the next."""
        window = self._buffer[self._offset : self._offset + WINDOW_BYTES]
        pieces = window.split(b"\r\n")
        count = min(self._remaining_arguments, (len(pieces) - 1) // 2)
        arguments = pieces[1 : 2 * count : 2]
        lengths = list(map(len, arguments))
        taken_bytes = sum(lengths)
        if (
            not count
            or list(map(BULK_LENGTH_BY_HEADER.get, pieces[: 2 * count : 2])) != lengths
            or self._argument_bytes + taken_bytes > self._limits.request_bytes_max
        ):
            return False
        self._arguments += arguments
        self._argument_bytes += taken_bytes
        self._remaining_arguments -= count
        self._offset += sum(map(len, pieces[: 2 * count])) + 4 * count  # each has two CRLFs
        return True

    def _parse_bulk(self) -> bool:
        argument = self._read_bytes(self._bulk_bytes)
        if argument is None:
            return False
        self._arguments.append(argument)
        self._argument_bytes += self._bulk_bytes
        self._bulk_bytes = _UNKNOWN
        self._remaining_arguments -= 1
        return True

    def _fail(self, reason: str) -> bool:
        self._arguments.clear()
        self._argument_bytes = 0
        return super()._fail(reason)


def encode_request(arguments: Sequence[bytes]) -> bytes:
    """Write a request as the array of bulk strings that every parser of RESP reads."""
    if len(arguments) == 3:  # noqa: PLR2004 - SET: one format call is twice as fast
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
    """Encode a request with very many arguments in steps."""
    parts = [b"*%d\r\n" % len(arguments)]
    for at in range(0, len(arguments), _ENCODED_PER_STEP):
        parts += _encode_bulks_as_parts(arguments[at : at + _ENCODED_PER_STEP])
        yield
    return Rope(parts)


def _encode_bulks(arguments: Sequence[bytes]) -> bytes:
    parts: list[bytes] = []
    for argument in arguments:
        size = len(argument)
        parts.append(_BULK_HEADERS[size] if size < _BULK_HEADER_TABLE_SIZE else b"$%d\r\n" % size)
        parts.append(argument)
        parts.append(b"\r\n")
    return b"".join(parts)


def _encode_bulks_as_parts(arguments: Sequence[bytes]) -> list[bytes]:
    """Encode arguments as parts; a long argument is a part of its own, and is not copied."""
    if max(map(len, arguments)) <= LONG_BYTES:
        return [_encode_bulks(arguments)]
    parts: list[bytes] = []
    for argument in arguments:
        parts += (b"$%d\r\n" % len(argument), argument, b"\r\n")
    return join_short(parts)


def encode_requests(requests: Iterable[Sequence[bytes]]) -> bytes:
    """Write a pipeline of requests."""
    return b"".join([encode_request(arguments) for arguments in requests])


def _has_long_argument(requests: Sequence[Sequence[bytes]]) -> bool:
    for arguments in requests:
        for argument in arguments:
            if len(argument) > LONG_BYTES:
                return True
    return False


def encode_long_requests(requests: Sequence[Sequence[bytes]]) -> Body:
    """Write a pipeline of requests without copying long arguments."""
    if not _has_long_argument(requests):
        return encode_requests(requests)
    parts: list[bytes] = []
    for arguments in requests:
        parts += (b"*%d\r\n" % len(arguments), *_encode_bulks_as_parts(arguments))
    return Rope(parts)
