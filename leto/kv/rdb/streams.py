"""Streams in Redis's dumps, in the five versions that there are.

Responsible for reading and writing them. Redis keeps entries in listpacks of a hundred or so, where
an entry names its fields only if they are not those of the first one.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from leto.kv.rdb.input import RdbInput
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.packed import CorruptEncoding, encode_listpack
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, StreamId, make_id
from leto.kv.types.streams.value import (
    UNKNOWN,
    Consumer,
    Delivery,
    Stream,
    decode_entry_fields,
    encode_consumer_part,
    encode_delivery_part,
    encode_entry,
    encode_entry_part,
    encode_group_part,
    encode_state_part,
)
from leto.steps import iter_chunks

_ID: Final = struct.Struct(">QQ")
_TIME: Final = struct.Struct("<q")
_IS_DELETED: Final = 1  # of an entry's flags
_HAS_SAME_FIELDS: Final = 2
_NODE_ENTRIES: Final = 100  # Redis's
_NODE_BYTES: Final = 4096
_CHUNK_RECORDS: Final = 500
_CHUNK_BYTES: Final = 1 << 20  # or a little more: a record is not cut
_UINT64_LIMIT: Final = 1 << 64  # there are so many, and the last of them stands for `UNKNOWN`

_VERSION_WITH_COUNTS: Final = 2  # the version since which a stream knows what was added and deleted
_VERSION_WITH_ACTIVE_TIMES: Final = 3
_VERSION_WITH_PRODUCERS: Final = 4
_VERSION_WITH_RELEASED: Final = 5

_NO_CONSUMER: Final = b""  # has what XNACK has released, in dumps that older servers read


def read_stream(source: RdbInput, version: int) -> Iterator[list[bytes]]:
    """Read a stream as the parts of its dump."""
    first_id = FIRST_ID
    for _ in range(source.read_length()):
        master_id = source.read_string()
        if len(master_id) != ID_BYTES:
            raise CorruptEncoding("a stream whose entries have no id")
        for records in _read_entries(master_id, source.read_listpack()):
            if records and first_id == FIRST_ID:
                first_id = records[0][:ID_BYTES]
            yield [encode_entry_part(record) for record in records]
    added_count = source.read_length()
    last_id, max_deleted_id = _read_id(source), FIRST_ID
    if version >= _VERSION_WITH_COUNTS:
        _read_id(source)  # the first one's, which we have seen
        max_deleted_id, added_count = _read_id(source), source.read_length()
    yield [encode_state_part(last_id, max_deleted_id, added_count)]
    for _ in range(source.read_length()):
        name, read_id = source.read_string(), _read_id(source)
        if version >= _VERSION_WITH_COUNTS:
            entries_read = source.read_length()
            if entries_read == _UINT64_LIMIT + UNKNOWN:
                entries_read = UNKNOWN
        else:
            entries_read = _estimate_entries_read(read_id, first_id, last_id, added_count)
        yield [encode_group_part(name, read_id, entries_read)]
        yield from _read_consumers(source, version)
    if version >= _VERSION_WITH_PRODUCERS:
        yield from _skip_producers(source)


def _skip_producers(source: RdbInput) -> Iterator[list[bytes]]:
    """Read by which ids XADD knows an entry that a producer sends twice: Leto does not keep these."""
    source.read_length()  # for how long they are kept
    source.read_length()  # and how many
    for _ in range(source.read_length()):
        source.read_string()  # the producer
        for count in range(1, source.read_length() + 1):
            source.read_string()
            _read_id(source)
            if count % _CHUNK_RECORDS == 0:
                yield []
    source.read_length()  # how many entries had such an id
    source.read_length()  # and how many came twice


def _estimate_entries_read(
    read_id: StreamId, first_id: StreamId, last_id: StreamId, count: int
) -> int:
    """How many of a stream's entries a group has read that did not count them."""
    if not count or read_id < first_id:
        return 0
    if read_id == last_id:
        return count
    return 1 if read_id == first_id else UNKNOWN


def _read_id(source: RdbInput) -> StreamId:
    return make_id(source.read_length(), source.read_length())


def _read_entries(master_id: StreamId, strings: Iterator[list[bytes]]) -> Iterator[list[bytes]]:
    """The records of a listpack's entries, without those that were deleted, in pieces."""
    records: list[bytes] = []
    time_ms, number = _ID.unpack(master_id)
    rest = chain.from_iterable(strings)
    try:
        count = sum([int(next(rest)) for _ in range(2)])  # those that are there, and were deleted
        shared = list(islice(rest, int(next(rest))))
        next(rest)  # the end of the first one, which only names the fields
        size_bytes = 0
        for _ in range(count):
            flags = int(next(rest))
            stream_id = make_id(time_ms + int(next(rest)), number + int(next(rest)))
            if flags & _HAS_SAME_FIELDS:
                fields = [string for field in shared for string in (field, next(rest))]
            else:
                fields = list(islice(rest, 2 * int(next(rest))))
            next(rest)  # how many strings the entry has
            if not flags & _IS_DELETED:
                records.append(encode_entry(stream_id, tuple(fields)))
                size_bytes += len(records[-1])
            if len(records) >= _CHUNK_RECORDS or size_bytes >= _CHUNK_BYTES:
                yield records
                records, size_bytes = [], 0
    except (StopIteration, ValueError, struct.error, RuntimeError) as error:
        raise CorruptEncoding("entries of a stream that make no sense") from error
    yield records


def _read_consumers(source: RdbInput, version: int) -> Iterator[list[bytes]]:
    """The consumers of a group, then what they have not acknowledged."""
    deliveries: dict[StreamId, tuple[int, int]] = {}
    for count in range(1, source.read_length() + 1):
        stream_id = source.read_bytes(ID_BYTES)
        deliveries[stream_id] = source.read_time_ms(), source.read_length()
        if count % _CHUNK_RECORDS == 0:
            yield []
    pending: dict[StreamId, bytes] = {}
    for _ in range(source.read_length()):
        name = source.read_string()
        seen_ms = source.read_time_ms()
        # Before it was kept, the consumer had got something whenever it asked, as far as is known.
        active_ms = source.read_time_ms() if version >= _VERSION_WITH_ACTIVE_TIMES else seen_ms
        yield [encode_consumer_part(name, seen_ms, active_ms)]
        for count in range(1, source.read_length() + 1):
            pending[source.read_bytes(ID_BYTES)] = name
            if count % _CHUNK_RECORDS == 0:
                yield []
    released: dict[StreamId, int] = {}  # by XNACK, in that order
    if version >= _VERSION_WITH_RELEASED:
        for count in range(1, source.read_length() + 1):
            stream_id = source.read_bytes(ID_BYTES)
            pending[stream_id], released[stream_id] = _NO_CONSUMER, count
            if count % _CHUNK_RECORDS == 0:
                yield []
    if pending.keys() != deliveries.keys():
        raise CorruptEncoding("entries that are pending for no consumer")
    for piece in iter_chunks(sorted(deliveries), _CHUNK_RECORDS):
        parts: list[bytes] = []
        for stream_id in piece:
            time_ms, delivery_count = deliveries[stream_id]
            if time_ms < 0:
                raise CorruptEncoding("a delivery before 1970")
            delivery = Delivery(stream_id, time_ms, delivery_count, pending[stream_id])
            if stream_id in released:
                delivery = Delivery.make_released(stream_id, released[stream_id], delivery_count)
            parts.append(encode_delivery_part(delivery.encode()))
        yield parts


def write_stream(stream: Stream) -> Iterator[bytes]:
    """Write a stream as Redis 7.0 does."""
    nodes = list(_split_into_listpack_nodes(stream.entries))
    yield encode_length(len(nodes))
    for records in nodes:
        yield encode_string(records[0][:ID_BYTES]) + encode_string(_write_entries(records))
    yield encode_length(len(stream))
    for stream_id in (stream.last_id, stream.entries.first_id, stream.max_deleted_id):
        yield _write_id(stream_id)
    yield encode_length(stream.added_count) + encode_length(len(stream.groups))
    for name, group in stream.groups.items():
        yield encode_string(name) + _write_id(group.last_id)
        yield encode_length(group.entries_read % _UINT64_LIMIT) + encode_length(len(group.pending))
        for record in group.pending:
            delivery = Delivery.decode(record)
            time = _TIME.pack(delivery.reported_time_ms)
            yield b"%b%b%b" % (delivery.stream_id, time, encode_length(delivery.delivery_count))
        consumers = group.consumers
        released: list[StreamId] = []
        if group.released_count:
            consumers = {_NO_CONSUMER: Consumer(0), **consumers}
            deliveries = map(Delivery.decode, group.pending)
            released = [delivery.stream_id for delivery in deliveries if delivery.is_released]
        yield encode_length(len(consumers))
        for consumer_name, consumer in consumers.items():
            pending = list(consumer.pending)
            if consumer_name == _NO_CONSUMER:
                pending = sorted(pending + released)
            yield encode_string(consumer_name) + _TIME.pack(consumer.seen_ms)
            yield encode_length(len(pending))
            yield from pending


def _split_into_listpack_nodes(records: Iterable[bytes]) -> Iterator[list[bytes]]:
    """The entries of each listpack: as many as Redis would put there."""
    node: list[bytes] = []
    size_bytes = 0
    for record in records:
        if node and (len(node) >= _NODE_ENTRIES or size_bytes + len(record) > _NODE_BYTES):
            yield node
            node, size_bytes = [], 0
        node.append(record)
        size_bytes += len(record)
    if node:
        yield node


def _write_entries(records: list[bytes]) -> bytes:
    time_ms, number = _ID.unpack_from(records[0])
    shared = decode_entry_fields(records[0])[::2]
    elements: list[bytes | int] = [len(records), 0, len(shared), *shared, 0]
    for record in records:
        its_time_ms, its_number = _ID.unpack_from(record)
        strings = decode_entry_fields(record)
        is_like_first = strings[::2] == shared
        written: list[bytes | int] = [*strings[1::2]]
        if not is_like_first:
            written = [len(strings) // 2, *strings]
        flags = _HAS_SAME_FIELDS if is_like_first else 0
        elements += (flags, its_time_ms - time_ms, its_number - number, *written)
        elements.append(3 + len(written))
    return encode_listpack(elements)


def _write_id(stream_id: StreamId) -> bytes:
    time_ms, number = _ID.unpack(stream_id)
    return encode_length(time_ms) + encode_length(number)
