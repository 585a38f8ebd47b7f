"""A stream: entries in the order of their ids, and the groups of consumers that read them.

Responsible for the value, what it counts, and its place in snapshots. What commands make of it is
in `commands` and `consumer_groups`.

An entry is a record of its fields and values, a pending entry one of what its last delivery was.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import ClassVar, Final, NamedTuple, Self

import attrs

from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES, Collection
from leto.kv.types.streams.producers import Producers
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, Records, StreamId
from leto.resp import INTEGER_MAX, Request, Simple

UNKNOWN: Final = -1  # in place of a count or a time; Redis's, too

_LENGTH_BYTES: Final = 4
_DELIVERY: Final = struct.Struct(">16sqQ")
_RELEASED_MS: Final = -(2**62)  # what is added to the time at which XNACK has released an entry
_STATE: Final = struct.Struct(">16s16sQ")
_GROUP: Final = struct.Struct(">16sQ")
_CONSUMER: Final = struct.Struct(">qq")


class Delivery(NamedTuple):
    """What a group remembers of an entry that a consumer got and has not acknowledged.

    If XNACK has released the entry, no consumer has it: then `touch_consumer` is empty, and `time_ms` less than
    any time, but greater than that of entries that were released before.
    """

    stream_id: StreamId
    time_ms: int  # of the last delivery
    delivery_count: int
    consumer: bytes

    @classmethod
    def make_released(cls, stream_id: StreamId, stamp_ms: int, delivery_count: int) -> "Delivery":
        """What remains of a delivery after XNACK."""
        return cls(stream_id, _RELEASED_MS + stamp_ms, delivery_count, b"")

    @property
    def is_released(self) -> bool:
        """Whether no consumer has the entry."""
        return self.time_ms < 0

    @property
    def next_count(self) -> int:
        """How often the entry will have been delivered after the next time."""
        return min(self.delivery_count + 1, INTEGER_MAX)

    @property
    def reported_time_ms(self) -> int:
        """When the entry was delivered, as clients read it: 0 if no consumer has the entry."""
        return max(self.time_ms, 0)

    @classmethod
    def decode(cls, record: bytes) -> "Delivery":
        """Read it from its record."""
        stream_id, time_ms, delivery_count = _DELIVERY.unpack_from(record)
        return cls(stream_id, time_ms, delivery_count, record[_DELIVERY.size :])

    def encode(self) -> bytes:
        """Write its record."""
        return _DELIVERY.pack(*self[:3]) + self.consumer


@attrs.define
class Consumer:
    """A consumer of a group."""

    seen_ms: int  # when it last asked for entries
    active_ms: int = UNKNOWN  # when it last got one
    pending: Records = attrs.field(factory=Records)  # ids alone; written by `Stream`


@attrs.define
class ConsumerGroup:
    """Consumers that share the entries of a stream."""

    last_id: StreamId  # of the entries that were delivered
    entries_read: int = UNKNOWN  # of all that were ever added, those up to `last_id`
    pending: Records = attrs.field(factory=Records)  # of deliveries; written by `Stream`
    consumers: dict[bytes, Consumer] = attrs.field(factory=dict)  # written by `Stream`

    @property
    def size_bytes(self) -> int:
        """What deliveries and consumers occupy."""
        named = sum([_name_overhead_bytes(name) for name in self.consumers])
        listed = sum([consumer.pending.size_bytes for consumer in self.consumers.values()])
        return self.pending.size_bytes + named + listed

    @property
    def released_count(self) -> int:
        """How many pending entries no consumer has."""
        return len(self.pending) - sum([len(one.pending) for one in self.consumers.values()])

    def copy(self) -> "ConsumerGroup":
        """Return an independent copy."""
        consumers = {
            name: attrs.evolve(consumer, pending=consumer.pending.copy())
            for name, consumer in self.consumers.items()
        }
        return attrs.evolve(self, pending=self.pending.copy(), consumers=consumers)


class Stream(Collection):
    """Entries by id, and groups by name.

    A copy costs little, however many entries there are.
    """

    __slots__ = (
        "_has_state",
        "added_count",
        "entries",
        "groups",
        "last_id",
        "max_deleted_id",
        "producers",
    )

    type_name: ClassVar[Simple] = Simple("stream")
    code: ClassVar[int] = 5
    empty_bytes: ClassVar[int] = 450
    strings_per_element: ClassVar[int] = 1
    persists_when_empty: ClassVar[bool] = True

    def __init__(self) -> None:
        super().__init__()
        self.entries = Records()  # to be read; written by the methods here
        self.groups: dict[bytes, ConsumerGroup] = {}  # as `entries`
        # None: the stream has the usual settings, and remembers no id of a producer.
        self.producers: Producers | None = None
        self.last_id = FIRST_ID  # the greatest that was ever given, or what XSETID says
        self.max_deleted_id = FIRST_ID  # of the entries that XDEL took away
        self.added_count = 0  # of all entries there ever were
        self._has_state = False  # `load_checked` has read it: then no entry may follow

    def __len__(self) -> int:
        """How many entries there are."""
        return self.entries.count

    # Entries.

    def append(self, stream_id: StreamId, strings: Request) -> None:
        """Add an entry, fields with their values, whose id is greater than `last_id`."""
        self._append(encode_entry(stream_id, strings))

    def _append(self, record: bytes) -> None:
        before_bytes = self.entries.size_bytes
        self.entries.put(record)
        self.size_bytes += self.entries.size_bytes - before_bytes
        self.last_id = record[:ID_BYTES]
        self.added_count += 1

    def remove(self, stream_id: StreamId) -> bool:
        """Take an entry away; True if it was there."""
        before_bytes = self.entries.size_bytes
        if self.entries.remove(stream_id) is None:
            return False
        self.size_bytes += self.entries.size_bytes - before_bytes
        self.max_deleted_id = max(self.max_deleted_id, stream_id)
        return True

    def pop_first(self, count: int) -> "Stream":
        """Take the first entries away, and return them: many take their time to be freed."""
        taken = Stream()
        taken.generation = self.generation
        taken.entries = self.entries.pop_first(count)
        self.size_bytes -= taken.entries.size_bytes
        return taken

    def has_gap_from(self, stream_id: StreamId) -> bool:
        """Tell if XDEL took an entry from between others, that one or a later one."""
        return self.entries.first_id <= self.max_deleted_id >= stream_id and len(self) > 0

    def count_added_until(self, stream_id: StreamId) -> int:
        """Count the entries that were ever added up to that id, `UNKNOWN` if nothing tells."""
        if not self.added_count:
            return 0
        if stream_id == self.last_id or (not len(self) and stream_id < self.last_id):
            return self.added_count
        first_id = self.entries.first_id
        if stream_id > first_id or self.max_deleted_id >= first_id:
            return UNKNOWN
        return self.added_count - len(self) + (stream_id == first_id)

    # Entries that clients send again.

    def find_duplicate(self, producer: bytes, name: bytes, stamp_ms: int) -> StreamId | None:
        """Return the entry to which a producer gave this id, and count that the entry came again."""
        if self.producers is None:
            return None
        stream_id = self.producers.find(producer, name, stamp_ms)
        self.producers.duplicate_count += stream_id is not None
        return stream_id

    def add_idempotent_id(self, producer: bytes, name: bytes, stream_id: StreamId) -> None:
        """Remember an entry by the id that a producer gave it."""
        self._change_producers(lambda producers: producers.add(producer, name, stream_id))

    def expire_idempotent_ids(self, stamp_ms: int) -> None:
        """Forget the ids that producers gave long ago."""
        if self.producers is not None:
            self._change_producers(lambda producers: producers.remove_expired(stamp_ms))

    def configure_idempotency(self, duration_s: int | None, count_max: int | None) -> None:
        """Change how long, and how many, ids of producers are remembered."""
        self._change_producers(lambda producers: producers.configure(duration_s, count_max))

    def _change_producers(self, change: Callable[[Producers], None]) -> None:
        if self.producers is None:
            self.producers = Producers()
        before_bytes = self.producers.size_bytes
        change(self.producers)
        self.size_bytes += self.producers.size_bytes - before_bytes

    # Groups.

    def add_group(self, name: bytes, group: ConsumerGroup) -> None:
        """Add a group that has no consumers yet."""
        self.groups[name] = group
        self.size_bytes += _name_overhead_bytes(name)

    def remove_group(self, name: bytes) -> bool:
        """Take a group away with all it has; True if it was there."""
        group = self.groups.pop(name, None)
        if group is None:
            return False
        self.size_bytes -= _name_overhead_bytes(name) + group.size_bytes
        return True

    def touch_consumer(self, group: ConsumerGroup, name: bytes, stamp_ms: int) -> Consumer:
        """Return a consumer that asks for entries, a new one if there is none."""
        consumer = group.consumers.get(name)
        if consumer is None:
            consumer = group.consumers[name] = Consumer(stamp_ms)
            self.size_bytes += _name_overhead_bytes(name)
        consumer.seen_ms = stamp_ms
        return consumer

    def remove_consumer(self, group: ConsumerGroup, name: bytes) -> int:
        """Take a consumer away; return how many entries it had not acknowledged."""
        consumer = group.consumers.get(name)
        if consumer is None:
            return 0
        pending = list(consumer.pending)
        for stream_id in pending:
            self.acknowledge(group, stream_id)
        del group.consumers[name]
        self.size_bytes -= _name_overhead_bytes(name)
        return len(pending)

    def deliver(self, group: ConsumerGroup, delivery: Delivery) -> None:
        """Remember that a consumer got an entry, or released it, and forget the delivery before."""
        self.acknowledge(group, delivery.stream_id)
        before_bytes = group.pending.size_bytes
        group.pending.put(delivery.encode())
        self.size_bytes += group.pending.size_bytes - before_bytes
        if not delivery.is_released:
            pending = group.consumers[delivery.consumer].pending
            before_bytes = pending.size_bytes
            pending.put(delivery.stream_id)
            self.size_bytes += pending.size_bytes - before_bytes

    def acknowledge(self, group: ConsumerGroup, stream_id: StreamId) -> bool:
        """Forget that an entry was delivered; True if it was."""
        before_bytes = group.pending.size_bytes
        record = group.pending.remove(stream_id)
        if record is None:
            return False
        self.size_bytes += group.pending.size_bytes - before_bytes
        delivery = Delivery.decode(record)
        if not delivery.is_released:
            pending = group.consumers[delivery.consumer].pending
            before_bytes = pending.size_bytes
            pending.remove(stream_id)
            self.size_bytes += pending.size_bytes - before_bytes
        return True

    # As a whole.

    def copy(self) -> Self:
        """Return an independent copy of the entries and groups."""
        copy = type(self)()
        copy.entries = self.entries.copy()
        copy.groups = {name: group.copy() for name, group in self.groups.items()}
        copy.producers = None if self.producers is None else self.producers.copy()
        copy.last_id, copy.max_deleted_id = self.last_id, self.max_deleted_id
        copy.added_count, copy.size_bytes = self.added_count, self.size_bytes
        return copy

    @property
    def string_count(self) -> int:
        """The entries, the state, what producers have sent, and each group with its consumers and deliveries."""
        groups = self.groups.values()
        sent_count = 0 if self.producers is None else 1 + self.producers.idempotent_id_count
        group_counts = [1 + len(g.consumers) + len(g.pending) for g in groups]
        return len(self) + 1 + sent_count + sum(group_counts)

    def dump(self) -> Iterator[bytes]:
        """Each part behind a letter that says what it is."""
        yield from map(encode_entry_part, self.entries)
        yield encode_state_part(self.last_id, self.max_deleted_id, self.added_count)
        if self.producers is not None:
            yield from self.producers.dump()
        for name, group in self.groups.items():
            yield encode_group_part(name, group.last_id, group.entries_read)
            for consumer_name, consumer in group.consumers.items():
                yield encode_consumer_part(consumer_name, consumer.seen_ms, consumer.active_ms)
            yield from map(encode_delivery_part, group.pending)

    def load(self, strings: Sequence[bytes]) -> None:
        """Take in parts; consumers and deliveries belong to the last group."""
        for string in strings:
            part = string[1:]
            match string[:1]:
                case b"e":
                    self._append(part)
                case b"s":
                    self.last_id, self.max_deleted_id, self.added_count = _STATE.unpack(part)
                case b"p" | b"i":
                    self._load_producers_part(string)
                case b"g":
                    last_id, entries_read = _GROUP.unpack_from(part)
                    group = ConsumerGroup(last_id, entries_read + UNKNOWN)
                    self.add_group(part[_GROUP.size :], group)
                case b"c":
                    seen_ms, active_ms = _CONSUMER.unpack_from(part)
                    name = part[_CONSUMER.size :]
                    self.touch_consumer(self._last_group, name, seen_ms).active_ms = active_ms
                case _:
                    self.deliver(self._last_group, Delivery.decode(part))

    def _load_producers_part(self, string: bytes) -> None:
        self._change_producers(lambda producers: producers.load(string))

    @classmethod
    def is_valid_dump(cls, strings: Sequence[bytes]) -> bool:
        """Whole parts in the order of `dump`, where ids grow and deliveries have a consumer."""
        value = cls()
        return value.load_checked(strings) and value.is_complete

    def load_checked(self, strings: Sequence[bytes]) -> bool:
        """Take in the next parts, if they may stand there."""
        for string in strings:
            if self._has_state == (string[:1] in {b"e", b"s"}) or not self._is_valid_next_part(
                string
            ):
                return False
            self.load([string])
            self._has_state = self._has_state or string[:1] == b"s"
        return True

    @property
    def is_complete(self) -> bool:
        """Whether the state was there: a stream may be empty."""
        return self._has_state

    def _is_valid_next_part(self, string: bytes) -> bool:
        kind, part = string[:1], string[1:]
        if kind == b"e":
            fields = decode_entry_fields(part)
            whole_bytes = ID_BYTES + sum([_LENGTH_BYTES + len(field) for field in fields])
            is_whole = len(part) == whole_bytes and len(fields) > 0 and len(fields) % 2 == 0
            return is_whole and part[:ID_BYTES] > self.last_id
        if kind == b"s":
            is_whole = len(part) == _STATE.size and part[:ID_BYTES] >= self.last_id
            return is_whole and _STATE.unpack(part)[2] <= INTEGER_MAX
        if kind in {b"p", b"i"}:
            return Producers.is_valid_part(string)
        if kind == b"g":
            is_whole = len(part) >= _GROUP.size and part[_GROUP.size :] not in self.groups
            return is_whole and _GROUP.unpack_from(part)[1] <= INTEGER_MAX
        if not self.groups:
            return False
        group = self._last_group
        if kind == b"c":
            return len(part) >= _CONSUMER.size and part[_CONSUMER.size :] not in group.consumers
        if kind != b"d" or len(part) < _DELIVERY.size:
            return False
        delivery = Delivery.decode(part)
        is_counted = max(delivery.time_ms, delivery.delivery_count) <= INTEGER_MAX
        has_owner = (
            not delivery.consumer if delivery.is_released else delivery.consumer in group.consumers
        )
        return is_counted and has_owner and delivery.stream_id > group.pending.last_id

    @property
    def _last_group(self) -> ConsumerGroup:
        return next(reversed(self.groups.values()))

    def shrink(self, count: int) -> None:
        """Let go of some entries."""
        self.entries.pop_first(count)


def encode_entry(stream_id: StreamId, strings: Request) -> bytes:
    """Write an entry with its fields and values."""
    parts = [stream_id]
    for string in strings:
        parts += (len(string).to_bytes(_LENGTH_BYTES, "big"), string)
    return b"".join(parts)


def decode_entry_fields(record: bytes) -> Request:
    """Read the fields and values of an entry."""
    strings = []
    at = ID_BYTES
    while at < len(record):
        begin = at + _LENGTH_BYTES
        at = begin + int.from_bytes(record[at:begin], "big")
        strings.append(record[begin:at])
    return tuple(strings)


def _name_overhead_bytes(name: bytes) -> int:
    """What a group or a consumer occupies, without its entries."""
    return len(name) + 5 * ELEMENT_OVERHEAD_BYTES


# The parts of a dump.


def encode_entry_part(record: bytes) -> bytes:
    """An entry, by its record."""
    return b"e" + record


def encode_state_part(last_id: StreamId, max_deleted_id: StreamId, added_count: int) -> bytes:
    """What a stream counts; all entries stand before, all groups behind."""
    return b"s" + _STATE.pack(last_id, max_deleted_id, added_count)


def encode_group_part(name: bytes, last_id: StreamId, entries_read: int) -> bytes:
    """A group; its consumers follow, then its deliveries."""
    # A client may have set the count to the greatest integer, and read on.
    return b"g" + _GROUP.pack(last_id, entries_read - UNKNOWN) + name


def encode_consumer_part(name: bytes, seen_ms: int, active_ms: int) -> bytes:
    """A consumer."""
    return b"c" + _CONSUMER.pack(seen_ms, active_ms) + name


def encode_delivery_part(record: bytes) -> bytes:
    """A delivery, by its record."""
    return b"d" + record
