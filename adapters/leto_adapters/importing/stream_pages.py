"""A reader for a stream of a running Redis server that uses small requests instead of DUMP.

It yields chunks of parts in the format of `Stream.dump`, as the reader of RDB files does.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from leto.kv.types.streams.producers import Producers
from leto.kv.types.streams.records import LAST_ID, format_id, next_id, read_id
from leto.kv.types.streams.value import (
    UNKNOWN,
    Delivery,
    encode_consumer_part,
    encode_delivery_part,
    encode_entry,
    encode_entry_part,
    encode_group_part,
    encode_state_part,
)
from leto.resp import Reply
from leto_adapters.cluster_client.connection import Client
from leto_adapters.importing.replies import as_bytes, as_integer, as_map, as_strings, as_tuple

PAGE_ENTRIES: Final = 1_000


def read_stream_parts(
    client: Client, key: bytes, stream_info: Mapping[bytes, Reply]
) -> Iterator[list[bytes]]:
    """Yield a stream's entries, counters and consumer groups, given its XINFO STREAM reply.

    Each is encoded as a *part*, a record of Leto's serialization of streams. Redis before 7.0 does
    not report all counters. For idempotent producers (XADD IDMP), only the settings are read.
    """
    last_id = read_id(as_bytes(stream_info[b"last-generated-id"]))
    end = format_id(last_id)  # later entries would contradict the counters
    for entry_id, fields in _read_pages(
        lambda start: client.execute_checked("XRANGE", key, start, end, "COUNT", PAGE_ENTRIES)
    ):
        record = encode_entry(read_id(as_bytes(entry_id)), tuple(as_strings(fields)))
        yield [encode_entry_part(record)]
    max_deleted_id = read_id(as_bytes(stream_info.get(b"max-deleted-entry-id", b"0")))
    added_count = as_integer(stream_info.get(b"entries-added", stream_info[b"length"]))
    yield [encode_state_part(last_id, max_deleted_id, added_count)]
    if b"idmp-duration" in stream_info:  # since Redis 8.6
        producers = Producers(
            duration_s=as_integer(stream_info[b"idmp-duration"]),
            count_max=as_integer(stream_info[b"idmp-maxsize"]),
            added_count=as_integer(stream_info[b"iids-added"]),
            duplicate_count=as_integer(stream_info[b"iids-duplicates"]),
        )
        if not producers.is_default:
            yield [producers.encode_settings_part()]
    for group_info in as_tuple(client.execute_checked("XINFO", "GROUPS", key)):
        yield list(_read_group_parts(client, key, as_map(group_info)))


def _read_group_parts(
    client: Client, key: bytes, group_info: Mapping[bytes, Reply]
) -> Iterator[bytes]:
    """Yield a consumer group, its consumers and its pending entries, given its XINFO reply.

    Each is encoded as a *part*, a record of Leto's serialization of streams. `UNKNOWN` is the
    number that stands for a missing counter or time.
    """
    group_name, entries_read = as_bytes(group_info[b"name"]), group_info.get(b"entries-read")
    yield encode_group_part(
        group_name,
        read_id(as_bytes(group_info[b"last-delivered-id"])),
        entries_read if isinstance(entries_read, int) else UNKNOWN,
    )
    now_ms = time.time_ns() // 1_000_000
    consumers = client.execute_checked("XINFO", "CONSUMERS", key, group_name)
    for consumer_info in map(as_map, as_tuple(consumers)):
        idle_ms = as_integer(consumer_info[b"idle"])
        inactive_ms = as_integer(consumer_info.get(b"inactive", idle_ms))  # since Redis 7.2
        active_ms = UNKNOWN if inactive_ms == UNKNOWN else now_ms - inactive_ms
        yield encode_consumer_part(as_bytes(consumer_info[b"name"]), now_ms - idle_ms, active_ms)
    for entry_id, consumer, idle_reply, count_reply in _read_pages(
        lambda start: client.execute_checked("XPENDING", key, group_name, start, "+", PAGE_ENTRIES)
    ):
        stream_id, delivery_count = read_id(as_bytes(entry_id)), as_integer(count_reply)
        idle_ms = as_integer(idle_reply)
        delivery = (
            Delivery.make_released(stream_id, now_ms, delivery_count)
            if idle_ms == UNKNOWN  # XNACK has released it
            else Delivery(stream_id, max(now_ms - idle_ms, 0), delivery_count, as_bytes(consumer))
        )
        yield encode_delivery_part(delivery.encode())


def _read_pages(fetch_page: Callable[[bytes], Reply]) -> Iterator[tuple[Reply, ...]]:
    """Yield the rows of all pages. Each row starts with an id, and `fetch_page` takes the first id.

    A page starts at the successor of the last id, because exclusive ranges need Redis 6.2.
    """
    start = b"-"
    while True:
        rows = [as_tuple(row) for row in as_tuple(fetch_page(start))]
        yield from rows
        if len(rows) < PAGE_ENTRIES or (last_id := read_id(as_bytes(rows[-1][0]))) == LAST_ID:
            return
        start = format_id(next_id(last_id))
