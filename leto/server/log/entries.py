"""The bytes of a log entry: a stamp, and the batches of one node or several.

    version (1 byte) | stamp, milliseconds since 1970 (8 bytes) | batches
    batch: ticket | requests in RESP

By the ticket, the node whose clients have sent a batch recognises it, whichever node was the leader. A ticket is itself a
request, a `GET` of a key that no client has, so releases that do not know tickets can apply it without effect. Entries
of such releases have no ticket, and hold one batch.
"""

from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Final

from leto.resp import Request, RequestParser, encode_long_requests
from leto.ropes import Body, Rope

FORMAT_VERSION: Final = 1
HEADER: Final = Struct(">BQ")

_TICKET_KEY: Final = b"leto-batch:"
_TICKET_FIELDS: Final = Struct(
    ">QQI"
)  # the node's `WriteBatcher.incarnation`, the batch's number and size in bytes
_TICKET_PREFIX: Final = b"*2\r\n$3\r\nGET\r\n$%d\r\n%b" % (
    len(_TICKET_KEY) + _TICKET_FIELDS.size,
    _TICKET_KEY,
)
_TICKET_SUFFIX: Final = b"\r\n"
_TICKET_FIELDS_OFFSET: Final = len(_TICKET_PREFIX)
TICKET_BYTES: Final = _TICKET_FIELDS_OFFSET + _TICKET_FIELDS.size + len(_TICKET_SUFFIX)

PARSE_CHUNK_BYTES: Final = 64 * 1024  # of requests, for one step
_UNLIMITED_COUNT: Final = 1 << 30


def encode_ticket(incarnation: int, number: int, size_bytes: int) -> bytes:
    """The ticket of a batch with so many bytes of requests."""
    return _TICKET_PREFIX + _TICKET_FIELDS.pack(incarnation, number, size_bytes) + _TICKET_SUFFIX


def encode_entry(stamp_ms: int, batches: Iterable[Body]) -> Rope:
    """The bytes of an entry; each batch with its ticket."""
    return Rope((HEADER.pack(FORMAT_VERSION, stamp_ms), *batches))


def replace_requests(batch: bytes, requests: Sequence[Request]) -> Rope:
    """The batch with the same ticket and other requests."""
    life, number, _ = _TICKET_FIELDS.unpack_from(batch, _TICKET_FIELDS_OFFSET)
    body = encode_long_requests(requests)
    return Rope((encode_ticket(life, number, len(body)), body))


def decode_requests(
    data: bytes, start: int = TICKET_BYTES, end: int | None = None
) -> Iterator[Request]:
    """The requests between two positions; by default, all those of an encoded batch."""
    end = len(data) if end is None else end
    parser = RequestParser()
    for at in range(start, end, PARSE_CHUNK_BYTES):
        parser.feed(data[at : min(at + PARSE_CHUNK_BYTES, end)])
        yield from parser.take(_UNLIMITED_COUNT)
    assert parser.error is None, parser.error
    assert parser.buffered_bytes == 0, "an entry holds whole requests"


def decode_stamp(data: bytes) -> int:
    """The stamp of an entry."""
    version, stamp_ms = HEADER.unpack_from(data)
    assert version == FORMAT_VERSION, f"batch format {version} was written by a newer Leto"
    return int(stamp_ms)


def batch_spans(data: bytes) -> Iterator[tuple[int, int, int, int]]:
    """The batches of an entry, in order; none if time alone passes.

    Each has a life and a number, both 0 without a ticket, and the start and the end of its requests.
    """
    at = HEADER.size
    while at < len(data):
        if not data.startswith(_TICKET_PREFIX, at):
            yield 0, 0, at, len(data)
            return
        life, number, size_bytes = _TICKET_FIELDS.unpack_from(data, at + _TICKET_FIELDS_OFFSET)
        start = at + TICKET_BYTES
        at = start + size_bytes
        assert at <= len(data), "an entry holds whole batches"
        yield life, number, start, at
