"""The commands on groups of consumers: XGROUP, XREADGROUP, XACK, XPENDING.

Responsible for what each does and answers. Deliveries are dated by `stamp_ms`, the log's time; reads
tell how long ago one was at the reader's stamp.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_at_least, read_integer
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import apply_to_ids, entry_reply, read_bounds
from leto.kv.types.streams.records import (
    AFTER_LAST_ID,
    FIRST_ID,
    ID_BYTES,
    LAST_ID,
    StreamId,
    format_id,
    next_id,
    read_id,
)
from leto.kv.types.streams.value import UNKNOWN, ConsumerGroup, Delivery, Stream
from leto.kv.types.streams.xread import XreadOptions
from leto.resp import NULL_ARRAY, OK, MapReply, Reply, Request
from leto.steps import ELEMENTS_PER_STEP, Incremental, Steps, collect, run_or_defer

command = CommandGroup("stream")

_RANGE_ARGUMENTS: Final = 3  # of XPENDING: first last count

command("XGROUP", "write; 5.0.0", "Manage consumer groups")


@command(
    "XGROUP CREATE key group (id | $) [MKSTREAM] [ENTRIESREAD entries-read]",
    "denyoom; insert; 5.0.0",
    "Create a consumer group",
)
def _xgroup_create(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    makes_stream = any(word.upper() == b"MKSTREAM" for word in arguments[5:])
    rest = tuple([word for word in arguments[5:] if word.upper() != b"MKSTREAM"])
    entries_read = _read_entries_read(arguments[1], rest)
    key, name, text = arguments[2:5]
    if not makes_stream and keyspace.get(key) is None:
        return errors.XGROUP_WITHOUT_KEY
    stream = keyspace.get_for_update(key, Stream)
    last_id = stream.last_id if text == b"$" else read_id(text)
    if name in stream.groups:
        return errors.GROUP_EXISTS
    stream.add_group(
        name, ConsumerGroup(last_id, _clamp_entries_read(keyspace, stream, entries_read))
    )
    keyspace.save_collection(key, stream)
    return OK


@command(
    "XGROUP SETID key group (id | $) [ENTRIESREAD entries-read]",
    "update; 5.0.0",
    "Set the last id that a group has delivered",
)
def _xgroup_setid(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    entries_read = _read_entries_read(arguments[1], arguments[5:])
    stream, group = _open_group(keyspace, arguments)
    text = arguments[4]
    ends = {b"$": stream.last_id, b"-": FIRST_ID, b"+": LAST_ID}
    last_id = ends[text] if text in ends else read_id(text)
    group.last_id, group.entries_read = last_id, _clamp_entries_read(keyspace, stream, entries_read)
    keyspace.save_collection(arguments[2], stream)
    return OK


def _clamp_entries_read(keyspace: Keyspace, stream: Stream, entries_read: int) -> int:
    """How many entries a group has read, as a client says, but not more than were ever added."""
    if keyspace.command_level < NEWEST_OPTIONS_LEVEL:
        return entries_read
    return min(entries_read, stream.added_count)


def _read_entries_read(subcommand: bytes, words: Request) -> int:
    """Read [ENTRIESREAD count]; the last one counts."""
    entries_read = UNKNOWN
    for word, text in zip(words[::2], (*words[1::2], None), strict=False):
        if word.upper() != b"ENTRIESREAD" or text is None:
            raise CommandError(errors.wrong_subcommand("xgroup", subcommand))
        entries_read = read_at_least(text, UNKNOWN, errors.NEGATIVE_ENTRIES_READ)
    return entries_read


def _open_group(keyspace: Keyspace, arguments: Request) -> tuple[Stream, ConsumerGroup]:
    """Return the stream and the group that a subcommand of XGROUP names, to be changed."""
    key, name = arguments[2:4]
    required(keyspace.get(key), errors.XGROUP_WITHOUT_KEY)
    stream = keyspace.get_for_update(key, Stream)
    group = stream.groups.get(name)
    if group is None:
        raise CommandError(errors.no_group_of_key(key, name))
    return stream, group


@command("XGROUP CREATECONSUMER key group consumer", "denyoom; insert; 6.2.0", "Create a consumer")
def _xgroup_createconsumer(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    stream, group = _open_group(keyspace, arguments)
    if arguments[4] in group.consumers:
        return 0
    stream.touch_consumer(group, arguments[4], stamp_ms)
    keyspace.save_collection(arguments[2], stream)
    return 1


@command(
    "XGROUP DELCONSUMER key group consumer",
    "delete; 5.0.0",
    "Delete a consumer and return how many entries it had pending",
)
def _xgroup_delconsumer(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    stream, group = _open_group(keyspace, arguments)
    if arguments[4] not in group.consumers:
        return 0
    pending_count = stream.remove_consumer(group, arguments[4])
    keyspace.save_collection(arguments[2], stream)
    return pending_count


@command("XGROUP DESTROY key group", "delete; 5.0.0", "Delete a consumer group")
def _xgroup_destroy(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key, name = arguments[2:4]
    if keyspace.get(key) is None:
        return errors.XGROUP_WITHOUT_KEY
    stream = keyspace.get_for_update(key, Stream)
    if not stream.remove_group(name):
        return 0
    keyspace.save_collection(key, stream)
    return 1


@command(
    "XREADGROUP (GROUP group consumer) [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key ... id ...",
    "write blocking; RO access; 5.0.0",
    "Deliver entries to a consumer of a group, or wait for new ones",
    differs="A client that waits with `CLAIM` gets new entries, but no entries that become idle while it waits.",
)
def xreadgroup(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    reading = XreadOptions(keyspace.command_level)
    reading.read(arguments, is_group=True)
    if reading.claim_min_idle_ms is not None and keyspace.command_level < NEWEST_OPTIONS_LEVEL:
        return errors.SYNTAX
    assert reading.group is not None, "it was read"
    after_ids: list[StreamId] = []
    for key, text in reading.streams:
        require_group(keyspace, key, reading.group, " in XREADGROUP with GROUP option")
        if text == b"$":
            return errors.DOLLAR_WITH_GROUP
        if text == b"+":
            return errors.PLUS_WITH_GROUP
        after_ids.append(LAST_ID if text == b">" else read_id(text))  # the last id means `>`, too
    entry_count = sum([len(keyspace.get(key) or ()) for key, _ in reading.streams])
    count = entry_count if reading.count is None else min(reading.count, entry_count)
    return run_or_defer(_deliver(keyspace, reading, after_ids, stamp_ms), count)


def _deliver(
    keyspace: Keyspace, reading: XreadOptions, after_ids: list[StreamId], stamp_ms: int
) -> Steps[Reply]:
    assert reading.group is not None, "it was read"
    found: list[tuple[Reply, Reply]] = []
    for (key, _), after_id in zip(reading.streams, after_ids, strict=True):
        stream = keyspace.get_for_update(key, Stream)
        group = stream.groups[reading.group]
        stream.touch_consumer(group, reading.consumer, stamp_ms)
        if after_id != LAST_ID:
            reading.claim_min_idle_ms = None  # from here on nothing is claimed, as in Redis
            again = _redeliver_pending(stream, group, reading, next_id(after_id), stamp_ms)
            found.append((key, tuple((yield from collect(again)))))
        elif reading.claim_min_idle_ms is not None:
            entries = yield from _claim_and_deliver_new(stream, group, reading, stamp_ms)
            found += [(key, tuple(entries))] if entries else []
        elif stream.entries.last_id > group.last_id:
            new = _deliver_new(stream, group, reading, reading.count, stamp_ms)
            found.append((key, tuple((yield from collect(new)))))
        keyspace.save_collection(key, stream)
    return MapReply(tuple(found), is_nested=True) if found else NULL_ARRAY


def _claim_and_deliver_new(
    stream: Stream, group: ConsumerGroup, reading: XreadOptions, stamp_ms: int
) -> Steps[list[Reply]]:
    """Deliver what was idle for long enough, the longest first, and then what is new.

    With each entry comes for how long it was idle, and how often it had been delivered.
    """
    assert reading.claim_min_idle_ms is not None, "it was read"
    idle = [
        delivery
        for delivery in (yield from collect(map(Delivery.decode, group.pending)))
        if stamp_ms - delivery.time_ms >= reading.claim_min_idle_ms
        and stream.entries.get(delivery.stream_id) is not None
    ]
    idle.sort(key=lambda delivery: (delivery.time_ms, delivery.stream_id))
    entries: list[Reply] = []
    for delivery in islice(idle, reading.count):
        record = stream.entries.get(delivery.stream_id)
        assert record is not None, "it was just there"
        again = Delivery(delivery.stream_id, stamp_ms, delivery.next_count, reading.consumer)
        stream.deliver(group, again)
        group.consumers[reading.consumer].active_ms = stamp_ms
        idle_ms = stamp_ms - delivery.reported_time_ms
        entries.append((*entry_reply(record), idle_ms, delivery.delivery_count))
        if len(entries) % ELEMENTS_PER_STEP == 0:
            yield
    count_left = None if reading.count is None else reading.count - len(entries)
    new = _deliver_new(stream, group, reading, count_left, stamp_ms)
    entries += [(*entry, 0, 0) for entry in (yield from collect(new))]
    return entries


def require_group(keyspace: Keyspace, key: bytes, name: bytes, where: str = "") -> ConsumerGroup:
    """Return a group to be read; the command ends with NOGROUP if there is none."""
    stream = keyspace.get_collection(key, Stream)
    if stream is None or name not in stream.groups:
        raise CommandError(errors.no_group(key, name, where))
    return stream.groups[name]


def _deliver_new(
    stream: Stream, group: ConsumerGroup, reading: XreadOptions, count: int | None, stamp_ms: int
) -> Iterator[tuple[Reply, ...]]:
    """Deliver what no consumer of the group has got."""
    new = stream.entries.between(next_id(group.last_id), AFTER_LAST_ID)
    for record in islice(new, count):
        is_behind = group.last_id < stream.entries.first_id  # entries that it has not read are gone
        group.last_id = record[:ID_BYTES]
        is_known = group.entries_read != UNKNOWN and not stream.has_gap_from(group.last_id)
        if reading.command_level >= NEWEST_OPTIONS_LEVEL:  # XSETID may have lowered the count
            is_known = is_known and not is_behind and group.entries_read < stream.added_count
        if is_known:
            group.entries_read += 1
        else:
            group.entries_read = stream.count_added_until(group.last_id)
        if not reading.is_noack:
            stream.deliver(group, Delivery(group.last_id, stamp_ms, 1, reading.consumer))
            group.consumers[reading.consumer].active_ms = stamp_ms
        yield entry_reply(record)


def _redeliver_pending(
    stream: Stream, group: ConsumerGroup, reading: XreadOptions, first_id: StreamId, stamp_ms: int
) -> Iterator[Reply]:
    """Deliver again what the consumer has not acknowledged; null stands for a deleted entry."""
    pending = group.consumers[reading.consumer].pending.between(first_id, AFTER_LAST_ID)
    for stream_id in list(islice(pending, reading.count)):
        record = stream.entries.get(stream_id)
        if record is None:
            yield format_id(stream_id), NULL_ARRAY
            continue
        delivery = find_delivery(group, stream_id)
        assert delivery is not None, "the group knows what its consumers have"
        stream.deliver(
            group,
            delivery._replace(time_ms=stamp_ms, delivery_count=delivery.next_count),
        )
        yield entry_reply(record)


def find_delivery(group: ConsumerGroup, stream_id: StreamId) -> Delivery | None:
    """Return what a group remembers of an entry, None if that is not pending."""
    record = group.pending.get(stream_id)
    return None if record is None else Delivery.decode(record)


@command("XACK key group id ...", "write fast; update; 5.0.0", "Acknowledge entries")
def xack(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    key, name = arguments[1:3]
    found = keyspace.get_collection(key, Stream)
    if found is None or name not in found.groups:
        return 0
    stream = keyspace.get_for_update(key, Stream)
    acknowledge = partial(stream.acknowledge, stream.groups[name])
    return run_or_defer(
        apply_to_ids(keyspace, key, stream, acknowledge, arguments[3:]), len(arguments)
    )


@command(
    "XPENDING key group [[IDLE min-idle-time] start end count [consumer]]",
    "readonly; 5.0.0",
    "List the entries that a group has not acknowledged",
)
def xpending(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    key, name, *rest = arguments[1:]
    least_ms = 0
    if rest and not _RANGE_ARGUMENTS <= len(rest) <= 2 * _RANGE_ARGUMENTS:
        return errors.SYNTAX
    if rest and rest[0].upper() == b"IDLE":
        least_ms, rest = read_integer(rest[1]), rest[2:]
        if len(rest) < _RANGE_ARGUMENTS:
            return errors.SYNTAX
    count = read_integer(rest[2]) if rest else 0
    bounds = read_bounds(rest[0], rest[1]) if rest else (FIRST_ID, AFTER_LAST_ID)
    group = require_group(keyspace, key, name)
    if not rest:
        return _pending_summary(group)
    pending = group.pending
    if len(rest) > _RANGE_ARGUMENTS:
        consumer = group.consumers.get(rest[_RANGE_ARGUMENTS])
        if consumer is None:
            return ()
        pending = consumer.pending
    shown = _pending_replies(group, pending.between(*bounds), least_ms, stamp_ms)
    return tuple(islice(shown, max(count, 0)))


def _pending_summary(group: ConsumerGroup) -> Reply:
    if not len(group.pending):
        return 0, None, None, NULL_ARRAY
    counts = [
        (name, b"%d" % len(consumer.pending))
        for name, consumer in sorted(group.consumers.items())
        if len(consumer.pending)
    ]
    ends = format_id(group.pending.first_id), format_id(group.pending.last_id)
    return len(group.pending), *ends, tuple(counts)


def _pending_replies(
    group: ConsumerGroup, records: Iterable[bytes], least_ms: int, stamp_ms: int
) -> Iterator[Reply]:
    for record in records:
        delivery = find_delivery(group, record[:ID_BYTES])
        assert delivery is not None, "the group knows what its consumers have"
        idle_ms = max(stamp_ms - delivery.reported_time_ms, 0)
        if idle_ms >= least_ms:
            shown_ms = UNKNOWN if delivery.is_released else idle_ms
            yield format_id(record), delivery.consumer, shown_ms, delivery.delivery_count
