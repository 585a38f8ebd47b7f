"""The stream type: entries ordered by id, and the consumer groups that read them.

Entries and pending entries are stored as records (`records`). A *dump* serializes a stream as
*parts*, each starting with a type letter: entry (`e`), state (`s`), producers (`p`, `i`), group
(`g`), consumer (`c`) or delivery (`d`).

This module defines the value, its counters and its snapshot format. `commands` and
`consumer_groups` implement the commands.

Copies of a stream share its groups, and copies of a group its consumers. Making a copy starts a new
*generation* on both sides, and a group or consumer of an older one is copied before it is changed.

An entry's record holds its fields and values. A pending entry's record holds its latest `Delivery`.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import ClassVar, Final, NamedTuple, Self

import attrs

from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES, Collection
from leto.kv.types.streams.producers import Producers
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, Records, StreamId
from leto.resp import INTEGER_MAX, Request, Simple
from leto.steps import Steps, iter_small_chunks

UNKNOWN: Final = -1  # an unknown count or time, as in Redis

_LENGTH_BYTES: Final = 4
_DELIVERY: Final = struct.Struct(">16sqQ")
_RELEASED_MS: Final = -(2**62)  # added to the time of an XNACK, to mark the entry as released
_STATE: Final = struct.Struct(">16s16sQ")
_GROUP: Final = struct.Struct(">16sQ")
_CONSUMER: Final = struct.Struct(">qq")


class Delivery(NamedTuple):
    """A pending entry: one that was delivered to a consumer and has not been acknowledged.

    An entry that XNACK has released has no owner. Its `consumer` is empty and its `time_ms` is
    negative, so released entries sort before all others, in the order of their release.
    """

    stream_id: StreamId
    time_ms: int  # the time of the latest delivery
    delivery_count: int
    consumer: bytes

    @classmethod
    def make_released(cls, stream_id: StreamId, stamp_ms: int, delivery_count: int) -> Delivery:
        """Create the delivery for an entry that XNACK released at `stamp_ms`."""
        return cls(stream_id, _RELEASED_MS + stamp_ms, delivery_count, b"")

    @property
    def is_released(self) -> bool:
        """True if XNACK has released the entry, so that no consumer owns it."""
        return self.time_ms < 0

    @property
    def next_delivery_count(self) -> int:
        """The delivery count after one more delivery, capped at `INTEGER_MAX`."""
        return min(self.delivery_count + 1, INTEGER_MAX)

    @property
    def reported_time_ms(self) -> int:
        """The delivery time that clients see, which is 0 for a released entry."""
        return max(self.time_ms, 0)

    @classmethod
    def decode(cls, record: bytes) -> Delivery:
        """Decode a record from a group's pending entries list."""
        stream_id, time_ms, delivery_count = _DELIVERY.unpack_from(record)
        return cls(stream_id, time_ms, delivery_count, record[_DELIVERY.size :])

    def encode(self) -> bytes:
        """Encode this delivery as a record for a group's pending entries list."""
        return _DELIVERY.pack(*self[:3]) + self.consumer


@attrs.define
class Consumer:
    """A member of a consumer group."""

    seen_ms: int  # the time of its last attempt to read or claim
    active_ms: int = UNKNOWN  # the time when it last received an entry
    # The ids of its pending entries; only `Stream` changes them.
    pending: Records = attrs.field(factory=Records)
    number: int = 0  # its place in the order in which the group's consumers were created
    generation: int = 0  # that of the group which may change it


@attrs.define
class ConsumerGroup:
    """A group of consumers that share the entries of a stream, with its pending entries list."""

    last_id: StreamId  # the last delivered id
    entries_read: int = UNKNOWN  # the number of entries ever added with ids up to `last_id`
    # Encoded `Delivery` records; only `Stream` changes them.
    pending: Records = attrs.field(factory=Records)
    # Only `Stream` adds and removes consumers. To change one, use `writable_consumer`.
    consumers: BucketedDict[Consumer] = attrs.field(factory=BucketedDict)
    created_count: int = 0  # the number of consumers ever created
    generation: int = 0  # that of the stream which may change it
    consumer_generation: int = 0

    @property
    def size_bytes(self) -> int:
        """The estimated memory use of the pending entries and the consumers."""
        return self.pending.size_bytes + sum(
            [
                _name_overhead_bytes(name) + consumer.pending.size_bytes
                for name, consumer in self.consumers.items()
            ]
        )

    @property
    def released_count(self) -> int:
        """The number of pending entries that no consumer owns."""
        return len(self.pending) - sum(
            [len(consumer.pending) for _, consumer in self.consumers.items()]
        )

    def consumers_by_age(self) -> list[tuple[bytes, Consumer]]:
        """Return the names and consumers, oldest first. Dumps and digests rely on this order."""
        return sorted(self.consumers.items(), key=_number_of_consumer)

    def writable_consumer(self, name: bytes) -> Consumer:
        """Return an existing consumer, after copying it if another group may share it."""
        consumer, generation = self.consumers.get(name), self.consumer_generation
        assert consumer is not None, "the consumer exists"
        if consumer.generation != generation:
            pending = consumer.pending.copy()
            consumer = Consumer(
                consumer.seen_ms, consumer.active_ms, pending, consumer.number, generation
            )
            self.consumers.set(name, consumer)
        return consumer

    def copy(self, generation: int) -> ConsumerGroup:
        """Return a copy-on-write copy for a stream of this generation."""
        self.consumer_generation += 1
        return ConsumerGroup(
            self.last_id,
            self.entries_read,
            self.pending.copy(),
            self.consumers.copy(),
            self.created_count,
            generation,
            self.consumer_generation,
        )


def _number_of_consumer(item: tuple[bytes, Consumer]) -> int:
    return item[1].number


class Stream(Collection):
    """A stream's entries, consumer groups and counters.

    Copies share their blocks of entries, so copying is cheap even for a long stream.
    """

    __slots__ = (
        "_has_state",
        "added_count",
        "entries",
        "group_generation",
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
        self.entries = Records()  # read-only outside this class
        # Read-only outside this class. To change a group, use `writable_group`.
        self.groups: dict[bytes, ConsumerGroup] = {}
        self.group_generation = 0
        # None means default settings and no remembered idempotent ids.
        self.producers: Producers | None = None
        self.last_id = FIRST_ID  # the highest id ever added, unless XSETID has changed it
        self.max_deleted_id = FIRST_ID  # the highest id that was deleted, not counting trimming
        self.added_count = 0  # the number of entries ever added
        self._has_state = False  # `load_checked` has read the state part, so no entry may follow

    def __len__(self) -> int:
        """Return the number of entries."""
        return self.entries.count

    # Entries.

    def append(self, stream_id: StreamId, strings: Request) -> None:
        """Append an entry with alternating fields and values. Its id must exceed `last_id`."""
        self._append(encode_entry(stream_id, strings))

    def _append(self, record: bytes) -> None:
        """Append an encoded entry, and update the size, `last_id` and `added_count`."""
        old_size_bytes = self.entries.size_bytes
        self.entries.put(record)
        self.size_bytes += self.entries.size_bytes - old_size_bytes
        self.last_id = record[:ID_BYTES]
        self.added_count += 1

    def remove(self, stream_id: StreamId) -> bool:
        """Delete an entry, and return whether it existed."""
        old_size_bytes = self.entries.size_bytes
        if self.entries.remove(stream_id) is None:
            return False
        self.size_bytes += self.entries.size_bytes - old_size_bytes
        self.max_deleted_id = max(self.max_deleted_id, stream_id)
        return True

    def pop_first(self, count: int) -> Stream:
        """Remove the first `count` entries, and return them as a stream to be freed in batches.

        That stream inherits `generation`, the copy-on-write version that shows whether a snapshot
        may still share the data.
        """
        removed = Stream()
        removed.generation = self.generation
        removed.entries = self.entries.pop_first(count)
        self.size_bytes -= removed.entries.size_bytes
        return removed

    def has_gap_from(self, stream_id: StreamId) -> bool:
        """Return whether an entry at or after `stream_id` was deleted from within the stream."""
        return self.entries.first_id <= self.max_deleted_id >= stream_id and len(self) > 0

    def count_added_until(self, stream_id: StreamId) -> int:
        """Return how many entries were ever added with ids up to `stream_id`.

        `added_count - len(self)` entries have been removed. If all of them preceded the first
        entry, that gives the result for ids up to the first one. For the last id, the result is
        `added_count`. In all other cases it is `UNKNOWN`.
        """
        if not self.added_count:
            return 0
        if stream_id == self.last_id or (not len(self) and stream_id < self.last_id):
            return self.added_count
        first_id = self.entries.first_id
        if stream_id > first_id or self.max_deleted_id >= first_id:
            return UNKNOWN
        return self.added_count - len(self) + (stream_id == first_id)

    # Idempotent producers.

    def find_duplicate(
        self, producer: bytes, idempotent_id: bytes, stamp_ms: int
    ) -> StreamId | None:
        """Return the stream id recorded for a producer's idempotent id, and count the duplicate.

        Return None if the id is not remembered.
        """
        if self.producers is None:
            return None
        stream_id = self.producers.find(producer, idempotent_id, stamp_ms)
        self.producers.duplicate_count += stream_id is not None
        return stream_id

    def add_idempotent_id(self, producer: bytes, idempotent_id: bytes, stream_id: StreamId) -> None:
        """Record the producer's idempotent id for a new entry."""
        self._change_producers(lambda producers: producers.add(producer, idempotent_id, stream_id))

    def expire_idempotent_ids(self, stamp_ms: int) -> None:
        """Remove the producers whose idempotent ids have all expired at `stamp_ms`."""
        if self.producers is not None:
            self._change_producers(lambda producers: producers.remove_expired(stamp_ms))

    def configure_idempotency(self, duration_s: int | None, count_max: int | None) -> None:
        """Set how long idempotent ids are kept, and how many per producer; None keeps a value."""
        self._change_producers(lambda producers: producers.configure(duration_s, count_max))

    def _change_producers(self, change: Callable[[Producers], None]) -> None:
        """Apply `change` to the deduplication state, creating it if needed, and update the size."""
        if self.producers is None:
            self.producers = Producers()
        old_size_bytes = self.producers.size_bytes
        change(self.producers)
        self.size_bytes += self.producers.size_bytes - old_size_bytes

    # Consumer groups.

    def add_group(self, group_name: bytes, group: ConsumerGroup) -> None:
        """Add a consumer group, which must have no consumers yet."""
        group.generation = self.group_generation
        self.groups[group_name] = group
        self.size_bytes += _name_overhead_bytes(group_name)

    def writable_group(self, group_name: bytes) -> ConsumerGroup:
        """Return an existing group, after copying it if another stream may share it.

        The methods that change a group must get it from here.
        """
        group = self.groups[group_name]
        if group.generation != self.group_generation:
            group = self.groups[group_name] = group.copy(self.group_generation)
        return group

    def remove_group(self, group_name: bytes) -> bool:
        """Remove a group with its consumers and pending entries; return whether it existed."""
        group = self.groups.pop(group_name, None)
        if group is None:
            return False
        self.size_bytes -= _name_overhead_bytes(group_name) + group.size_bytes
        return True

    def touch_consumer(self, group: ConsumerGroup, consumer_name: bytes, stamp_ms: int) -> Consumer:
        """Return the named consumer, creating it if necessary, and update its seen time."""
        if consumer_name not in group.consumers:
            group.created_count += 1
            number, generation = group.created_count, group.consumer_generation
            group.consumers.set(consumer_name, Consumer(0, number=number, generation=generation))
            self.size_bytes += _name_overhead_bytes(consumer_name)
        consumer = group.writable_consumer(consumer_name)
        consumer.seen_ms = stamp_ms
        return consumer

    def remove_consumer(self, group: ConsumerGroup, consumer_name: bytes) -> Steps[None]:
        """Remove a consumer and its pending entries in steps."""
        pending = group.writable_consumer(consumer_name).pending.copy()
        for stream_ids in iter_small_chunks(pending):
            for stream_id in stream_ids:
                self.acknowledge(group, stream_id)
            yield
        group.consumers.pop(consumer_name)
        self.size_bytes -= _name_overhead_bytes(consumer_name)

    def deliver(self, group: ConsumerGroup, delivery: Delivery) -> None:
        """Record a delivery or release in the pending lists, replacing the entry's previous one."""
        self.acknowledge(group, delivery.stream_id)
        old_size_bytes = group.pending.size_bytes
        group.pending.put(delivery.encode())
        self.size_bytes += group.pending.size_bytes - old_size_bytes
        if not delivery.is_released:
            pending = group.writable_consumer(delivery.consumer).pending
            old_size_bytes = pending.size_bytes
            pending.put(delivery.stream_id)
            self.size_bytes += pending.size_bytes - old_size_bytes

    def acknowledge(self, group: ConsumerGroup, stream_id: StreamId) -> bool:
        """Remove an entry from the group's and its owner's pending lists.

        Return whether the entry was pending.
        """
        assert group.generation == self.group_generation, "no other stream shares the group"
        old_size_bytes = group.pending.size_bytes
        record = group.pending.remove(stream_id)
        if record is None:
            return False
        self.size_bytes += group.pending.size_bytes - old_size_bytes
        delivery = Delivery.decode(record)
        if not delivery.is_released:
            pending = group.writable_consumer(delivery.consumer).pending
            old_size_bytes = pending.size_bytes
            pending.remove(stream_id)
            self.size_bytes += pending.size_bytes - old_size_bytes
        return True

    # Copying, dumping and loading.

    def copy(self) -> Self:
        """Return an independent copy of the entries and groups."""
        copy = type(self)()
        copy.entries = self.entries.copy()
        self.group_generation += 1
        copy.groups, copy.group_generation = self.groups.copy(), self.group_generation
        copy.producers = None if self.producers is None else self.producers.copy()
        copy.last_id, copy.max_deleted_id = self.last_id, self.max_deleted_id
        copy.added_count, copy.size_bytes = self.added_count, self.size_bytes
        return copy

    @property
    def string_count(self) -> int:
        """The number of strings that `dump` yields."""
        groups = self.groups.values()
        producer_part_count = (
            0 if self.producers is None else 1 + self.producers.idempotent_id_count
        )
        group_counts = [1 + len(group.consumers) + len(group.pending) for group in groups]
        return len(self) + 1 + producer_part_count + sum(group_counts)

    def dump(self) -> Iterator[bytes]:
        """Yield the stream as parts, each starting with a letter that gives its type.

        The order is: entries (`e`), state (`s`), producers (`p`, `i`), and then each group (`g`)
        with its consumers (`c`) and deliveries (`d`).
        """
        yield from map(encode_entry_part, self.entries)
        yield encode_state_part(self.last_id, self.max_deleted_id, self.added_count)
        if self.producers is not None:
            yield from self.producers.dump()
        for name, group in self.groups.items():
            yield encode_group_part(name, group.last_id, group.entries_read)
            for consumer_name, consumer in group.consumers_by_age():
                yield encode_consumer_part(consumer_name, consumer.seen_ms, consumer.active_ms)
            yield from map(encode_delivery_part, group.pending)

    def load(self, strings: Sequence[bytes]) -> None:
        """Load parts from `dump`. Consumers and deliveries belong to the most recent group.

        A group's `entries_read` is stored plus one, so that `UNKNOWN` (-1) fits an unsigned field.
        """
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
        """Load the part of a dump that holds the state of idempotent producers (XADD IDMP)."""
        self._change_producers(lambda producers: producers.load(string))

    @classmethod
    def is_valid_dump(cls, strings: Sequence[bytes]) -> bool:
        """Return whether the strings are a complete, valid and correctly ordered dump."""
        stream = cls()
        return stream.load_checked(strings) and stream.is_complete

    def load_checked(self, strings: Sequence[bytes]) -> bool:
        """Validate and load the next parts of a dump; return False at the first invalid one.

        A dump has its entries (`e`) first, then one state part (`s`), and then all other parts.
        `_has_state` records that the state part has been read, so it must be false for `e` and `s`,
        and true for the rest.
        """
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
        """True once `load_checked` has read the state part, which even an empty stream has."""
        return self._has_state

    def _is_valid_next_part(self, string: bytes) -> bool:
        """Return whether a part of a dump is well formed, and consistent with the loaded ones.

        Ids must ascend, names must be unique, counters must fit in 64 bits, and a delivery must
        have a known owner unless it is released.
        """
        tag, part = string[:1], string[1:]
        if tag == b"e":
            fields = decode_entry_fields(part)
            expected_bytes = ID_BYTES + sum([_LENGTH_BYTES + len(field) for field in fields])
            is_well_formed = (
                len(part) == expected_bytes and len(fields) > 0 and len(fields) % 2 == 0
            )
            return is_well_formed and part[:ID_BYTES] > self.last_id
        if tag == b"s":
            is_well_formed = len(part) == _STATE.size and part[:ID_BYTES] >= self.last_id
            return is_well_formed and _STATE.unpack(part)[2] <= INTEGER_MAX
        if tag in {b"p", b"i"}:
            return Producers.is_valid_part(string)
        if tag == b"g":
            is_well_formed = len(part) >= _GROUP.size and part[_GROUP.size :] not in self.groups
            return is_well_formed and _GROUP.unpack_from(part)[1] <= INTEGER_MAX
        if not self.groups:
            return False
        group = self._last_group
        if tag == b"c":
            return len(part) >= _CONSUMER.size and part[_CONSUMER.size :] not in group.consumers
        if tag != b"d" or len(part) < _DELIVERY.size:
            return False
        delivery = Delivery.decode(part)
        is_in_range = max(delivery.time_ms, delivery.delivery_count) <= INTEGER_MAX
        has_valid_owner = (
            not delivery.consumer if delivery.is_released else delivery.consumer in group.consumers
        )
        return is_in_range and has_valid_owner and delivery.stream_id > group.pending.last_id

    @property
    def _last_group(self) -> ConsumerGroup:
        """Return the newest group. Consumers and deliveries loaded from a dump belong to it."""
        return self.writable_group(next(reversed(self.groups)))

    def shrink(self, count: int) -> None:
        """Free up to `count` entries of a deleted stream, to spread the cost over time."""
        self.entries.pop_first(count)


def encode_entry(stream_id: StreamId, strings: Request) -> bytes:
    """Encode an entry as a record: its id, and then each field and value with a length prefix."""
    parts = [stream_id]
    for string in strings:
        parts += (len(string).to_bytes(_LENGTH_BYTES, "big"), string)
    return b"".join(parts)


def decode_entry_fields(record: bytes) -> Request:
    """Return the alternating fields and values of an entry record."""
    strings = []
    offset = ID_BYTES
    while offset < len(record):
        start = offset + _LENGTH_BYTES
        offset = start + int.from_bytes(record[offset:start], "big")
        strings.append(record[start:offset])
    return tuple(strings)


def _name_overhead_bytes(name: bytes) -> int:
    """Estimate the memory use of a group or consumer with this name, without pending entries."""
    return len(name) + 5 * ELEMENT_OVERHEAD_BYTES


# Encoders for the parts of `Stream.dump`.


def encode_entry_part(record: bytes) -> bytes:
    """Encode an entry record as a part of a dump."""
    return b"e" + record


def encode_state_part(last_id: StreamId, max_deleted_id: StreamId, added_count: int) -> bytes:
    """Encode the stream's counters. This part follows all entries, and precedes all groups."""
    return b"s" + _STATE.pack(last_id, max_deleted_id, added_count)


def encode_group_part(group_name: bytes, last_id: StreamId, entries_read: int) -> bytes:
    """Encode a consumer group. In a dump, its consumers follow, and then its deliveries.

    `entries_read` is stored plus one, so that `UNKNOWN` (-1) becomes 0.
    """
    # The count is unsigned, because a client can set it to `INTEGER_MAX` and keep reading.
    return b"g" + _GROUP.pack(last_id, entries_read - UNKNOWN) + group_name


def encode_consumer_part(consumer_name: bytes, seen_ms: int, active_ms: int) -> bytes:
    """Encode a consumer as a part of a dump."""
    return b"c" + _CONSUMER.pack(seen_ms, active_ms) + consumer_name


def encode_delivery_part(record: bytes) -> bytes:
    """Encode a delivery record as a part of a dump."""
    return b"d" + record
