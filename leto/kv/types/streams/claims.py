"""Commands that change the owner of pending stream entries: XCLAIM, XAUTOCLAIM and XNACK.

XCLAIM and XAUTOCLAIM transfer unacknowledged entries to another consumer. If such an entry has been
deleted from the stream, they remove it from the pending entries list instead. XNACK releases
entries, so that any consumer can claim them.
"""

from itertools import islice
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.options import (
    count_parser,
    read_at_least,
    read_integer_in_range,
    read_options,
)
from leto.kv.commands.table import CommandGroup, always
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import (
    entry_reply,
    read_start,
    reserve_entries_reply,
)
from leto.kv.types.streams.consumer_groups import find_delivery, require_group
from leto.kv.types.streams.records import (
    AFTER_LAST_ID,
    FIRST_ID,
    StreamId,
    format_id,
    parse_id,
    read_id,
)
from leto.kv.types.streams.value import UNKNOWN, ConsumerGroup, Delivery, Stream
from leto.resp import INTEGER_MAX, Reply, Request, parse_integer
from leto.steps import ELEMENTS_PER_STEP, Incremental, Steps, run_or_defer

command = CommandGroup("stream")

_DEFAULT_CLAIM_COUNT: Final = 100  # XAUTOCLAIM's default COUNT, as in Redis
_CLAIM_COUNT_MAX: Final = (2**63 - 1) // 16
_SCANNED_PER_CLAIM: Final = 10  # XAUTOCLAIM scans at most this many times COUNT entries

_parse_claim_count: Final = count_parser(1, errors.CLAIM_COUNT_NOT_POSITIVE, _CLAIM_COUNT_MAX)


@command(
    "XCLAIM key group consumer min-idle-time id ... [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
    "write fast; update; 5.0.0",
    "Transfer pending entries to another consumer",
    needs_memory_check=always,
)
def xclaim(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Transfer the listed pending entries to a consumer, and return those that were claimed.

    An entry is claimed if it has been idle long enough. With FORCE, an entry that is not pending is
    claimed too, starting from a delivery count of 1. An entry that was deleted from the stream is
    removed from the pending list.
    """
    key, group_name, consumer, min_idle_text = arguments[1:5]
    require_group(keyspace, key, group_name)
    min_idle_ms = _read_number(min_idle_text, "min-idle-time", "XCLAIM")
    ids: list[StreamId] = []
    for text in arguments[5:]:
        stream_id = parse_id(text)
        if stream_id is None:
            break
        ids.append(stream_id)
    claim = _Claim(consumer, min_idle_ms, stamp_ms)
    claim.read(arguments[5 + len(ids) :])
    stream = keyspace.get_for_update(key, Stream)
    if not claim.is_just_id:  # an id may be repeated, and its entry is copied each time
        keyspace.meter.reserve_temporary(sum([len(stream.entries.get(id_) or b"") for id_ in ids]))
    group = stream.writable_group(group_name)
    group.last_id = max(group.last_id, claim.last_id)
    stream.touch_consumer(group, consumer, stamp_ms)
    claimed = []
    for stream_id in ids:
        delivery = find_delivery(group, stream_id)
        if stream.entries.get(stream_id) is None:
            stream.acknowledge(group, stream_id)
        elif delivery is not None and claim.is_idle_enough(delivery):
            claimed.append(claim.transfer(stream, group, delivery))
        elif delivery is None and claim.is_forced:
            claimed.append(
                claim.transfer(stream, group, Delivery(stream_id, stamp_ms, 1, consumer))
            )
    keyspace.save_collection(key, stream)
    return tuple(claimed)


def _read_number(text: bytes, argument_name: str, command_name: str) -> int:
    """Parse an integer, or raise a `CommandError` that names the argument and the command."""
    number = parse_integer(text)
    if number is None:
        raise CommandError(errors.invalid_claim_argument(argument_name, command_name))
    return number


@attrs.define
class _Claim:
    """The options of an XCLAIM or XAUTOCLAIM request, and the transfer of entries under them."""

    consumer: bytes  # the new owner
    min_idle_ms: int  # minimum time since the last delivery
    stamp_ms: int
    delivered_ms: int | None = None  # IDLE or TIME: the delivery time to record
    delivery_count: int = UNKNOWN  # RETRYCOUNT
    is_forced: bool = False  # FORCE: also claim entries that are not pending
    is_just_id: bool = False  # JUSTID: return only ids, and do not increment delivery counts
    last_id: StreamId = FIRST_ID  # LASTID: raise the group's last delivered id to this

    def read(self, options: Request) -> None:
        """Parse the options that follow the ids of XCLAIM."""
        remaining = iter(options)
        for arg in remaining:
            option = arg.upper()
            if option == b"FORCE":
                self.is_forced = True
            elif option == b"JUSTID":
                self.is_just_id = True
            else:
                argument = next(remaining, None)
                if argument is None or option not in _CLAIM_OPTIONS:
                    raise CommandError(errors.unknown_option("XCLAIM", arg))
                self._read_argument(option, argument)

    def _read_argument(self, option: bytes, argument: bytes) -> None:
        """Parse the value of LASTID, RETRYCOUNT, TIME or IDLE."""
        if option == b"LASTID":
            self.last_id = read_id(argument)
            return
        number = _read_number(argument, f"{option.decode()} option", "XCLAIM")
        if option == b"RETRYCOUNT":
            self.delivery_count = number
        else:
            self.delivered_ms = number if option == b"TIME" else self.stamp_ms - number

    def is_idle_enough(self, delivery: Delivery) -> bool:
        """Return whether at least `min_idle_ms` have passed since the entry's last delivery."""
        return self.min_idle_ms <= 0 or self.stamp_ms - delivery.time_ms >= self.min_idle_ms

    def transfer(self, stream: Stream, group: ConsumerGroup, delivery: Delivery) -> Reply:
        """Assign a pending entry to the claiming consumer, and return it (or its id) for the reply.

        The delivery time becomes now and the delivery count increases, unless options override
        that.
        """
        time_ms = self.stamp_ms
        if self.delivered_ms is not None and 0 <= self.delivered_ms <= self.stamp_ms:
            time_ms = self.delivered_ms
        count = self.delivery_count
        if count < 0:
            count = delivery.delivery_count if self.is_just_id else delivery.next_delivery_count
        stream_id = delivery.stream_id
        stream.deliver(group, Delivery(stream_id, time_ms, count, self.consumer))
        group.writable_consumer(self.consumer).active_ms = self.stamp_ms
        record = stream.entries.get(stream_id)
        assert record is not None, "deleted entries are not claimed"
        return format_id(record) if self.is_just_id else entry_reply(record)


_CLAIM_OPTIONS: Final = (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID")


@command(
    "XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]",
    "write fast; delete; 6.2.0",
    "Transfer idle pending entries to another consumer",
    needs_memory_check=always,
)
def xautoclaim(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    """Claim up to COUNT idle pending entries from a start id; reply as `_claim_from` does.

    `reserve_entries_reply` reserves the reply's memory. A long scan runs in steps.
    """
    key, group_name, consumer, min_idle_text, start_text = arguments[1:6]
    min_idle_ms = _read_number(min_idle_text, "min-idle-time", "XAUTOCLAIM")
    first_id = read_start(start_text)
    claim = _Claim(consumer, min_idle_ms, stamp_ms)
    options = read_options(arguments, COUNT=_parse_claim_count)
    claim.is_just_id, count = "JUSTID" in options, options.get_int("COUNT", _DEFAULT_CLAIM_COUNT)
    pending_count = len(require_group(keyspace, key, group_name).pending)
    stream = keyspace.get_for_update(key, Stream)
    reserve_entries_reply(keyspace, stream, min(count, pending_count))

    def claim_in_steps() -> Steps[Reply]:
        group = stream.writable_group(group_name)
        stream.touch_consumer(group, consumer, stamp_ms)
        reply = yield from _claim_from(stream, group, claim, first_id, count)
        keyspace.save_collection(key, stream)
        return reply

    return run_or_defer(claim_in_steps(), min(count * _SCANNED_PER_CLAIM, pending_count))


def _claim_from(
    stream: Stream, group: ConsumerGroup, claim: _Claim, first_id: StreamId, count: int
) -> Steps[Reply]:
    """Scan the pending entries from `first_id`, and claim those that are idle, for XAUTOCLAIM.

    Stop after `count` claimed or deleted entries, or after scanning `_SCANNED_PER_CLAIM` times that
    many. Return the next cursor (0-0 at the end), the claimed entries, and the ids of deleted
    entries.
    """
    scanned_max = count * _SCANNED_PER_CLAIM
    records = list(islice(group.pending.between(first_id, AFTER_LAST_ID), scanned_max + 1))
    claimed: list[Reply] = []
    deleted: list[Reply] = []
    for scanned_count, record in enumerate(records):
        if scanned_count == scanned_max or len(claimed) + len(deleted) == count:
            return format_id(record), tuple(claimed), tuple(deleted)
        if scanned_count and scanned_count % ELEMENTS_PER_STEP == 0:
            yield
        delivery = Delivery.decode(record)
        if stream.entries.get(delivery.stream_id) is None:
            stream.acknowledge(group, delivery.stream_id)
            deleted.append(format_id(record))
        elif claim.is_idle_enough(delivery):
            claimed.append(claim.transfer(stream, group, delivery))
    return format_id(FIRST_ID), tuple(claimed), tuple(deleted)


@command(
    "XNACK key group (SILENT | FAIL | FATAL) IDS numids id ... [RETRYCOUNT count] [FORCE]",
    "write fast; update; 8.8.0",
    "Release pending entries, so that any consumer can claim the entries at once",
    level=4,
)
def xnack(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    """Release pending entries from their consumers, and return how many were released.

    They stay pending, and any consumer can claim them at once. Many ids take several steps.
    """
    key, group_name, mode = arguments[1:4]
    require_group(keyspace, key, group_name)
    if mode.upper() not in _RELEASE_MODES:
        return errors.INVALID_XNACK_MODE
    release = _Release(mode.upper(), stamp_ms)
    release.read(arguments[4:])
    stream = keyspace.get_for_update(key, Stream)
    group = stream.writable_group(group_name)

    def release_all() -> Steps[Reply]:
        released_count = 0
        for done_count, stream_id in enumerate(release.ids, 1):
            released_count += release.release(stream, group, stream_id)
            if done_count % ELEMENTS_PER_STEP == 0:
                yield
        if released_count:
            keyspace.save_collection(key, stream)
        return released_count

    return run_or_defer(release_all(), len(release.ids))


# SILENT decrements the delivery count, FAIL keeps it, and FATAL sets it to the maximum.
_RELEASE_MODES: Final = (b"SILENT", b"FAIL", b"FATAL")
_IDS_MAX: Final = 2**31 - 1


@attrs.define
class _Release:
    """The options of an XNACK request, and the release of entries under them."""

    mode: bytes
    stamp_ms: int
    ids: list[StreamId] = attrs.field(factory=list)
    delivery_count: int | None = None  # RETRYCOUNT: overrides the mode
    is_forced: bool = False  # FORCE: also release entries that are not pending

    def read(self, args: Request) -> None:
        """Parse the arguments after the mode: IDS, RETRYCOUNT and FORCE, in any order."""
        id_texts: Request = ()
        index = 0
        while index < len(args):
            option = args[index].upper()
            index += 1
            if option == b"IDS" and index < len(args):
                count = read_integer_in_range(
                    args[index], 1, errors.XNACK_ID_COUNT_NOT_POSITIVE, _IDS_MAX
                )
                id_texts = args[index + 1 : index + 1 + count]
                if len(id_texts) < count:
                    raise CommandError(errors.XNACK_WRONG_ID_COUNT)
                index += 1 + count
            elif option == b"RETRYCOUNT" and index < len(args):
                self.delivery_count = read_at_least(args[index], 0, errors.NEGATIVE_RETRY_COUNT)
                index += 1
            elif option == b"FORCE":
                self.is_forced = True
            else:
                raise CommandError(errors.unknown_option("XNACK", args[index - 1]))
        if not id_texts:
            raise CommandError(errors.XNACK_MISSING_IDS)
        self.ids = [read_id(text) for text in id_texts]

    def release(self, stream: Stream, group: ConsumerGroup, stream_id: StreamId) -> bool:
        """Mark an entry as pending without an owner, and adjust its delivery count.

        RETRYCOUNT (`self.delivery_count`) sets the count. Otherwise the mode SILENT decrements it,
        FAIL keeps it, and FATAL sets it to the maximum. Return False and do nothing if the entry is
        not pending, unless FORCE is given and the entry exists.
        """
        delivery = find_delivery(group, stream_id)
        if delivery is None and not (self.is_forced and stream.entries.get(stream_id)):
            return False
        count = 0 if delivery is None else delivery.delivery_count
        if self.delivery_count is not None:
            count = self.delivery_count
        elif self.mode == b"SILENT":
            count = max(count - 1, 0)
        elif self.mode == b"FATAL":
            count = INTEGER_MAX
        stream.deliver(group, Delivery.make_released(stream_id, self.stamp_ms, count))
        return True
