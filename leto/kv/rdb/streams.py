"""Reading and writing streams in the RDB format, in all five versions.

Entries are stored in listpacks, relative to a *master* entry's id and field names. A *part* is one
string of Leto's own serialization (`Stream.dump`), and a *record* is an encoded entry. Readers
yield an empty list wherever the caller may pause. *Producers* are the clients of XADD IDMP, which
deduplicates entries, and a *released* entry is one that XNACK has taken from its consumer.

A listpack holds about a hundred entries, after its master entry. An entry with the master's fields
stores only its values, and every id is stored as a difference from the master id.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from leto.kv.rdb.input import RdbInput
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.packed import CorruptEncoding, encode_listpack
from leto.kv.types.streams.producers import (
    COUNT_MAX,
    DURATION_S_MAX,
    Producers,
    encode_idempotent_id_part,
)
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, StreamId, make_id
from leto.kv.types.streams.value import (
    UNKNOWN,
    Consumer,
    ConsumerGroup,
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
_IS_DELETED: Final = 1  # entry flags
_HAS_SAME_FIELDS: Final = 2
_NODE_ENTRIES: Final = 100  # Redis's default limits for one listpack
_NODE_BYTES: Final = 4096
_CHUNK_RECORDS: Final = 500
_CHUNK_BYTES: Final = 1 << 20  # a soft limit, because records are never split
_UINT64_LIMIT: Final = 1 << 64  # `UNKNOWN` (-1) is stored modulo this

_VERSION_WITH_COUNTS: Final = 2  # adds the first id, the highest deleted id and the entry counters
_VERSION_WITH_ACTIVE_TIMES: Final = 3
_VERSION_WITH_PRODUCERS: Final = 4
_VERSION_WITH_RELEASED: Final = 5

# Owns the entries released by XNACK, in dumps that older servers can read.
_NO_CONSUMER: Final = b""


def read_stream(source: RdbInput, version: int) -> Iterator[list[bytes]]:
    """Read a stream from RDB data, and yield chunks of parts in the format of `Stream.dump`.

    `version` (1 to 5) is the version of Redis's stream encoding. The input has, in order: the
    listpacks of entries, the stream's counters, the consumer groups, and the state of idempotent
    producers (XADD IDMP).
    """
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
        _read_id(source)  # the first id, which the entries have already given
        max_deleted_id, added_count = _read_id(source), source.read_length()
    yield [encode_state_part(last_id, max_deleted_id, added_count)]
    for _ in range(source.read_length()):
        group_name, last_delivered_id = source.read_string(), _read_id(source)
        if version >= _VERSION_WITH_COUNTS:
            entries_read = source.read_length()
            if entries_read == _UINT64_LIMIT + UNKNOWN:
                entries_read = UNKNOWN
        else:
            entries_read = _estimate_entries_read(last_delivered_id, first_id, last_id, added_count)
        yield [encode_group_part(group_name, last_delivered_id, entries_read)]
        yield from _read_consumers(source, version)
    if version >= _VERSION_WITH_PRODUCERS:
        for parts in _read_producers(source):
            yield [] if source.skips_producers else parts


def _read_producers(source: RdbInput) -> Iterator[list[bytes]]:
    """Read the state of XADD IDMP, and yield it in chunks of parts. The default state has none.

    The settings part is yielded twice: the limits must precede the ids, but the counters follow
    them in the input.
    """
    producers = Producers(duration_s=source.read_length(), count_max=source.read_length())
    is_in_range = (
        0 < producers.duration_s <= DURATION_S_MAX and 0 < producers.count_max <= COUNT_MAX
    )
    if not is_in_range and not source.skips_producers:
        raise CorruptEncoding("invalid limits for idempotent ids")
    producer_count = source.read_length()
    parts = [producers.encode_settings_part()] if producer_count else []
    for _ in range(producer_count):
        producer = source.read_string()
        for _ in range(source.read_length()):
            idempotent_id = source.read_string()
            parts.append(encode_idempotent_id_part(producer, idempotent_id, _read_id(source)))
            if len(parts) >= _CHUNK_RECORDS:
                yield parts
                parts = []
    producers.added_count, producers.duplicate_count = source.read_length(), source.read_length()
    if not producers.is_default:
        parts.append(producers.encode_settings_part())
    yield parts


def _estimate_entries_read(
    last_delivered_id: StreamId, first_id: StreamId, last_id: StreamId, entry_count: int
) -> int:
    """Estimate a consumer group's `entries_read`, which old RDB versions do not store.

    Return `UNKNOWN` if the last delivered id is neither at an end of the stream nor before it.
    """
    if not entry_count or last_delivered_id < first_id:
        return 0
    if last_delivered_id == last_id:
        return entry_count
    return 1 if last_delivered_id == first_id else UNKNOWN


def _read_id(source: RdbInput) -> StreamId:
    return make_id(source.read_length(), source.read_length())


def _read_entries(master_id: StreamId, strings: Iterator[list[bytes]]) -> Iterator[list[bytes]]:
    """Convert the elements of one listpack to chunks of entry records, omitting deleted entries."""
    records: list[bytes] = []
    time_ms, sequence = _ID.unpack(master_id)
    elements = chain.from_iterable(strings)
    try:
        count = sum([int(next(elements)) for _ in range(2)])  # live plus deleted entries
        master_fields = list(islice(elements, int(next(elements))))
        next(elements)  # the terminator of the master entry
        size_bytes = 0
        for _ in range(count):
            flags = int(next(elements))
            stream_id = make_id(time_ms + int(next(elements)), sequence + int(next(elements)))
            if flags & _HAS_SAME_FIELDS:
                fields = [string for field in master_fields for string in (field, next(elements))]
            else:
                fields = list(islice(elements, 2 * int(next(elements))))
            next(elements)  # the entry's element count, for traversal in reverse
            if not flags & _IS_DELETED:
                records.append(encode_entry(stream_id, tuple(fields)))
                size_bytes += len(records[-1])
            if len(records) >= _CHUNK_RECORDS or size_bytes >= _CHUNK_BYTES:
                yield records
                records, size_bytes = [], 0
    except (StopIteration, ValueError, struct.error, RuntimeError) as error:
        raise CorruptEncoding("invalid stream entries") from error
    yield records


def _read_consumers(source: RdbInput, version: int) -> Iterator[list[bytes]]:
    """Read the pending entries list and the consumers of one consumer group.

    Yield the consumer parts and then the delivery parts, in the format of `Stream.dump`. Empty
    chunks let the caller pause.
    """
    deliveries: dict[StreamId, tuple[int, int]] = {}
    for count in range(1, source.read_length() + 1):
        stream_id = source.read_bytes(ID_BYTES)
        deliveries[stream_id] = source.read_time_ms(), source.read_length()
        if count % _CHUNK_RECORDS == 0:
            yield []
    owner_by_id: dict[StreamId, bytes] = {}
    for _ in range(source.read_length()):
        consumer_name = source.read_string()
        seen_ms = source.read_time_ms()
        # Older versions store no active time; the seen time is the best estimate.
        active_ms = source.read_time_ms() if version >= _VERSION_WITH_ACTIVE_TIMES else seen_ms
        yield [encode_consumer_part(consumer_name, seen_ms, active_ms)]
        for count in range(1, source.read_length() + 1):
            owner_by_id[source.read_bytes(ID_BYTES)] = consumer_name
            if count % _CHUNK_RECORDS == 0:
                yield []
    release_rank_by_id: dict[
        StreamId, int
    ] = {}  # the rank of each entry in the order of release by XNACK
    if version >= _VERSION_WITH_RELEASED:
        for count in range(1, source.read_length() + 1):
            stream_id = source.read_bytes(ID_BYTES)
            owner_by_id[stream_id], release_rank_by_id[stream_id] = _NO_CONSUMER, count
            if count % _CHUNK_RECORDS == 0:
                yield []
    if owner_by_id.keys() != deliveries.keys():
        raise CorruptEncoding("pending entries without a consumer")
    for chunk in iter_chunks(sorted(deliveries), _CHUNK_RECORDS):
        parts: list[bytes] = []
        for stream_id in chunk:
            time_ms, delivery_count = deliveries[stream_id]
            if time_ms < 0:
                raise CorruptEncoding("a negative delivery time")
            delivery = Delivery(stream_id, time_ms, delivery_count, owner_by_id[stream_id])
            if stream_id in release_rank_by_id:
                delivery = Delivery.make_released(
                    stream_id, release_rank_by_id[stream_id], delivery_count
                )
            parts.append(encode_delivery_part(delivery.encode()))
        yield parts


def lossless_version_of(stream: Stream) -> int:
    """Return the oldest version of the encoding that keeps the state of XADD IDMP and XNACK."""
    if any(group.released_count for group in stream.groups.values()):
        return _VERSION_WITH_RELEASED
    if stream.producers is not None and not stream.producers.is_default:
        return _VERSION_WITH_PRODUCERS
    return _VERSION_WITH_COUNTS


def write_stream(stream: Stream, version: int, *, has_short_backlens: bool) -> Iterator[bytes]:
    """Yield a stream in a version (2 to 5) of the RDB encoding.

    `has_short_backlens` selects the listpack variant of Redis 8.8 and Valkey 9.1, whose reverse
    length field is one byte shorter for a few element sizes.
    """
    nodes = list(_split_into_listpack_nodes(stream.entries))
    yield encode_length(len(nodes))
    for records in nodes:
        yield encode_string(records[0][:ID_BYTES]) + encode_string(
            encode_listpack(_listpack_elements_of(records), has_short_backlens=has_short_backlens)
        )
    yield encode_length(len(stream))
    for stream_id in (stream.last_id, stream.entries.first_id, stream.max_deleted_id):
        yield _encode_id(stream_id)
    yield encode_length(stream.added_count) + encode_length(len(stream.groups))
    for group_name, group in stream.groups.items():
        yield encode_string(group_name) + _encode_id(group.last_id)
        yield encode_length(group.entries_read % _UINT64_LIMIT) + encode_length(len(group.pending))
        for record in group.pending:
            delivery = Delivery.decode(record)
            time = _TIME.pack(delivery.reported_time_ms)
            yield b"%b%b%b" % (delivery.stream_id, time, encode_length(delivery.delivery_count))
        yield from _write_consumers(group, version)
    if version >= _VERSION_WITH_PRODUCERS:
        yield from _write_producers(stream.producers or Producers())


def _write_consumers(group: ConsumerGroup, version: int) -> Iterator[bytes]:
    """Yield a group's consumers with their pending ids, and the ids that XNACK has released.

    Older versions cannot represent released entries, so these are assigned to a consumer with an
    empty name.
    """
    consumers, released_ids = dict(group.consumers_by_age()), _released_ids(group)
    needs_placeholder = bool(released_ids) and version < _VERSION_WITH_RELEASED
    if needs_placeholder:
        consumers = {_NO_CONSUMER: Consumer(0), **consumers}
    yield encode_length(len(consumers))
    for consumer_name, consumer in consumers.items():
        pending = list(consumer.pending)
        if needs_placeholder and consumer_name == _NO_CONSUMER:
            pending = sorted(pending + released_ids)
        yield encode_string(consumer_name) + _TIME.pack(consumer.seen_ms)
        if version >= _VERSION_WITH_ACTIVE_TIMES:
            yield _TIME.pack(consumer.active_ms)
        yield encode_length(len(pending))
        yield from pending
    if version >= _VERSION_WITH_RELEASED:
        yield encode_length(len(released_ids))
        yield from released_ids


def _released_ids(group: ConsumerGroup) -> list[StreamId]:
    """Return the ids of the entries that XNACK has released, in the order of their release."""
    if not group.released_count:
        return []
    released = [
        (delivery.time_ms, delivery.stream_id)
        for delivery in map(Delivery.decode, group.pending)
        if delivery.is_released
    ]
    return [stream_id for _, stream_id in sorted(released)]


def _write_producers(producers: Producers) -> Iterator[bytes]:
    """Yield the state of XADD IDMP: the limits, each producer's ids, and the counters."""
    yield encode_length(producers.duration_s) + encode_length(producers.count_max)
    yield encode_length(len(producers.ids_by_producer))
    for producer, producer_ids in producers.ids_by_producer.items():
        yield encode_string(producer) + encode_length(len(producer_ids))
        for idempotent_id, stream_id in producer_ids.items():
            yield encode_string(idempotent_id) + _encode_id(stream_id)
    yield encode_length(producers.added_count) + encode_length(producers.duplicate_count)


def _split_into_listpack_nodes(records: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Group entry records into listpack nodes, within Redis's limits on entries and bytes."""
    node: list[bytes] = []
    size_bytes = 0
    for record in records:
        is_full = len(node) >= _NODE_ENTRIES or size_bytes + len(record) > _NODE_BYTES
        if node and (is_full or _are_ids_far_apart(node[0], record)):
            yield node
            node, size_bytes = [], 0
        node.append(record)
        size_bytes += len(record)
    if node:
        yield node


def _are_ids_far_apart(master: bytes, record: bytes) -> bool:
    """Return whether a difference between two records' ids is too large for a listpack integer."""
    parts = zip(_ID.unpack_from(master), _ID.unpack_from(record), strict=True)
    return any(abs(part - master_part) >= _UINT64_LIMIT // 2 for master_part, part in parts)


def _listpack_elements_of(records: list[bytes]) -> list[bytes | int]:
    """Return the listpack elements for entry records, with the first record as the master.

    The master entry holds the counts of live and deleted (0) entries, the field count, the field
    names and a terminating 0. Each entry then has 3 header elements (flags and two id differences),
    its payload, and its own element count.
    """
    master_time_ms, master_sequence = _ID.unpack_from(records[0])
    master_fields = decode_entry_fields(records[0])[::2]
    elements: list[bytes | int] = [len(records), 0, len(master_fields), *master_fields, 0]
    for record in records:
        entry_time_ms, entry_sequence = _ID.unpack_from(record)
        strings = decode_entry_fields(record)
        has_master_fields = strings[::2] == master_fields
        payload: list[bytes | int] = [*strings[1::2]]
        if not has_master_fields:
            payload = [len(strings) // 2, *strings]
        flags = _HAS_SAME_FIELDS if has_master_fields else 0
        elements += (
            flags,
            entry_time_ms - master_time_ms,
            entry_sequence - master_sequence,
            *payload,
        )
        elements.append(3 + len(payload))
    return elements


def _encode_id(stream_id: StreamId) -> bytes:
    """Encode a stream id as two RDB lengths: the milliseconds and the sequence number."""
    time_ms, sequence = _ID.unpack(stream_id)
    return encode_length(time_ms) + encode_length(sequence)
