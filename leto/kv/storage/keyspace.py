"""The keyspace: values by key, when they expire, and a frozen view of both.

Responsible for storing, for the passing of time, and for the cost of both: no
call takes long only because the keyspace is large. What a command wants with it
is not its business.

Invariants:
    1. A key is visible exactly until the stamp reaches its due time, or the time until which
       expiry is held, if that is later. Time is what `advance_time` and `set_time` were told, and
       is the same on every node.
    2. What is visible, and the order in which it is listed, follow from the calls
       that changed something: not from `PYTHONHASHSEED`, reads, frozen views, how
       far the sweep has come, or whether the state was built or restored.
    3. A frozen view never changes.

The keys are spread over shards by their checksum, and the shards stand in rows. A row and a
shard belong to the generation in which they were made; freezing takes the list of rows and begins
the next generation, and a change to a shard of an earlier one copies it and its row
first. (One dict with a million keys takes 40 ms to copy; a shard of that
keyspace 2 µs.) A collection, a value of many elements, is copied by the same rule.
Keys that expire turn invisible at once,
however many they are, and leave memory a few at a time; so do the shards that
FLUSHALL leaves behind, and the elements of large collections.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar
from zlib import crc32

import attrs

from leto.kv import errors
from leto.kv.storage.collection import Collection
from leto.kv.storage.cow_sorted_list import CowSortedList
from leto.kv.storage.prng import Prng
from leto.resp import IncrementalAggregate, Reply
from leto.steps import (
    ELEMENTS_AT_ONCE,
    ELEMENTS_PER_STEP,
    Element,
    Incremental,
    Result,
    Steps,
    iter_chunks,
    run_or_defer,
    run_steps,
)

if TYPE_CHECKING:
    from leto.kv.storage.undo import UndoLog

# Measured with keys of 11 and values of 64 bytes: what a key costs beside its
# own bytes and its value's, and what an expiry adds.
KEY_OVERHEAD_BYTES: Final = 128
EXPIRY_OVERHEAD_BYTES: Final = 200

BUCKET_COUNT: Final = 2**14
_BUCKET_MASK: Final = BUCKET_COUNT - 1
_ROW_BITS: Final = 6  # a fork copies a row for each key that its scripts change
_ROW_LENGTH: Final = 1 << _ROW_BITS
_COLUMN_MASK: Final = _ROW_LENGTH - 1
_KEYS_PER_SWEEP: Final = 256  # about 1 ms
_BUCKETS_PER_SWEEP: Final = 64  # about 0.5 ms with a million keys
_ELEMENTS_PER_SWEEP: Final = 4_000  # about 0.5 ms
_SAMPLING_KEYS_MIN: Final = (
    BUCKET_COUNT // 16
)  # from here on, listing them takes longer than trying shards
_DRAWS_MAX: Final = 1_000  # each finds a key in one of 130 cases, or more
_FREED_AT_ONCE: Final = 1_000  # elements
_WORK_PER_ELEMENT: Final = 20  # at an element that a result is made of
BYTES_PER_WORK_UNIT: Final = 10  # of a string
_LOG_INDEX_VERSIONS_LEVEL: Final = (
    4  # of commands, from which on versions follow from places in the log
)
_INDEX_BITS: Final = 23  # of an entry: the key's checksum begins above them
_LOG_POSITION_MASK: Final = (1 << 55) - 1
_LOG_POSITION_FLAG: Final = 1 << 55  # no version that was counted is as large
_PRNG_STATE_MASK: Final = (1 << 64) - 1
_DATABASE_MASK: Final = 0xFF << 56  # in which a keyspace was made: see `Databases`
_FORK_GENERATION: Final = 1 << 40  # generations of forks: what any other keyspace has, they copy

Value: TypeAlias = bytes | Collection
"""What a key holds: a string, or a collection."""

DirtyKeys: TypeAlias = dict[bytes | None, None]
"""Keys that have changed; None: all of them, at once."""

AnyCollection = TypeVar("AnyCollection", bound=Collection)


@attrs.define
class _Bucket:
    """The keys whose checksums agree in the low bits; written by `Keyspace` alone."""

    generation: int
    values: dict[bytes, Value]
    expires_at_ms: dict[bytes, int]  # the keys that expire

    def copy(self, generation: int) -> "_Bucket":
        return _Bucket(generation, self.values.copy(), self.expires_at_ms.copy())

    def is_expired(self, key: bytes, stamp_ms: int) -> bool:
        due_ms = self.expires_at_ms.get(key)
        return due_ms is not None and due_ms <= stamp_ms


@attrs.define
class _Row:
    """The shards whose numbers agree in the high bits; written by `Keyspace` alone."""

    generation: int
    buckets: list[_Bucket]


# Shared placeholders for shards that were never written to; the first write copies them.
_EMPTY_BUCKET: Final = _Bucket(-1, {}, {})
_EMPTY_ROW: Final = _Row(-1, [_EMPTY_BUCKET] * _ROW_LENGTH)
_EMPTY_ROWS: Final = [_EMPTY_ROW] * (BUCKET_COUNT // _ROW_LENGTH)


def _iter_buckets(rows: Iterable[_Row]) -> Iterator[_Bucket]:
    """List the shards that have keys, or had some, in order."""
    for row in rows:
        if row is not _EMPTY_ROW:
            yield from [shard for shard in row.buckets if shard is not _EMPTY_BUCKET]


def _join_parts(
    parts: Iterator[list[Element]], make: Callable[[tuple[Element, ...]], Reply]
) -> Steps[Reply]:
    elements: list[Element] = []
    for part in parts:
        elements += part
        yield
    return make(tuple(elements))


Entry: TypeAlias = tuple[bytes, Value, int | None]
"""A key, its value, and when it expires, if it does."""


@attrs.frozen
class KeyspaceState:
    """What a keyspace replicates beside its keys."""

    change_count: int = 0
    prng_state: int = 0


@attrs.define(eq=False)
class FrozenKeyspace:
    """A keyspace as it was; costs nothing until the keyspace changes."""

    _keyspace: "Keyspace"
    _rows: list[_Row]
    stamp_ms: int
    expiry_paused_until_ms: int
    key_count: int
    state: KeyspaceState
    key_filter: Callable[[bytes], bool] | None  # see `Keyspace`

    def release(self) -> None:
        """Show nothing any more: what no other sees is freed a little later."""
        self._keyspace.free_later(self._rows)
        self._rows = []

    def entries(self) -> Iterator[Entry]:
        """List what was visible, in the keyspace's order."""
        return self._visible_entries(_iter_buckets(self._rows))

    def entries_in_buckets(self, shards: Iterable[int]) -> Iterator[Entry]:
        """List the visible entries of the shards with these numbers."""
        rows = self._rows
        return self._visible_entries(
            [rows[number >> _ROW_BITS].buckets[number & _COLUMN_MASK] for number in shards]
        )

    def _visible_entries(self, shards: Iterable[_Bucket]) -> Iterator[Entry]:
        for shard in shards:
            for key, value in shard.values.items():
                due_ms = shard.expires_at_ms.get(key)
                if due_ms is None or max(due_ms, self.expiry_paused_until_ms) > self.stamp_ms:
                    yield key, value, due_ms


class Keyspace:
    """Keys and values, and the time that takes them away."""

    def __init__(
        self,
        rows: list[_Row] | None = None,
        key_expiries: CowSortedList[tuple[int, bytes]] | None = None,
        element_expiries: CowSortedList[tuple[int, bytes]] | None = None,
    ) -> None:
        self.stamp_ms = 0  # written by advance_time and restoration
        self.expiry_paused_until_ms = 0  # no key expires before; written by hold_expiry
        self._generation = 0
        self._rows = _EMPTY_ROWS.copy() if rows is None else rows
        self._key_expiries: CowSortedList[tuple[int, bytes]] = (
            CowSortedList() if key_expiries is None else key_expiries
        )
        self._expired_unswept_count = 0  # of the first of `_key_expiries`: invisible, not yet swept
        # The collections of which elements expire, each with the time of its next one.
        self._element_expiries: CowSortedList[tuple[int, bytes]] = (
            CowSortedList() if element_expiries is None else element_expiries
        )
        self.expired_count = 0  # at this node, since it started
        self.freed_count = 0  # large collections that this node has freed in the background
        self._key_count = 0  # with the overdue
        self._stored_bytes = 0
        self._buckets_to_free: list[_Bucket] = []
        self._collections_to_free: list[
            Collection
        ] = []  # large ones, to be freed a few elements at a time
        self.work_done = 0  # see `charge_work`
        self.change_count = 0  # of collections, while older releases may have to count alike
        self.prng = Prng()
        self.entry_index = 0  # of the log's entry that is being applied; written by `Databases`
        self.command_level = 1  # that the log has reached; written by `Databases`
        self.undo: UndoLog | None = None  # given by `Databases` while changes may be taken back
        self.blocking_keys: dict[bytes, None] = {}  # written by `Databases`, for clients that wait
        self.ready_keys: dict[bytes, None] = {}  # the awaited ones, until `Databases` takes them
        self.dirty_keys: DirtyKeys | None = (
            None  # given by `Databases` while every change is of interest
        )
        # Given by `Databases` while there are keys of other groups. These are hidden: no command lists them.
        self.key_filter: Callable[[bytes], bool] | None = None

    # What is there.

    @property
    def key_count(self) -> int:
        """Visible keys."""
        return self._key_count - self._expired_unswept_count

    @property
    def expiring_count(self) -> int:
        """Visible keys that will expire."""
        return len(self._key_expiries) - self._expired_unswept_count

    @property
    def keys_with_expiring_elements_count(self) -> int:
        """Collections of which elements will expire."""
        return len(self._element_expiries)

    @property
    def unfreed_count(self) -> int:
        """Large collections, and parts of flushed databases, that still take memory."""
        return len(self._collections_to_free) + len(self._buckets_to_free)

    @property
    def memory_bytes(self) -> int:
        """An estimate of what keys, values and due times occupy."""
        return (
            self._stored_bytes
            + self._key_count * KEY_OVERHEAD_BYTES
            + (len(self._key_expiries) + len(self._element_expiries)) * EXPIRY_OVERHEAD_BYTES
        )

    def get(self, key: bytes) -> Value | None:
        """Return the value of a key, None if there is none."""
        number = crc32(key) & _BUCKET_MASK
        shard = self._rows[number >> _ROW_BITS].buckets[number & _COLUMN_MASK]
        if self._expired_unswept_count and shard.is_expired(key, self.stamp_ms):
            return None
        return shard.values.get(key)

    def get_string(self, key: bytes) -> bytes | None:
        """Return a string value, None if there is none; `CommandError` if it is something else."""
        number = crc32(key) & _BUCKET_MASK  # as `get`, which would be one call more
        shard = self._rows[number >> _ROW_BITS].buckets[number & _COLUMN_MASK]
        if self._expired_unswept_count and shard.is_expired(key, self.stamp_ms):
            return None
        value = shard.values.get(key)
        if value is None or isinstance(value, bytes):
            return value
        raise errors.CommandError(errors.WRONG_TYPE)

    def get_collection(self, key: bytes, kind: type[AnyCollection]) -> AnyCollection | None:
        """Return a collection to be read, None if there is none; `CommandError` if it is another one."""
        value = self.get(key)
        if value is None or isinstance(value, kind):
            return value
        raise errors.CommandError(errors.WRONG_TYPE)

    def _get_stored(self, key: bytes) -> Value | None:
        """The value of a key, visible or not."""
        return self._bucket_of(key).values.get(key)

    def expires_at_ms(self, key: bytes) -> int | None:
        """Return when a visible key expires, None if it does not."""
        return self._bucket_of(key).expires_at_ms.get(key)

    def _bucket_of(self, key: bytes) -> _Bucket:
        return self._bucket_at(crc32(key) & _BUCKET_MASK)

    def _bucket_at(self, number: int) -> _Bucket:
        return self._rows[number >> _ROW_BITS].buckets[number & _COLUMN_MASK]

    def __iter__(self) -> Iterator[bytes]:
        """List the visible keys, in the keyspace's order."""
        for shard in _iter_buckets(self._rows):
            yield from self._visible_keys(shard)

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """List some of the visible keys, `count` or more while there are as many.

        A key never leaves its shard, and a cursor is the number of the next shard:
        a client that goes from 0 to 0 sees each key that was there all the while, and none
        twice, whatever changes meanwhile, at whichever node each part is listed.

        Returns:
            The cursor to go on from, 0 at the end, and the keys.
        """
        found: list[bytes] = []
        number = cursor
        while number < BUCKET_COUNT:
            row = self._rows[number >> _ROW_BITS]
            if row is _EMPTY_ROW:
                number = (number | _COLUMN_MASK) + 1
                continue
            shard = row.buckets[number & _COLUMN_MASK]
            if shard.values:
                found += self._visible_keys(shard)
                if len(found) >= count:
                    return (number + 1) % BUCKET_COUNT, found
            number += 1
        return 0, found

    def random_key(self, chance: Prng) -> bytes | None:
        """Choose one of the visible keys, each as likely; None if there is none."""
        if self.key_count >= _SAMPLING_KEYS_MIN:
            # As if each shard had as many places, of which some are empty: then draw again.
            places = 8 + 2 * self.key_count // BUCKET_COUNT
            for _ in range(_DRAWS_MAX):
                found = list(self._visible_keys(self._bucket_at(chance.randrange(BUCKET_COUNT))))
                place = chance.randrange(places)
                if place < len(found):
                    return found[place]
        every = list(self)
        return every[chance.randrange(len(every))] if every else None

    def _visible_keys(self, shard: _Bucket) -> Iterable[bytes]:
        keys = shard.values if self.key_filter is None else filter(self.key_filter, shard.values)
        if not self._expired_unswept_count:
            return keys
        return [key for key in keys if not shard.is_expired(key, self.stamp_ms)]

    # What takes long, and so is done in steps. Values that were got before stay as they are: who
    # changes one meanwhile changes a copy.

    def charge_work(self, count: int) -> None:
        """Count the looks of a command, some 50 ns each: for scripts, which may have it done often."""
        self.work_done += count

    def run_steps(self, steps: Steps[Result], count: int) -> Result | Incremental[Result]:
        """The result of steps that go through so many elements."""
        self.work_done += _WORK_PER_ELEMENT * count
        if count > ELEMENTS_AT_ONCE:
            self._generation += 1
        return run_or_defer(steps, count)

    def build_reply(
        self, elements: Iterable[Element], count: int, make: Callable[[tuple[Element, ...]], Reply]
    ) -> Reply | Incremental[Reply]:
        """What `make` makes of so many elements."""
        if count <= ELEMENTS_AT_ONCE:
            self.work_done += _WORK_PER_ELEMENT * count
            return make(tuple(elements))
        return self.build_reply_from_parts(iter_chunks(iter(elements)), count, make)

    def build_reply_from_parts(
        self,
        parts: Iterator[list[Element]],
        count: int,
        make: Callable[[tuple[Element, ...]], Reply],
    ) -> Reply | Incremental[Reply]:
        """What `make` makes of the elements of all parts: each is a step's, and some may be empty.

        So many elements are gone through for them.
        """
        self.work_done += _WORK_PER_ELEMENT * count
        joined = _join_parts(parts, make)
        if count <= ELEMENTS_AT_ONCE:
            return run_steps(joined)
        self._generation += 1
        # `map`, since a compiled generator expression would make all of them now. The first part
        # says what kind of reply it is, should there be no other.
        return IncrementalAggregate(map(make, chain(((),), map(tuple, parts))), joined)

    # What changes it.

    def get_for_update(self, key: bytes, kind: type[AnyCollection]) -> AnyCollection:
        """Return a collection to be changed, a new one if there is none; `save_collection` comes after.

        `CommandError` if the key holds something else.
        """
        shard = self._writable_bucket(key)
        value = shard.values.get(key)
        if value is None:
            return self.new_collection(kind)
        if not isinstance(value, kind):
            raise errors.CommandError(errors.WRONG_TYPE)
        if value.generation != self._generation or (
            self.undo is not None and value.undo is not self.undo
        ):
            value = self._writable_copy(value)
            shard.values[key] = value
        return value

    def new_collection(self, kind: type[AnyCollection]) -> AnyCollection:
        """Return an empty collection that `save_collection` may give to a key, in place of what that has."""
        new = kind()
        new.generation = self._generation
        new.undo = self.undo
        return new

    def save_collection(self, key: bytes, value: Collection) -> None:
        """Keep what `get_for_update` returned and a command has changed; the key goes with its last element.

        Unless the type says otherwise. When the key expires stays as it is.
        """
        if not len(value) and not value.persists_when_empty:
            self.remove(key)
            return
        value.version = self._next_version(key)
        self._store(self._writable_bucket(key), key, value)

    def _next_version(self, key: bytes) -> int:
        """What a collection is known by that is changed now: no other one of this key has had it.

        It follows from the key and the place in the log. So damage to one key at one node does not
        change the versions of others there, and that node's clients can use WATCH on these.
        """
        if not self.entry_index or self.command_level < _LOG_INDEX_VERSIONS_LEVEL:
            self.change_count += 1
            return self.change_count
        place = self.entry_index + (crc32(key) << _INDEX_BITS)
        return self.change_count & _DATABASE_MASK | _LOG_POSITION_FLAG | place & _LOG_POSITION_MASK

    def next_prng(self) -> Prng:
        """Chance for one command, the same on every node and on the fork where a script runs.

        However often the command draws, that changes nothing for the next one: so damage to one key
        at one node does not change what commands on others draw there.
        """
        if self.command_level < _LOG_INDEX_VERSIONS_LEVEL:
            return self.prng
        self.prng.state = (self.prng.state + 1) & _PRNG_STATE_MASK
        return Prng(self.prng.state)

    def put(self, key: bytes, value: Value) -> None:
        """Give a key a value that does not expire."""
        number = crc32(key) & _BUCKET_MASK
        shard = self._rows[number >> _ROW_BITS].buckets[number & _COLUMN_MASK]
        if (
            shard.generation != self._generation
            or self._expired_unswept_count
            or self.undo is not None
        ):
            shard = self._writable_bucket(key)
        if shard.expires_at_ms:
            self._remove_expiry(shard, key)
        self._store(shard, key, value)

    def replace(self, key: bytes, value: Value) -> None:
        """Give a key another value; it expires when it would have."""
        self._store(self._writable_bucket(key), key, value)

    def expire_at(self, key: bytes, due_ms: int) -> None:
        """Let a visible key expire then; it is gone at once if that has passed."""
        shard = self._writable_bucket(key)
        self._remove_expiry(shard, key)
        if max(due_ms, self.expiry_paused_until_ms) <= self.stamp_ms:
            self._remove(shard, key)
            return
        shard.expires_at_ms[key] = due_ms
        self._key_expiries.add((due_ms, key))
        self._signal_key_modified(key)

    def persist(self, key: bytes) -> bool:
        """Let a key stay for good; True if it would have expired."""
        would_expire = self._remove_expiry(self._writable_bucket(key), key)
        if would_expire:
            self._signal_key_modified(key)
        return would_expire

    def remove(self, key: bytes) -> bool:
        """Take a key away; True if it was visible."""
        return self._remove(self._writable_bucket(key), key)

    def remove_hidden(self, buckets: range) -> None:
        """Take the keys of other groups out of these shards."""
        shows = self.key_filter
        assert shows is not None, "there are keys of other groups"
        for number in buckets if self._key_count else ():
            for key in [key for key in self._bucket_at(number).values if not shows(key)]:
                self.remove(key)

    def pop(self, key: bytes) -> Value | None:
        """Take a key away and return its value, which is about to get another key."""
        return self._pop_from_bucket(self._writable_bucket(key), key)

    def clear(self) -> None:
        """Take everything away. Time stays."""
        if self.undo is not None:
            for key in reversed(list(self)):
                self.undo.add(
                    partial(self._undo_key_change, key, self.get(key), self.expires_at_ms(key))
                )
        self.ready_keys = self.blocking_keys.copy()
        if self.dirty_keys is not None:
            self.dirty_keys[None] = None
        self._buckets_to_free.extend(_iter_buckets(self._rows))
        self._rows = _EMPTY_ROWS.copy()
        self._key_expiries, self._element_expiries = CowSortedList(), CowSortedList()
        self._expired_unswept_count = self._key_count = self._stored_bytes = 0

    def restore_state(self, stamp_ms: int, state: KeyspaceState) -> None:
        """Be at that time, and have that state; the keys of a snapshot follow."""
        self.stamp_ms = stamp_ms
        self.change_count, self.prng.state = state.change_count, state.prng_state

    def restore_strings(
        self, keys: Sequence[bytes], values: Sequence[bytes], due: Iterable[tuple[int, bytes]]
    ) -> None:
        """Take in keys of a snapshot, all new, with their strings; and when which of them expire."""
        rows, generation = self._rows, self._generation
        for checksum, key, value in zip(map(crc32, keys), keys, values, strict=True):
            number = checksum & _BUCKET_MASK
            shard = rows[number >> _ROW_BITS].buckets[number & _COLUMN_MASK]
            if shard.generation != generation:
                shard = self._writable_bucket(key)
            shard.values[key] = value
        for due_ms, key in due:
            self._writable_bucket(key).expires_at_ms[key] = due_ms
        self._key_expiries.update(due)
        self._key_count += len(keys)
        self._stored_bytes += sum(map(len, keys)) + sum(map(len, values))

    def restore_collection(self, key: bytes, value: Collection, version: int) -> None:
        """Give a key the collection that a snapshot holds."""
        value.generation, value.version = self._generation, version
        self.put(key, value)

    # Time.

    def advance_time(self, stamp_ms: int) -> None:
        """Let time pass, and with it every key and element that is due by then; never back."""
        if stamp_ms > self.stamp_ms:
            if self._element_expiries:
                run_steps(self.expire_elements(stamp_ms))
            self.stamp_ms = stamp_ms
            if self._key_expiries and stamp_ms >= self.expiry_paused_until_ms:
                self._hide_expired_keys()
        if self._generation < _FORK_GENERATION and (
            self._expired_unswept_count or self._buckets_to_free or self._collections_to_free
        ):
            self.sweep()

    def collections_with_expired_elements(self, unix_ms: int) -> Iterator[tuple[bytes, Collection]]:
        """List the collections of which elements expire by that time, with their keys."""
        if unix_ms < self.expiry_paused_until_ms:
            return
        for due_ms, key in self._element_expiries:
            if due_ms > unix_ms:
                break
            value = self.get(key)
            if value is not None and not isinstance(value, bytes):
                yield key, value

    def count_expired_elements(self, unix_ms: int) -> int:
        """Count the elements that expire by that time."""
        if not self._element_expiries:
            return 0
        return sum(
            [
                value.count_expired(unix_ms)
                for _, value in self.collections_with_expired_elements(unix_ms)
            ]
        )

    def expire_elements(self, unix_ms: int) -> Steps[None]:
        """Remove the elements of collections that expire by that time, and what is empty then.

        The result does not depend on whether these steps are taken before time passes, or by
        `advance_time`: all elements of a collection that expire are one change of it.
        """
        while (
            unix_ms >= self.expiry_paused_until_ms
            and self._element_expiries
            and self._element_expiries[0][0] <= unix_ms
        ):
            _, key = self._element_expiries[0]
            shard = self._writable_bucket(key)
            value = shard.values.get(key)
            if value is None:  # the key had expired before, and was not swept yet
                continue
            assert not isinstance(value, bytes), "a string has no elements"
            if value.generation != self._generation:
                value = shard.values[key] = self._writable_copy(value)
            yield from value.remove_expired(unix_ms)
            self.save_collection(key, value)

    def _hide_expired_keys(self) -> None:
        """Let no key be visible that is due."""
        before = self._expired_unswept_count
        self._expired_unswept_count = self._key_expiries.bisect_left((self.stamp_ms + 1, b""))
        self.expired_count += self._expired_unswept_count - before
        if self.dirty_keys is not None:
            self.dirty_keys.update(
                (key, None) for _, key in self._key_expiries[before : self._expired_unswept_count]
            )

    def set_time(self, stamp_ms: int) -> None:
        """Let it be another time; if it is an earlier one, what has expired stays away."""
        if stamp_ms < self.stamp_ms:
            run_steps(self.sweep_all_expired())
            self.stamp_ms = stamp_ms
        self.advance_time(stamp_ms)

    def pause_expiry(self, until_ms: int) -> None:
        """Let no key expire before that time; what has expired stays away."""
        run_steps(self.sweep_all_expired())
        self.expiry_paused_until_ms = until_ms
        if self.stamp_ms >= until_ms:
            run_steps(self.expire_elements(self.stamp_ms))
            self._hide_expired_keys()

    def sweep_all_expired(self) -> Steps[None]:
        """Sweep all that has expired, so that it stays away whatever time it will be."""
        while self._expired_unswept_count:
            for _ in range(min(self._expired_unswept_count, ELEMENTS_PER_STEP)):
                self._writable_bucket(self._key_expiries[0][1])
            yield

    @property
    def next_expiry_ms(self) -> int | None:
        """When the next visible key or element expires, None if none does."""
        is_key_due = self._expired_unswept_count < len(self._key_expiries)
        if not self._element_expiries:
            if not is_key_due:
                return None
            return max(
                self._key_expiries[self._expired_unswept_count][0], self.expiry_paused_until_ms
            )
        due_ms = self._element_expiries[0][0]
        if is_key_due:
            due_ms = min(due_ms, self._key_expiries[self._expired_unswept_count][0])
        return max(due_ms, self.expiry_paused_until_ms)

    def expires_by(self, key: bytes, stamp_ms: int) -> bool:
        """Tell if a key that is visible now, or an element of its value, will be gone by that stamp."""
        due_ms = self.expires_at_ms(key)
        if self._element_expiries:
            value = self.get(key)
            if (
                value is not None
                and not isinstance(value, bytes)
                and value.next_expiry_ms is not None
            ):
                due_ms = (
                    value.next_expiry_ms if due_ms is None else min(due_ms, value.next_expiry_ms)
                )
        return (
            due_ms is not None
            and self.stamp_ms < max(due_ms, self.expiry_paused_until_ms) <= stamp_ms
        )

    @contextmanager
    def viewed_at(self, stamp_ms: int) -> Iterator[None]:
        """Show readers what will be there at that time; nothing changes."""
        before = self.stamp_ms, self._expired_unswept_count
        if stamp_ms > self.stamp_ms:
            self.stamp_ms = stamp_ms
            if stamp_ms >= self.expiry_paused_until_ms:
                self._expired_unswept_count = self._key_expiries.bisect_left((stamp_ms + 1, b""))
        try:
            yield
        finally:
            self.stamp_ms, self._expired_unswept_count = before

    def keys_expiring_by(self, stamp_ms: int) -> list[bytes]:
        """List the visible keys that will be gone by that stamp, the first one first."""
        if stamp_ms < self.expiry_paused_until_ms:
            return []
        after = self._key_expiries.bisect_left((stamp_ms + 1, b""))
        return [key for _, key in self._key_expiries[self._expired_unswept_count : after]]

    def sweep(self) -> None:
        """Free some of what can no longer be seen; nothing that can be seen changes."""
        for _ in range(min(self._expired_unswept_count, _KEYS_PER_SWEEP)):
            _, key = self._key_expiries[0]
            self._writable_bucket(key)
        self.free_some()

    def free_later(self, rows: list[_Row]) -> None:
        """Free what a view has shown of these, and no key has any more."""
        for row, own in zip(rows, self._rows, strict=False):  # a view that was let go has none
            if row is not own and row is not _EMPTY_ROW:
                self._buckets_to_free += [
                    shard
                    for shard, own_shard in zip(row.buckets, own.buckets, strict=True)
                    if shard is not own_shard and shard is not _EMPTY_BUCKET
                ]

    def free_some(self) -> None:
        """Free some of the values that no key has any more."""
        for shard in self._buckets_to_free[-_BUCKETS_PER_SWEEP:]:
            for key, value in shard.values.items():
                if not isinstance(value, bytes) and value is not self._get_stored(key):
                    self.discard(value)
        del self._buckets_to_free[-_BUCKETS_PER_SWEEP:]
        if self._collections_to_free:
            self._collections_to_free[-1].shrink(_ELEMENTS_PER_SWEEP)
            if not len(self._collections_to_free[-1]):
                self._collections_to_free.pop()

    def freeze(self) -> FrozenKeyspace:
        """Take a view that later changes do not reach."""
        self._generation += 1
        return FrozenKeyspace(
            self,
            self._rows.copy(),
            self.stamp_ms,
            self.expiry_paused_until_ms,
            self.key_count,
            KeyspaceState(self.change_count, self.prng.state),
            self.key_filter,
        )

    def view(self) -> "Keyspace":
        """The keyspace as it is now, to be read: later changes do not reach it."""
        self._generation += 1
        return self._copy(self._key_expiries.copy(), self._element_expiries.copy())

    def fork(self) -> "Keyspace":
        """The keyspace as it is now, to be changed and thrown away before this one changes again."""
        fork = self._copy(self._key_expiries.fork(), self._element_expiries.fork())
        fork.entry_index += 1  # so that WATCH sees what changes here, too
        return fork

    def _copy(
        self, due: CowSortedList[tuple[int, bytes]], elements_due: CowSortedList[tuple[int, bytes]]
    ) -> "Keyspace":
        copy = Keyspace(self._rows.copy(), due, elements_due)
        copy.stamp_ms, copy.expiry_paused_until_ms = self.stamp_ms, self.expiry_paused_until_ms
        copy.command_level, copy.entry_index = self.command_level, self.entry_index
        copy.change_count, copy.prng.state = self.change_count, self.prng.state
        copy._generation, copy.key_filter = _FORK_GENERATION, self.key_filter
        copy._expired_unswept_count = self._expired_unswept_count
        copy._key_count, copy._stored_bytes = self._key_count, self._stored_bytes
        return copy

    def _writable_bucket(self, key: bytes) -> _Bucket:
        """Return the key's shard, ready to be changed: no view's, and the key not overdue."""
        number = crc32(key) & _BUCKET_MASK
        row = self._rows[number >> _ROW_BITS]
        shard = row.buckets[number & _COLUMN_MASK]
        if shard.generation != self._generation:
            if row.generation != self._generation:
                row = _Row(self._generation, row.buckets.copy())
                self._rows[number >> _ROW_BITS] = row
            shard = row.buckets[number & _COLUMN_MASK] = shard.copy(self._generation)
        if self._expired_unswept_count and shard.is_expired(key, self.stamp_ms):
            # Before the change, so that a key that comes back is listed last
            # whether or not the sweep was there first.
            noted, self.dirty_keys = self.dirty_keys, None  # that it is gone was noted in time
            self._remove(shard, key)
            self.dirty_keys = noted
        if self.undo is not None:
            value, due_ms = shard.values.get(key), shard.expires_at_ms.get(key)
            self.undo.add(partial(self._undo_key_change, key, value, due_ms))
        return shard

    def _undo_key_change(self, key: bytes, value: Value | None, due_ms: int | None) -> None:
        """Give a key what it had, or nothing."""
        shard = self._writable_bucket(key)
        self._pop_from_bucket(shard, key)
        if value is not None:
            self._collections_to_free = [
                one for one in self._collections_to_free if one is not value
            ]
            self._store(shard, key, value)
            if due_ms is not None:
                shard.expires_at_ms[key] = due_ms
                self._key_expiries.add((due_ms, key))

    def _writable_copy(self, value: AnyCollection) -> AnyCollection:
        """Copy a collection before a change, because a frozen view may show the original."""
        copy = value.copy()
        copy.generation = self._generation
        copy.undo = self.undo
        copy.size_bytes = value.size_bytes
        copy.counted_bytes = value.counted_bytes
        copy.indexed_expiry_ms = value.indexed_expiry_ms
        copy.version = value.version
        return copy

    def _store(self, shard: _Bucket, key: bytes, value: Value) -> None:
        old = shard.values.get(key)
        shard.values[key] = value
        old_due_ms: int | None = None
        if old is None:
            self._key_count += 1
            self._stored_bytes += len(key)
        elif isinstance(old, bytes):  # not `Collection`: an abstract class is slow to test for
            self._stored_bytes -= len(old)
        else:
            self._stored_bytes -= old.counted_bytes
            old_due_ms = old.indexed_expiry_ms
            if old is not value:
                self.discard(old)
        if isinstance(value, bytes):
            self._stored_bytes += len(value)
        else:
            if not value.version:  # made by a command, and not by `get_for_update`
                value.version, value.generation = self._next_version(key), self._generation
            value.counted_bytes = value.size_bytes
            self._stored_bytes += value.size_bytes
            if value.next_expiry_ms is not None:
                value.indexed_expiry_ms = value.next_expiry_ms
                self._element_expiries.add((value.next_expiry_ms, key))
            elif old_due_ms is not None:
                value.indexed_expiry_ms = None
        if old_due_ms is not None:
            self._element_expiries.remove((old_due_ms, key))
        if self.blocking_keys and key in self.blocking_keys:
            self.ready_keys[key] = None
        if self.dirty_keys is not None:
            self.dirty_keys[key] = None

    def discard(self, value: Collection) -> None:
        """Free a collection that no key has any more: a large one a few elements at a time."""
        if len(value) > _FREED_AT_ONCE:
            self.freed_count += 1
            is_own = value.generation == self._generation
            self._collections_to_free.append(value if is_own else self._writable_copy(value))

    def _remove(self, shard: _Bucket, key: bytes) -> bool:
        value = self._pop_from_bucket(shard, key)
        if value is not None and not isinstance(value, bytes):
            self.discard(value)
        return value is not None

    def _pop_from_bucket(self, shard: _Bucket, key: bytes) -> Value | None:
        value = shard.values.pop(key, None)
        if value is None:
            return None
        self._key_count -= 1
        self._stored_bytes -= len(key)
        if isinstance(value, bytes):
            self._stored_bytes -= len(value)
        else:
            self._stored_bytes -= value.counted_bytes
            if value.indexed_expiry_ms is not None:
                self._element_expiries.remove((value.indexed_expiry_ms, key))
        self._remove_expiry(shard, key)
        self._signal_key_modified(key)
        return value

    def _signal_key_modified(self, key: bytes) -> None:
        if self.blocking_keys and key in self.blocking_keys:
            self.ready_keys[key] = None
        if self.dirty_keys is not None:
            self.dirty_keys[key] = None

    def _remove_expiry(self, shard: _Bucket, key: bytes) -> bool:
        due_ms = shard.expires_at_ms.pop(key, None)
        if due_ms is None:
            return False
        self._key_expiries.remove((due_ms, key))
        if max(due_ms, self.expiry_paused_until_ms) <= self.stamp_ms:
            self._expired_unswept_count -= 1
        return True
