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

How it is fast: small plain requests, as clients send them, are cut off many at a time (`plain_requests`).
Whatever does not fit (long or odd arguments, CRLF inside one, inline commands, the request that the
buffer cuts in two) takes the resumable path, which reads byte counts as Redis does.
"""

from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

import attrs

from leto.resp.announced import (
    ARGUMENT_COUNT,
    ARGUMENTS_MAX,
    BULK_BYTES,
    BULK_BYTES_MAX,
    WINDOW_BYTES,
)
from leto.resp.inline import split_inline
from leto.resp.integers import parse_integer
from leto.resp.plain_requests import take_plain
from leto.resp.stream import LINE_BYTES_MAX, StreamParser
from leto.ropes import LONG_BYTES, Body, Rope, join_short
from leto.steps import ELEMENTS_AT_ONCE, Steps

Request: TypeAlias = tuple[bytes, ...]
"""A command's name and its arguments; never empty."""

_STRANGER_ARGUMENTS_MAX: Final = 10  # Redis's, and the next
_STRANGER_BULK_BYTES_MAX: Final = 16_384
_ARRAY: Final = ord("*")
_HTTP: Final = frozenset({b"POST", b"HOST:"})  # the first words, as for Redis
_UNKNOWN: Final = -1
_WINDOWED_MIN: Final = 100  # arguments: to split a window takes longer than to read fewer singly

_LOOKED_UP_BYTES: Final = 256  # to look a line up is faster than to write it
_BULK_LINES: Final = [b"$%d\r\n" % size for size in range(_LOOKED_UP_BYTES)]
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
        self.is_of_stranger = False  # who has yet to say a password: only that is to be held
        self._limits = limits
        # The bytes of all requests of the last `take`, if `encode_requests` would write the same.
        self.taken = b""
        # The request that the buffer has cut in two: what is known of it.
        self._arguments: list[bytes] = []
        self._argument_bytes = 0
        self._missing = 0  # arguments; 0 is "between two requests"
        self._bulk_bytes = _UNKNOWN

    @property
    def buffered_bytes(self) -> int:
        """Bytes held that no request has carried away yet."""
        if self._long is not None:
            return self._unread_bytes + self._argument_bytes
        # `_unread_bytes` without the call: this is asked for every piece that comes.
        return len(self._buffer) - self._at + self._fed_bytes + self._argument_bytes

    def take(self, limit: int) -> list[Request]:
        """Return the next requests that are complete, in order, at most `limit`."""
        requests: list[Request] = []
        self.taken = b""
        if (self._fed or self._wanted_bytes) and not self._join_fed():
            return requests
        if self._missing and not self._take_any(requests):
            return requests
        # A stranger may say less than the fast path takes.
        buffer, began_at, are_plain = self._buffer, self._at, not self.is_of_stranger
        while len(requests) < limit and self._at < len(buffer):
            if are_plain:
                at, self._at = (
                    self._at,
                    take_plain(buffer, self._at, limit - len(requests), requests),
                )
                if self._at > at:
                    continue
                # Not again in this call: to look at a window for each odd request
                # would cost the square of the buffer.
                are_plain = False
            if not self._take_any(requests):
                break
        if are_plain and began_at == 0 and self._at == len(buffer):
            self.taken = buffer
        return requests

    def _take_any(self, requests: list[Request]) -> bool:
        """Go on with one request of any shape; False if it needs bytes that are not here."""
        if not self._missing:
            if self._buffer[self._at] != _ARRAY:
                return self._take_inline(requests)
            if not self._begin_array():
                return False
        may_be_plain = self._missing > _WINDOWED_MIN
        while self._missing:
            if may_be_plain and self._bulk_bytes == _UNKNOWN:
                may_be_plain = self._take_plain_bulks()
                continue
            if self._bulk_bytes == _UNKNOWN and not self._begin_bulk():
                return False
            if not self._take_bulk():
                return False
        if self._arguments:
            requests.append(tuple(self._arguments))
            self._arguments.clear()
            self._argument_bytes = 0
        return True

    def _take_inline(self, requests: list[Request]) -> bool:
        end = self._buffer.find(b"\n", self._at)
        if self._is_line_too_big(end):
            return self._fail("too big inline request")
        if end < 0:
            return False
        arguments = split_inline(self._buffer[self._at : end].removesuffix(b"\r"))
        if arguments is None:
            return self._fail("unbalanced quotes in request")
        if arguments and arguments[0].upper() in _HTTP:
            return self._fail("that is HTTP")
        self._at = end + 1
        if arguments:
            requests.append(arguments)
        return True

    def _begin_array(self) -> bool:
        line = self._take_line("too big mbulk count string")
        if line is None:
            return False
        count = ARGUMENT_COUNT.get(line)
        if count is None:
            count = parse_integer(line[1:])
        if count is None or count > self._limits.arguments_max:
            return self._fail("invalid multibulk length")
        if self.is_of_stranger and count > _STRANGER_ARGUMENTS_MAX:
            return self._fail("unauthenticated multibulk length")
        self._missing = max(count, 0)
        return True

    def _begin_bulk(self) -> bool:
        line = self._take_line("too big bulk count string")
        if line is None:
            return False
        length = BULK_BYTES.get(line)
        if length is None and not line.startswith(b"$"):
            got = line[:1].decode("utf-8", "surrogateescape") or "\r"
            return self._fail(f"expected '$', got '{got}'")
        if length is None:
            length = parse_integer(line[1:])
        if length is None or not 0 <= length <= self._limits.bulk_bytes_max:
            return self._fail("invalid bulk length")
        if self.is_of_stranger and length > _STRANGER_BULK_BYTES_MAX:
            return self._fail("unauthenticated bulk length")
        if self._argument_bytes + length > self._limits.request_bytes_max:
            return self._fail("too big request")
        self._bulk_bytes = length
        return True

    def _take_plain_bulks(self) -> bool:
        """Take in the small arguments of the next window; False if there may be none in the next."""
        window = self._buffer[self._at : self._at + WINDOW_BYTES]
        pieces = window.split(b"\r\n")
        count = min(self._missing, (len(pieces) - 1) // 2)
        arguments = pieces[1 : 2 * count : 2]
        lengths = list(map(len, arguments))
        taken_bytes = sum(lengths)
        if (
            not count
            or list(map(BULK_BYTES.get, pieces[: 2 * count : 2])) != lengths
            or self._argument_bytes + taken_bytes > self._limits.request_bytes_max
        ):
            return False
        self._arguments += arguments
        self._argument_bytes += taken_bytes
        self._missing -= count
        self._at += sum(map(len, pieces[: 2 * count])) + 4 * count  # each has two CRLFs
        return True

    def _take_bulk(self) -> bool:
        argument = self._take_bytes(self._bulk_bytes)
        if argument is None:
            return False
        self._arguments.append(argument)
        self._argument_bytes += self._bulk_bytes
        self._bulk_bytes = _UNKNOWN
        self._missing -= 1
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
        parts += _bulks_in_parts(arguments[at : at + _ENCODED_PER_STEP])
        yield
    return Rope(parts)


def _encode_bulks(arguments: Sequence[bytes]) -> bytes:
    parts: list[bytes] = []
    for argument in arguments:
        size = len(argument)
        parts.append(_BULK_LINES[size] if size < _LOOKED_UP_BYTES else b"$%d\r\n" % size)
        parts.append(argument)
        parts.append(b"\r\n")
    return b"".join(parts)


def _bulks_in_parts(arguments: Sequence[bytes]) -> list[bytes]:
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
        parts += (b"*%d\r\n" % len(arguments), *_bulks_in_parts(arguments))
    return Rope(parts)
