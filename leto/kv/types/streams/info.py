"""XINFO, which describes a stream, its consumer groups and their consumers.

Redis reports the size of its radix tree. Leto has no such tree, and reports how many blocks of a
hundred entries the stream would fill.
"""

from itertools import islice
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import entry_reply, reserve_entries_reply
from leto.kv.types.streams.producers import Producers
from leto.kv.types.streams.records import AFTER_LAST_ID, FIRST_ID, format_id
from leto.kv.types.streams.value import UNKNOWN, Consumer, ConsumerGroup, Delivery, Stream
from leto.resp import MapReply, Reply, Request

command = CommandGroup("stream")

_DEFAULT_FULL_COUNT: Final = 10  # the default COUNT of XINFO STREAM FULL, as in Redis
_BLOCK_ENTRIES: Final = 100

command(
    "XINFO",
    "readonly; 5.0.0",
    "Describe streams and groups",
    differs="Leto stores streams in blocks of a hundred entries, and the `radix-tree-*` fields count those blocks.",
)


@command("XINFO CONSUMERS key group", "5.0.0", "Describe the consumers of a group")
def _xinfo_consumers(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Describe each consumer of a group (argument 3) of the stream at a key (argument 2)."""
    stream = required(keyspace.get_collection(arguments[2], Stream), errors.NO_SUCH_KEY)
    group = stream.groups.get(arguments[3])
    if group is None:
        return errors.no_group_of_key(arguments[2], arguments[3])
    return tuple([_describe_consumer(*item, stamp_ms) for item in sorted(group.consumers.items())])


@command("XINFO GROUPS key", "5.0.0", "Describe the groups of a stream")
def _xinfo_groups(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    stream = required(keyspace.get_collection(arguments[2], Stream), errors.NO_SUCH_KEY)
    return tuple([_describe_group(stream, *item) for item in sorted(stream.groups.items())])


def _describe_group(stream: Stream, group_name: bytes, group: ConsumerGroup) -> Reply:
    """Build one group's entry in the reply to XINFO GROUPS."""
    return MapReply.of(
        {
            b"name": group_name,
            b"consumers": len(group.consumers),
            b"pending": len(group.pending),
            b"last-delivered-id": format_id(group.last_id),
            b"entries-read": _none_if_unknown(group.entries_read),
            b"lag": _lag(stream, group),
        }
    )


def _none_if_unknown(count: int) -> int | None:
    return None if count == UNKNOWN else count


def _lag(stream: Stream, group: ConsumerGroup) -> int | None:
    """Return how many entries the group has yet to read, or None if that cannot be determined.

    If the group is before the first entry and no later entry was deleted, it lags by the whole
    stream. Otherwise the lag is the number of entries ever added minus `entries_read`, which must
    be recomputed if it is unknown or if an unread entry was deleted.
    """
    entries_read = group.entries_read
    if not len(stream) or group.last_id >= stream.last_id:
        return 0
    if group.last_id < stream.entries.first_id > stream.max_deleted_id:
        return len(stream)
    if entries_read == UNKNOWN or stream.has_gap_from(group.last_id):
        entries_read = stream.count_added_until(group.last_id)
    return None if entries_read == UNKNOWN else stream.added_count - entries_read


def _describe_consumer(consumer_name: bytes, consumer: Consumer, stamp_ms: int) -> Reply:
    """Build one consumer's entry in the reply to XINFO CONSUMERS."""
    active_ms = consumer.active_ms
    return MapReply.of(
        {
            b"name": consumer_name,
            b"pending": len(consumer.pending),
            b"idle": max(stamp_ms - consumer.seen_ms, 0),
            b"inactive": UNKNOWN if active_ms == UNKNOWN else max(stamp_ms - active_ms, 0),
        }
    )


@command("XINFO STREAM key [FULL [COUNT count]]", "5.0.0", "Describe a stream")
def _xinfo_stream(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    """Describe a stream; with FULL, also list up to COUNT entries (0 for all) and the groups.

    Leto has no radix tree, so those fields count blocks of `_BLOCK_ENTRIES` entries. The fields
    `idmp-*`, `pids-*` and `iids-*` describe XADD's deduplication by producer id and idempotent id.
    """
    stream = required(keyspace.get_collection(arguments[2], Stream), errors.NO_SUCH_KEY)
    count = _DEFAULT_FULL_COUNT
    match [arg.upper() for arg in arguments[3:]]:
        case [] | [b"FULL"]:
            pass
        case [b"FULL", b"COUNT", text]:
            count = read_integer(text)
        case _:
            return errors.wrong_subcommand("xinfo", arguments[1])
    entries = stream.entries
    block_count = -(-len(stream) // _BLOCK_ENTRIES)
    fields: dict[bytes, Reply] = {
        b"length": len(stream),
        b"radix-tree-keys": block_count,
        b"radix-tree-nodes": block_count + 1,
        b"last-generated-id": format_id(stream.last_id),
        b"max-deleted-entry-id": format_id(stream.max_deleted_id),
        b"entries-added": stream.added_count,
        b"recorded-first-entry-id": format_id(entries.first_id),
    }
    producers = stream.producers or Producers()
    fields |= {
        b"idmp-duration": producers.duration_s,
        b"idmp-maxsize": producers.count_max,
        b"pids-tracked": len(producers.ids_by_producer),
        b"iids-tracked": producers.idempotent_id_count,
        b"iids-added": producers.added_count,
        b"iids-duplicates": producers.duplicate_count,
    }
    if len(arguments) > 3:  # noqa: PLR2004 - FULL was given
        limit = (count if count >= 0 else _DEFAULT_FULL_COUNT) or None
        reserve_entries_reply(keyspace, stream, limit)
        fields[b"entries"] = tuple(map(entry_reply, islice(entries, limit)))
        groups = sorted(stream.groups.items())
        fields[b"groups"] = tuple([_describe_group_full(stream, *item, limit) for item in groups])
        return MapReply.of(fields)
    first = next(entries.between(FIRST_ID, AFTER_LAST_ID), None)
    last = next(entries.between_reversed(FIRST_ID, AFTER_LAST_ID), None)
    fields[b"groups"] = len(stream.groups)
    fields[b"first-entry"] = None if first is None else entry_reply(first)
    fields[b"last-entry"] = None if last is None else entry_reply(last)
    return MapReply.of(fields)


def _describe_group_full(
    stream: Stream, group_name: bytes, group: ConsumerGroup, limit: int | None
) -> Reply:
    """Describe a group for XINFO STREAM FULL, with at most `limit` entries per pending list."""
    deliveries = [Delivery.decode(record) for record in islice(group.pending, limit)]
    consumers = sorted(group.consumers.items())
    return MapReply.of(
        {
            b"name": group_name,
            b"last-delivered-id": format_id(group.last_id),
            b"entries-read": _none_if_unknown(group.entries_read),
            b"lag": _lag(stream, group),
            b"pel-count": len(group.pending),
            b"nacked-count": group.released_count,
            b"pending": tuple(
                [
                    (
                        format_id(delivery.stream_id),
                        delivery.consumer,
                        delivery.reported_time_ms,
                        delivery.delivery_count,
                    )
                    for delivery in deliveries
                ]
            ),
            b"consumers": tuple(
                [_describe_consumer_full(group, *item, limit) for item in consumers]
            ),
        }
    )


def _describe_consumer_full(
    group: ConsumerGroup, consumer_name: bytes, consumer: Consumer, limit: int | None
) -> Reply:
    """Describe a consumer for XINFO STREAM FULL, with at most `limit` pending entries."""
    records = [group.pending.get(stream_id) for stream_id in islice(consumer.pending, limit)]
    deliveries = [Delivery.decode(record) for record in records if record is not None]
    return MapReply.of(
        {
            b"name": consumer_name,
            b"seen-time": consumer.seen_ms,
            b"active-time": consumer.active_ms,
            b"pel-count": len(consumer.pending),
            b"pending": tuple(
                [
                    (format_id(delivery.stream_id), delivery.time_ms, delivery.delivery_count)
                    for delivery in deliveries
                ]
            ),
        }
    )
