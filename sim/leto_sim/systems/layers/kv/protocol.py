"""Checks of the RESP parsers and encoders against plain encoders, for any split of the bytes."""

from collections.abc import Iterator, Sequence
from itertools import chain, pairwise
from random import Random
from typing import Final

from leto.resp import (
    NULL_ARRAY,
    RESP2,
    RESP3,
    Double,
    ErrorReply,
    MapReply,
    Protocol,
    Reply,
    ReplyParser,
    ReplySplitter,
    Request,
    RequestParser,
    SetReply,
    Simple,
    Verbatim,
    encode_in_steps,
    encode_reply,
    encode_requests,
)
from leto_sim.world.result import PropertyViolated

PARSED_AS_SENT: Final = "requests and replies are parsed as they were sent, in any chunks"

_STRINGS: Final = (
    b"",
    b"a",
    b"GET",
    b"\r\n",
    b"\n",
    b"a\r",
    b"$1",
    b"*1\r\n$1\r\n",
    b"\0\xff \"'\\",
)
_LONG_LENGTHS: Final = (255, 256, 1_024, 1_025, 17_000)  # around the ends of the fast paths
_ARGUMENT_COUNTS: Final = (*(1, 2, 3) * 5, 64, 256, 257)  # likewise
_IGNORED_INPUT: Final = (b"\r\n", b"\n", b"  \r\n", b"*0\r\n", b"*-1\r\n")
_MALFORMED_REQUESTS: Final = (
    *(b"*x\r\n", b"*2147483648\r\n", b"*+1\r\n", b"*1\r\n:1\r\n", b"*1\r\n$-1\r\n", b"*1\r\n$\r\n"),
    *(b"*1\r\n$01\r\na\r\n", b"*1\r\n$536870913\r\n", b'a "b\r\n', b"'a'b\r\n"),
)
# Each reply with its encoding in RESP2, and in RESP3 if that differs.
_SCALARS: Final[Sequence[tuple[Reply, bytes, bytes | None]]] = (
    (None, b"$-1\r\n", b"_\r\n"),
    (NULL_ARRAY, b"*-1\r\n", b"_\r\n"),
    (0, b":0\r\n", None),
    (-(2**63), b":-9223372036854775808\r\n", None),
    (Simple("a\r\nb"), b"+a  b\r\n", None),
    (ErrorReply("ERR a\nb"), b"-ERR a b\r\n", None),
    (Double(0.1), b"$3\r\n0.1\r\n", b",0.1\r\n"),
    (Double(float("-inf")), b"$4\r\n-inf\r\n", b",-inf\r\n"),
    (Verbatim(b"a\r\n"), b"$3\r\na\r\n\r\n", b"=7\r\ntxt:a\r\n\r\n"),
)


def check_request_stream(rng: Random) -> None:
    """Parse random requests in random chunks. Nothing after a malformed one may be returned."""
    requests = [
        tuple(_draw_string(rng) for _ in range(rng.choice(_ARGUMENT_COUNTS)))
        for _ in range(rng.randint(1, 5))
    ]
    _require_equal("encoded", encode_requests(requests), b"".join(map(_as_array, requests)))
    unusual_share, is_malformed = rng.choice((0, 0, 0.5)), not rng.randrange(4)
    stream = b"".join(
        rng.choice(_IGNORED_INPUT) + rng.choice((_as_array, _as_inline))(request)
        if rng.random() < unusual_share and sum(map(len, request)) < max(_LONG_LENGTHS) // 2
        else _as_array(request)
        for request in requests
    )
    if is_malformed:
        stream += rng.choice(_MALFORMED_REQUESTS) + _as_array((b"PING",))
    parser, parsed = RequestParser(), list[Request]()
    for chunk in _split_randomly(stream, rng):
        parser.feed(chunk)
        parsed += _take_all(parser, rng)
    _require_equal("parsed", parsed, requests)
    _require_equal("found malformed", parser.error is not None, is_malformed)
    if not is_malformed:
        _require_equal("left in the buffer", parser.buffered_bytes, 0)


def _take_all(parser: RequestParser, rng: Random) -> Iterator[Request]:
    """Yield the complete requests, which are taken in batches as a server takes them."""
    limit = rng.choice((1, 2, 100))
    while True:
        batch = parser.take(limit)
        if parser.last_raw_requests:  # a server would put these bytes into the log
            _require_equal("kept", parser.last_raw_requests, b"".join(map(_as_array, batch)))
        if rng.randrange(2):
            parser.release_parsed_bytes()
        yield from batch
        if len(batch) < limit:
            return


def check_reply_stream(rng: Random) -> None:
    """Encode random replies, and split and parse their bytes in random chunks."""
    protocol: Protocol = RESP2 if rng.randrange(2) else RESP3
    replies = [_draw_reply(rng, protocol, rng.randrange(3)) for _ in range(rng.randint(1, 4))]
    for reply, encoded in replies:
        _require_equal("encoded", encode_reply(reply, protocol), encoded)
        _require_equal("encoded in steps", b"".join(encode_in_steps(reply, protocol)), encoded)
    expected = [encoded for _, encoded in replies]
    splitter, parser, split, parsed = ReplySplitter(), ReplyParser(), list[bytes](), list[bytes]()
    for chunk in _split_randomly(b"".join(expected), rng):
        splitter.feed(chunk)
        parser.feed(chunk)
        split += splitter.take()
        parsed += [encode_reply(reply, protocol) for reply in parser.take(len(replies))]
    _require_equal("split", split, expected)
    # The parser returns None for both kinds of null.
    _require_equal("parsed", parsed, [part.replace(b"*-1\r\n", b"$-1\r\n") for part in expected])


def _draw_reply(rng: Random, protocol: Protocol, depth: int) -> tuple[Reply, bytes]:
    """Return a random reply that has `depth` levels of aggregates, and its encoding."""
    if not depth:
        if rng.randrange(2):
            return (string := _draw_string(rng)), _as_bulk(string)
        reply, resp2, resp3 = rng.choice(_SCALARS)
        return reply, resp3 if protocol == RESP3 and resp3 else resp2
    count = rng.choice((0, 1, 2, 2, 18))
    drawn = [_draw_reply(rng, protocol, rng.randrange(depth)) for _ in range(count)]
    members, header = tuple(member for member, _ in drawn), b"*%d" % count
    aggregate: Reply = members
    if not count % 2 and rng.randrange(2):
        aggregate = MapReply(tuple(zip(members[::2], members[1::2], strict=True)))
        header = b"%%%d" % (count // 2) if protocol == RESP3 else header
    elif rng.randrange(2):
        aggregate, header = SetReply(members), b"~%d" % count if protocol == RESP3 else header
    return aggregate, b"".join((header, b"\r\n", *(encoded for _, encoded in drawn)))


def _draw_string(rng: Random) -> bytes:
    """Return a string that mostly looks like a part of the protocol, and is sometimes long."""
    string = rng.choice(_STRINGS)
    return string if rng.randrange(30) else string.rjust(rng.choice(_LONG_LENGTHS), b"x")


def _as_bulk(string: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(string), string)


def _as_array(request: Request) -> bytes:
    return b"*%d\r\n%b" % (len(request), b"".join(map(_as_bulk, request)))


def _as_inline(request: Request) -> bytes:
    """Encode a request as a line of text. Arguments that are not words are quoted and escaped."""
    words = [
        argument
        if argument.isalpha()
        else b'"%b"' % b"".join(b"\\x%02x" % byte for byte in argument)
        for argument in request
    ]
    return b" ".join(words) + b"\r\n"


def _split_randomly(stream: bytes, rng: Random) -> Sequence[bytes]:
    """Cut the bytes into chunks, often next to a line's end."""
    offsets = [rng.randrange(len(stream)) for _ in range(rng.choice((0, 1, 3, 30)))]
    near_line_ends = [stream.find(b"\n", offset) + rng.randint(-1, 2) for offset in offsets[::2]]
    cuts = sorted({cut for cut in chain(offsets, near_line_ends) if 0 < cut < len(stream)})
    return [stream[start:stop] for start, stop in pairwise((0, *cuts, len(stream)))]


def _require_equal(participle: str, actual: object, expected: object) -> None:
    if actual != expected:
        explanation = f"{actual!r:.300} is {participle}, instead of {expected!r:.300}"
        raise PropertyViolated(PARSED_AS_SENT, explanation)
