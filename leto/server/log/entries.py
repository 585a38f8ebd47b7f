"""The binary format of a log entry: a timestamp (stamp) and the batches of one or more nodes.

    entry:  version (1 byte) | stamp, in milliseconds since 1970 (8 bytes) | batches
    batch:  ticket | requests in RESP

The *ticket* is a header with the incarnation of the process that created the batch, the batch's id
and its size. It lets the node that created a batch recognise it in the log, whichever node was the
leader. It is encoded as a `GET` of a reserved key, so releases without ticket support apply it
harmlessly. The entries of those releases hold one batch and no ticket.

If an entry holds only the first requests of a batch, the ticket of this *partial* batch has one
more field: their number.
"""

from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Final

from leto.resp import Request, RequestParser, encode_long_requests
from leto.ropes import Body, Rope

FORMAT_VERSION: Final = 1
HEADER: Final = Struct(">BQ")

_TICKET_KEY: Final = b"leto-batch:"
# `WriteBatcher.incarnation`, batch id, size of the requests in bytes.
_TICKET_FIELDS: Final = Struct(">QQI")
_TICKET_PREFIX: Final = b"*2\r\n$3\r\nGET\r\n$%d\r\n%b" % (
    len(_TICKET_KEY) + _TICKET_FIELDS.size,
    _TICKET_KEY,
)
_TICKET_SUFFIX: Final = b"\r\n"
_TICKET_FIELDS_OFFSET: Final = len(_TICKET_PREFIX)
TICKET_BYTES: Final = _TICKET_FIELDS_OFFSET + _TICKET_FIELDS.size + len(_TICKET_SUFFIX)
_PARTIAL_TICKET_FIELDS: Final = Struct(">QQII")
_PARTIAL_TICKET_PREFIX: Final = b"*2\r\n$3\r\nGET\r\n$%d\r\n%b" % (
    len(_TICKET_KEY) + _PARTIAL_TICKET_FIELDS.size,
    _TICKET_KEY,
)

PARSE_CHUNK_BYTES: Final = 64 * 1024  # the bytes of requests that are parsed in one step
_UNLIMITED_COUNT: Final = 1 << 30


def encode_ticket(incarnation: int, batch_id: int, size_bytes: int) -> bytes:
    """Encode the ticket that precedes a batch with `size_bytes` of requests."""
    return _TICKET_PREFIX + _TICKET_FIELDS.pack(incarnation, batch_id, size_bytes) + _TICKET_SUFFIX


def encode_entry(stamp_ms: int, batches: Iterable[Body]) -> Rope:
    """Encode an entry from its stamp and its encoded batches, which include their tickets."""
    return Rope((HEADER.pack(FORMAT_VERSION, stamp_ms), *batches))


def replace_requests(batch: bytes, requests: Sequence[Request], *, is_partial: bool) -> Rope:
    """Re-encode a batch with different requests, keeping the identity in its ticket.

    The leader uses this after it has run a batch's scripts. `is_partial` means that `requests`
    cover only the start of the original batch; the ticket then also stores their number.
    """
    incarnation, batch_id, _ = _TICKET_FIELDS.unpack_from(batch, _TICKET_FIELDS_OFFSET)
    body = encode_long_requests(requests)
    if is_partial:
        fields = _PARTIAL_TICKET_FIELDS.pack(incarnation, batch_id, len(body), len(requests))
        return Rope((_PARTIAL_TICKET_PREFIX + fields + _TICKET_SUFFIX, body))
    return Rope((encode_ticket(incarnation, batch_id, len(body)), body))


def decode_requests(
    data: bytes, start: int = TICKET_BYTES, end: int | None = None
) -> Iterator[Request]:
    """Yield the requests in `data[start:end]`. By default, `data` is a batch with a ticket."""
    end = len(data) if end is None else end
    parser = RequestParser()
    for offset in range(start, end, PARSE_CHUNK_BYTES):
        parser.feed(data[offset : min(offset + PARSE_CHUNK_BYTES, end)])
        yield from parser.take(_UNLIMITED_COUNT)
    assert parser.error is None, parser.error
    assert parser.buffered_bytes == 0, "a log entry must not end in the middle of a request"


def decode_entry_requests(entry_data: bytes) -> Iterator[Request]:
    """Yield the requests of all batches in an encoded entry."""
    for _, _, start, end, _ in batch_spans(entry_data):
        yield from decode_requests(entry_data, start, end)


def find_requests(entry_data: bytes, prefix: Request) -> list[Request]:
    """Return the requests in an encoded entry whose first arguments are `prefix`."""
    if prefix[-1] not in entry_data:
        return []  # much faster than parsing
    return [
        request for request in decode_entry_requests(entry_data) if request[: len(prefix)] == prefix
    ]


def decode_stamp(entry_data: bytes) -> int:
    """Return the timestamp in the header of an encoded entry."""
    version, stamp_ms = HEADER.unpack_from(entry_data)
    assert version == FORMAT_VERSION, f"batch format {version} was written by a newer Leto"
    return int(stamp_ms)


def batch_spans(entry_data: bytes) -> Iterator[tuple[int, int, int, int, int | None]]:
    """Yield `(incarnation, batch_id, start, end, partial_count)` for each batch in an entry.

    `start` and `end` delimit the batch's requests. The first two values are 0 for a batch without a
    ticket. `partial_count` is the number of requests of a partial batch, and None for a whole one.
    An entry that only advances time has no batches.
    """
    offset = HEADER.size
    while offset < len(entry_data):
        partial_count: int | None = None
        if entry_data.startswith(_TICKET_PREFIX, offset):
            incarnation, batch_id, size_bytes = _TICKET_FIELDS.unpack_from(
                entry_data, offset + _TICKET_FIELDS_OFFSET
            )
            start = offset + TICKET_BYTES
        elif entry_data.startswith(_PARTIAL_TICKET_PREFIX, offset):
            offset += len(_PARTIAL_TICKET_PREFIX)
            fields = _PARTIAL_TICKET_FIELDS.unpack_from(entry_data, offset)
            incarnation, batch_id, size_bytes, partial_count = fields
            start = offset + _PARTIAL_TICKET_FIELDS.size + len(_TICKET_SUFFIX)
        else:
            yield 0, 0, offset, len(entry_data), None
            return
        offset = start + size_bytes
        assert offset <= len(entry_data), "a batch must not extend beyond its log entry"
        yield incarnation, batch_id, start, offset, partial_count
