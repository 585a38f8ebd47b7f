"""XCLAIM and XAUTOCLAIM give entries that one consumer has not acknowledged to another; XNACK releases entries.

Responsible for which pending entries change hands, and for what the group remembers of that. When XCLAIM or
XAUTOCLAIM finds that a pending entry was deleted, the group forgets the entry.
"""

from itertools import islice
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.options import count_parser, read_at_least, read_count, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import entry_reply, read_start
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

_DEFAULT_CLAIM_COUNT: Final = 100  # entries by XAUTOCLAIM; Redis's, too
_CLAIM_COUNT_MAX: Final = (2**63 - 1) // 16
_SCANNED_PER_CLAIM: Final = 10  # by XAUTOCLAIM, for each that it may claim

_READ_COUNT: Final = count_parser(1, errors.CLAIM_COUNT_NOT_POSITIVE, _CLAIM_COUNT_MAX)


@command(
    "XCLAIM key group consumer min-idle-time id ... [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
    "write fast; update; 5.0.0",
    "Hand pending entries to another consumer",
)
def xclaim(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    key, name, consumer, idle = arguments[1:5]
    require_group(keyspace, key, name)
    least_ms = _read_number(idle, "min-idle-time", "XCLAIM")
    ids: list[StreamId] = []
    for text in arguments[5:]:
        stream_id = parse_id(text)
        if stream_id is None:
            break
        ids.append(stream_id)
    claim = _Claim(consumer, least_ms, stamp_ms)
    claim.read(arguments[5 + len(ids) :])
    stream = keyspace.get_for_update(key, Stream)
    group = stream.groups[name]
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


def _read_number(text: bytes, argument: str, command_name: str) -> int:
    number = parse_integer(text)
    if number is None:
        raise CommandError(errors.invalid_claim_argument(argument, command_name))
    return number


@attrs.define
class _Claim:
    """What XCLAIM and XAUTOCLAIM make of pending entries."""

    consumer: bytes  # that gets them
    min_idle_ms: int  # since the last delivery
    stamp_ms: int
    delivered_ms: int | None = None  # IDLE, TIME: when the entry shall have been delivered
    delivery_count: int = UNKNOWN  # RETRYCOUNT
    is_forced: bool = False  # FORCE: takes entries that are not pending, too
    is_just_id: bool = False  # JUSTID: the entries are not shown, nor counted as delivered
    last_id: StreamId = FIRST_ID  # LASTID: of the group, at least

    def read(self, options: Request) -> None:
        """Read the options of XCLAIM."""
        words = iter(options)
        for word in words:
            option = word.upper()
            if option == b"FORCE":
                self.is_forced = True
            elif option == b"JUSTID":
                self.is_just_id = True
            else:
                argument = next(words, None)
                if argument is None or option not in _CLAIM_OPTIONS:
                    raise CommandError(errors.unknown_option("XCLAIM", word))
                self._read_argument(option, argument)

    def _read_argument(self, option: bytes, argument: bytes) -> None:
        if option == b"LASTID":
            self.last_id = read_id(argument)
            return
        number = _read_number(argument, f"{option.decode()} option", "XCLAIM")
        if option == b"RETRYCOUNT":
            self.delivery_count = number
        else:
            self.delivered_ms = number if option == b"TIME" else self.stamp_ms - number

    def is_idle_enough(self, delivery: Delivery) -> bool:
        """Tell if a pending entry has been idle for long enough."""
        return self.min_idle_ms <= 0 or self.stamp_ms - delivery.time_ms >= self.min_idle_ms

    def transfer(self, stream: Stream, group: ConsumerGroup, delivery: Delivery) -> Reply:
        """Give a pending entry to the consumer, and show it."""
        time_ms = self.stamp_ms
        if self.delivered_ms is not None and 0 <= self.delivered_ms <= self.stamp_ms:
            time_ms = self.delivered_ms
        count = self.delivery_count
        if count < 0:
            count = delivery.delivery_count if self.is_just_id else delivery.next_count
        stream_id = delivery.stream_id
        stream.deliver(group, Delivery(stream_id, time_ms, count, self.consumer))
        group.consumers[self.consumer].active_ms = self.stamp_ms
        record = stream.entries.get(stream_id)
        assert record is not None, "deleted entries are not claimed"
        return format_id(record) if self.is_just_id else entry_reply(record)


_CLAIM_OPTIONS: Final = (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID")


@command(
    "XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]",
    "write fast; delete; 6.2.0",
    "Hand entries that were pending for long to another consumer",
)
def xautoclaim(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    key, name, consumer, idle, first = arguments[1:6]
    least_ms = _read_number(idle, "min-idle-time", "XAUTOCLAIM")
    first_id = read_start(first)
    claim = _Claim(consumer, least_ms, stamp_ms)
    options = read_options(arguments, COUNT=_READ_COUNT)
    claim.is_just_id, count = "JUSTID" in options, options.get_int("COUNT", _DEFAULT_CLAIM_COUNT)
    require_group(keyspace, key, name)
    stream = keyspace.get_for_update(key, Stream)
    stream.touch_consumer(stream.groups[name], consumer, stamp_ms)
    reply = _claim_from(stream, stream.groups[name], claim, first_id, count)
    keyspace.save_collection(key, stream)
    return reply


def _claim_from(
    stream: Stream, group: ConsumerGroup, claim: _Claim, first_id: StreamId, count: int
) -> Reply:
    """Claim up to `count` pending entries, but look at no more than some for each."""
    looked_at_max = count * _SCANNED_PER_CLAIM
    records = list(islice(group.pending.between(first_id, AFTER_LAST_ID), looked_at_max + 1))
    claimed: list[Reply] = []
    deleted: list[Reply] = []
    for number, record in enumerate(records):
        if number == looked_at_max or len(claimed) + len(deleted) == count:
            return format_id(record), tuple(claimed), tuple(deleted)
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
    key, name, mode = arguments[1:4]
    require_group(keyspace, key, name)
    if mode.upper() not in _RELEASE_MODES:
        return errors.INVALID_XNACK_MODE
    release = _Release(mode.upper(), stamp_ms)
    release.read(arguments[4:])
    stream = keyspace.get_for_update(key, Stream)
    group = stream.groups[name]

    def release_all() -> "Steps[Reply]":
        count = 0
        for number, stream_id in enumerate(release.ids, 1):
            count += release.release(stream, group, stream_id)
            if number % ELEMENTS_PER_STEP == 0:
                yield
        if count:
            keyspace.save_collection(key, stream)
        return count

    return run_or_defer(release_all(), len(release.ids))


# What becomes of the number of deliveries: one less, the same, or as many as can be counted.
_RELEASE_MODES: Final = (b"SILENT", b"FAIL", b"FATAL")
_IDS_MAX: Final = 2**31 - 1


@attrs.define
class _Release:
    """What XNACK makes of entries, as far as its words have been read."""

    mode: bytes
    stamp_ms: int
    ids: list[StreamId] = attrs.field(factory=list)
    delivery_count: int | None = None  # RETRYCOUNT: replaces what the mode says
    is_forced: bool = False  # FORCE: releases entries that are not pending, too

    def read(self, words: Request) -> None:
        """Read what comes behind the mode."""
        texts: Request = ()
        at = 0
        while at < len(words):
            word, rest = words[at].upper(), words[at + 1 :]
            at += 1
            if word == b"IDS" and rest:
                count = read_count(rest[0], 1, errors.XNACK_ID_COUNT_NOT_POSITIVE, _IDS_MAX)
                if count >= len(rest):
                    raise CommandError(errors.XNACK_WRONG_ID_COUNT)
                texts = rest[1 : 1 + count]
                at += 1 + count
            elif word == b"RETRYCOUNT" and rest:
                self.delivery_count = read_at_least(rest[0], 0, errors.NEGATIVE_RETRY_COUNT)
                at += 1
            elif word == b"FORCE":
                self.is_forced = True
            else:
                raise CommandError(errors.unknown_option("XNACK", words[at - 1]))
        if not texts:
            raise CommandError(errors.XNACK_MISSING_IDS)
        self.ids = [read_id(text) for text in texts]

    def release(self, stream: Stream, group: ConsumerGroup, stream_id: StreamId) -> bool:
        """Take an entry from its consumer; True if the entry was pending, or is now."""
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
