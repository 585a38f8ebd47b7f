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
from leto.kv.storage.chance import Chance
from leto.kv.storage.collection import Collection
from leto.kv.storage.shared_order import SharedOrder
from leto.resp import Listing, Reply
from leto.steps import (
    ELEMENTS_AT_ONCE,
    ELEMENTS_PER_STEP,
    Element,
    Long,
    Result,
    Steps,
    finish,
    in_steps,
    pieces,
)

if TYPE_CHECKING:
    from leto.kv.storage.undo import UndoLog

# Measured with keys of 11 and values of 64 bytes: what a key costs beside its
# own bytes and its value's, and what an expiry adds.
KEY_OVERHEAD_BYTES: Final = 128
EXPIRY_OVERHEAD_BYTES: Final = 200

SHARD_COUNT: Final = 2**14
_SHARD_MASK: Final = SHARD_COUNT - 1
_ROW_BITS: Final = 6  # a fork copies a row for each key that its scripts change
_ROW_LENGTH: Final = 1 << _ROW_BITS
_PLACE_MASK: Final = _ROW_LENGTH - 1
_SWEPT_KEYS: Final = 256  # about 1 ms
_SWEPT_SHARDS: Final = 64  # about 0.5 ms with a million keys
_SWEPT_ELEMENTS: Final = 4_000  # about 0.5 ms
_MANY_KEYS: Final = SHARD_COUNT // 16  # from here on, listing them takes longer than trying shards
_DRAWS_MAX: Final = 1_000  # each finds a key in one of 130 cases, or more
_FREED_AT_ONCE: Final = 1_000  # elements
_LOOKS: Final = 20  # at an element that a result is made of
BYTES_AT_A_LOOK: Final = 10  # of a string
_PLACED_LEVEL: Final = 4  # of commands, from which on versions follow from places in the log
_INDEX_BITS: Final = 23  # of an entry: the key's checksum begins above them
_PLACE_BITS: Final = (1 << 55) - 1
_IS_PLACED: Final = 1 << 55  # no version that was counted is as large
_CHANCE_MASK: Final = (1 << 64) - 1
_DATABASE_BITS: Final = 0xFF << 56  # in which a keyspace was made: see `Databases`
_FORKED: Final = 1 << 40  # generations of forks: what any other keyspace has, they copy

Value: TypeAlias = bytes | Collection
"""What a key holds: a string, or a collection."""

Noted: TypeAlias = dict[bytes | None, None]
"""Keys that have changed; None: all of them, at once."""

AnyCollection = TypeVar("AnyCollection", bound=Collection)


@attrs.define
class _Shard:
    """The keys whose checksums agree in the low bits; written by `Keyspace` alone."""

    generation: int
    values: dict[bytes, Value]
    due_ms: dict[bytes, int]  # the keys that expire

    def copy(self, generation: int) -> "_Shard":
        return _Shard(generation, self.values.copy(), self.due_ms.copy())

    def is_due(self, key: bytes, stamp_ms: int) -> bool:
        due_ms = self.due_ms.get(key)
        return due_ms is not None and due_ms <= stamp_ms


@attrs.define
class _Row:
    """The shards whose numbers agree in the high bits; written by `Keyspace` alone."""

    generation: int
    shards: list[_Shard]


# Shared placeholders for shards that were never written to; the first write copies them.
_EMPTY_SHARD: Final = _Shard(-1, {}, {})
_EMPTY_ROW: Final = _Row(-1, [_EMPTY_SHARD] * _ROW_LENGTH)
_EMPTY_ROWS: Final = [_EMPTY_ROW] * (SHARD_COUNT // _ROW_LENGTH)


def _shards_in(rows: Iterable[_Row]) -> Iterator[_Shard]:
    """List the shards that have keys, or had some, in order."""
    for row in rows:
        if row is not _EMPTY_ROW:
            yield from [shard for shard in row.shards if shard is not _EMPTY_SHARD]


def _joined(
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
class State:
    """What a keyspace replicates beside its keys."""

    change_count: int = 0
    chance: int = 0


@attrs.define(eq=False)
class FrozenKeyspace:
    """A keyspace as it was; costs nothing until the keyspace changes."""

    _keyspace: "Keyspace"
    _rows: list[_Row]
    stamp_ms: int
    held_until_ms: int
    key_count: int
    state: State
    shows: Callable[[bytes], bool] | None  # see `Keyspace`

    def let_go(self) -> None:
        """Show nothing any more: what no other sees is freed a little later."""
        self._keyspace.free_later(self._rows)
        self._rows = []

    def entries(self) -> Iterator[Entry]:
        """List what was visible, in the keyspace's order."""
        return self._entries_in(_shards_in(self._rows))

    def entries_of(self, shards: Iterable[int]) -> Iterator[Entry]:
        """List the visible entries of the shards with these numbers."""
        rows = self._rows
        return self._entries_in(
            [rows[number >> _ROW_BITS].shards[number & _PLACE_MASK] for number in shards]
        )

    def _entries_in(self, shards: Iterable[_Shard]) -> Iterator[Entry]:
        for shard in shards:
            for key, value in shard.values.items():
                due_ms = shard.due_ms.get(key)
                if due_ms is None or max(due_ms, self.held_until_ms) > self.stamp_ms:
                    yield key, value, due_ms


class Keyspace:
    """Keys and values, and the time that takes them away."""

    def __init__(
        self,
        rows: list[_Row] | None = None,
        due: SharedOrder[tuple[int, bytes]] | None = None,
        elements_due: SharedOrder[tuple[int, bytes]] | None = None,
    ) -> None:
        self.stamp_ms = 0  # written by advance_time and restoration
        self.held_until_ms = 0  # no key expires before; written by hold_expiry
        self._generation = 0
        self._rows = _EMPTY_ROWS.copy() if rows is None else rows
        self._due: SharedOrder[tuple[int, bytes]] = SharedOrder() if due is None else due
        self._overdue_count = 0  # of the first of `_due`: invisible, not yet swept
        # The collections of which elements expire, each with the time of its next one.
        self._elements_due: SharedOrder[tuple[int, bytes]] = (
            SharedOrder() if elements_due is None else elements_due
        )
        self.expired_count = 0  # at this node, since it started
        self.freed_count = 0  # large collections that this node has freed in the background
        self._key_count = 0  # with the overdue
        self._stored_bytes = 0
        self._flushed: list[_Shard] = []
        self._discarded: list[Collection] = []  # large ones, to be freed a few elements at a time
        self.looked_at = 0  # see `look_at`
        self.change_count = 0  # of collections, while older releases may have to count alike
        self.chance = Chance()
        self.entry_index = 0  # of the log's entry that is being applied; written by `Databases`
        self.command_level = 1  # that the log has reached; written by `Databases`
        self.undo: UndoLog | None = None  # given by `Databases` while changes may be taken back
        self.awaited_keys: dict[bytes, None] = {}  # written by `Databases`, for clients that wait
        self.changed_keys: dict[bytes, None] = {}  # the awaited ones, until `Databases` takes them
        self.noted: Noted | None = None  # given by `Databases` while every change is of interest
        # Given by `Databases` while there are keys of other groups. These are hidden: no command lists them.
        self.shows: Callable[[bytes], bool] | None = None

    # What is there.

    @property
    def key_count(self) -> int:
        """Visible keys."""
        return self._key_count - self._overdue_count

    @property
    def expiring_count(self) -> int:
        """Visible keys that will expire."""
        return len(self._due) - self._overdue_count

    @property
    def fading_count(self) -> int:
        """Collections of which elements will expire."""
        return len(self._elements_due)

    @property
    def unfreed_count(self) -> int:
        """Large collections, and parts of flushed databases, that still take memory."""
        return len(self._discarded) + len(self._flushed)

    @property
    def memory_bytes(self) -> int:
        """An estimate of what keys, values and due times occupy."""
        return (
            self._stored_bytes
            + self._key_count * KEY_OVERHEAD_BYTES
            + (len(self._due) + len(self._elements_due)) * EXPIRY_OVERHEAD_BYTES
        )

    def get(self, key: bytes) -> Value | None:
        """Return the value of a key, None if there is none."""
        number = crc32(key) & _SHARD_MASK
        shard = self._rows[number >> _ROW_BITS].shards[number & _PLACE_MASK]
        if self._overdue_count and shard.is_due(key, self.stamp_ms):
            return None
        return shard.values.get(key)

    def string(self, key: bytes) -> bytes | None:
        """Return a string value, None if there is none; `CommandError` if it is something else."""
        number = crc32(key) & _SHARD_MASK  # as `get`, which would be one call more
        shard = self._rows[number >> _ROW_BITS].shards[number & _PLACE_MASK]
        if self._overdue_count and shard.is_due(key, self.stamp_ms):
            return None
        value = shard.values.get(key)
        if value is None or isinstance(value, bytes):
            return value
        raise errors.CommandError(errors.WRONG_TYPE)

    def find(self, key: bytes, kind: type[AnyCollection]) -> AnyCollection | None:
        """Return a collection to be read, None if there is none; `CommandError` if it is another one."""
        value = self.get(key)
        if value is None or isinstance(value, kind):
            return value
        raise errors.CommandError(errors.WRONG_TYPE)

    def _held(self, key: bytes) -> Value | None:
        """The value of a key, visible or not."""
        return self._shard_of(key).values.get(key)

    def due_ms(self, key: bytes) -> int | None:
        """Return when a visible key expires, None if it does not."""
        return self._shard_of(key).due_ms.get(key)

    def _shard_of(self, key: bytes) -> _Shard:
        return self._shard(crc32(key) & _SHARD_MASK)

    def _shard(self, number: int) -> _Shard:
        return self._rows[number >> _ROW_BITS].shards[number & _PLACE_MASK]

    def __iter__(self) -> Iterator[bytes]:
        """List the visible keys, in the keyspace's order."""
        for shard in _shards_in(self._rows):
            yield from self._visible_in(shard)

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
        while number < SHARD_COUNT:
            row = self._rows[number >> _ROW_BITS]
            if row is _EMPTY_ROW:
                number = (number | _PLACE_MASK) + 1
                continue
            shard = row.shards[number & _PLACE_MASK]
            if shard.values:
                found += self._visible_in(shard)
                if len(found) >= count:
                    return (number + 1) % SHARD_COUNT, found
            number += 1
        return 0, found

    def choose(self, chance: Chance) -> bytes | None:
        """Choose one of the visible keys, each as likely; None if there is none."""
        if self.key_count >= _MANY_KEYS:
            # As if each shard had as many places, of which some are empty: then draw again.
            places = 8 + 2 * self.key_count // SHARD_COUNT
            for _ in range(_DRAWS_MAX):
                found = list(self._visible_in(self._shard(chance.below(SHARD_COUNT))))
                place = chance.below(places)
                if place < len(found):
                    return found[place]
        every = list(self)
        return every[chance.below(len(every))] if every else None

    def _visible_in(self, shard: _Shard) -> Iterable[bytes]:
        keys = shard.values if self.shows is None else filter(self.shows, shard.values)
        if not self._overdue_count:
            return keys
        return [key for key in keys if not shard.is_due(key, self.stamp_ms)]

    # What takes long, and so is done in steps. Values that were got before stay as they are: who
    # changes one meanwhile changes a copy.

    def look_at(self, count: int) -> None:
        """Count the looks of a command, some 50 ns each: for scripts, which may have it done often."""
        self.looked_at += count

    def result_of(self, steps: Steps[Result], count: int) -> Result | Long[Result]:
        """The result of steps that go through so many elements."""
        self.looked_at += _LOOKS * count
        if count > ELEMENTS_AT_ONCE:
            self._generation += 1
        return in_steps(steps, count)

    def listed(
        self, elements: Iterable[Element], count: int, make: Callable[[tuple[Element, ...]], Reply]
    ) -> Reply | Long[Reply]:
        """What `make` makes of so many elements."""
        if count <= ELEMENTS_AT_ONCE:
            self.looked_at += _LOOKS * count
            return make(tuple(elements))
        return self.in_parts(pieces(iter(elements)), count, make)

    def in_parts(
        self,
        parts: Iterator[list[Element]],
        count: int,
        make: Callable[[tuple[Element, ...]], Reply],
    ) -> Reply | Long[Reply]:
        """What `make` makes of the elements of all parts: each is a step's, and some may be empty.

        So many elements are gone through for them.
        """
        self.looked_at += _LOOKS * count
        joined = _joined(parts, make)
        if count <= ELEMENTS_AT_ONCE:
            return finish(joined)
        self._generation += 1
        # `map`, since a compiled generator expression would make all of them now. The first part
        # says what kind of reply it is, should there be no other.
        return Listing(map(make, chain(((),), map(tuple, parts))), joined)

    # What changes it.

    def open(self, key: bytes, kind: type[AnyCollection]) -> AnyCollection:
        """Return a collection to be changed, a new one if there is none; `close` comes after.

        `CommandError` if the key holds something else.
        """
        shard = self._own_shard(key)
        value = shard.values.get(key)
        if value is None:
            return self.new(kind)
        if not isinstance(value, kind):
            raise errors.CommandError(errors.WRONG_TYPE)
        if value.generation != self._generation or (
            self.undo is not None and value.undo is not self.undo
        ):
            value = self._own_copy(value)
            shard.values[key] = value
        return value

    def new(self, kind: type[AnyCollection]) -> AnyCollection:
        """Return an empty collection that `close` may give to a key, in place of what that has."""
        new = kind()
        new.generation = self._generation
        new.undo = self.undo
        return new

    def close(self, key: bytes, value: Collection) -> None:
        """Keep what `open` returned and a command has changed; the key goes with its last element.

        Unless the type says otherwise. When the key expires stays as it is.
        """
        if not len(value) and not value.stays_empty:
            self.remove(key)
            return
        value.version = self._next_version(key)
        self._store(self._own_shard(key), key, value)

    def _next_version(self, key: bytes) -> int:
        """What a collection is known by that is changed now: no other one of this key has had it.

        It follows from the key and the place in the log. So damage to one key at one node does not
        change the versions of others there, and that node's clients can use WATCH on these.
        """
        if not self.entry_index or self.command_level < _PLACED_LEVEL:
            self.change_count += 1
            return self.change_count
        place = self.entry_index + (crc32(key) << _INDEX_BITS)
        return self.change_count & _DATABASE_BITS | _IS_PLACED | place & _PLACE_BITS

    def next_chance(self) -> Chance:
        """Chance for one command, the same on every node and on the fork where a script runs.

        However often the command draws, that changes nothing for the next one: so damage to one key
        at one node does not change what commands on others draw there.
        """
        if self.command_level < _PLACED_LEVEL:
            return self.chance
        self.chance.state = (self.chance.state + 1) & _CHANCE_MASK
        return Chance(self.chance.state)

    def put(self, key: bytes, value: Value) -> None:
        """Give a key a value that does not expire."""
        number = crc32(key) & _SHARD_MASK
        shard = self._rows[number >> _ROW_BITS].shards[number & _PLACE_MASK]
        if shard.generation != self._generation or self._overdue_count or self.undo is not None:
            shard = self._own_shard(key)
        if shard.due_ms:
            self._forget_due(shard, key)
        self._store(shard, key, value)

    def replace(self, key: bytes, value: Value) -> None:
        """Give a key another value; it expires when it would have."""
        self._store(self._own_shard(key), key, value)

    def expire_at(self, key: bytes, due_ms: int) -> None:
        """Let a visible key expire then; it is gone at once if that has passed."""
        shard = self._own_shard(key)
        self._forget_due(shard, key)
        if max(due_ms, self.held_until_ms) <= self.stamp_ms:
            self._remove(shard, key)
            return
        shard.due_ms[key] = due_ms
        self._due.add((due_ms, key))
        self._note_change(key)

    def persist(self, key: bytes) -> bool:
        """Let a key stay for good; True if it would have expired."""
        would_expire = self._forget_due(self._own_shard(key), key)
        if would_expire:
            self._note_change(key)
        return would_expire

    def remove(self, key: bytes) -> bool:
        """Take a key away; True if it was visible."""
        return self._remove(self._own_shard(key), key)

    def remove_hidden(self, shards: range) -> None:
        """Take the keys of other groups out of these shards."""
        shows = self.shows
        assert shows is not None, "there are keys of other groups"
        for number in shards if self._key_count else ():
            for key in [key for key in self._shard(number).values if not shows(key)]:
                self.remove(key)

    def take(self, key: bytes) -> Value | None:
        """Take a key away and return its value, which is about to get another key."""
        return self._take(self._own_shard(key), key)

    def clear(self) -> None:
        """Take everything away. Time stays."""
        if self.undo is not None:
            for key in reversed(list(self)):
                self.undo.add(partial(self._put_back, key, self.get(key), self.due_ms(key)))
        self.changed_keys = self.awaited_keys.copy()
        if self.noted is not None:
            self.noted[None] = None
        self._flushed.extend(_shards_in(self._rows))
        self._rows = _EMPTY_ROWS.copy()
        self._due, self._elements_due = SharedOrder(), SharedOrder()
        self._overdue_count = self._key_count = self._stored_bytes = 0

    def restore_state(self, stamp_ms: int, state: State) -> None:
        """Be at that time, and have that state; the keys of a snapshot follow."""
        self.stamp_ms = stamp_ms
        self.change_count, self.chance.state = state.change_count, state.chance

    def restore_strings(
        self, keys: Sequence[bytes], values: Sequence[bytes], due: Iterable[tuple[int, bytes]]
    ) -> None:
        """Take in keys of a snapshot, all new, with their strings; and when which of them expire."""
        rows, generation = self._rows, self._generation
        for checksum, key, value in zip(map(crc32, keys), keys, values, strict=True):
            number = checksum & _SHARD_MASK
            shard = rows[number >> _ROW_BITS].shards[number & _PLACE_MASK]
            if shard.generation != generation:
                shard = self._own_shard(key)
            shard.values[key] = value
        for due_ms, key in due:
            self._own_shard(key).due_ms[key] = due_ms
        self._due.update(due)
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
            if self._elements_due:
                finish(self.expire_elements(stamp_ms))
            self.stamp_ms = stamp_ms
            if self._due and stamp_ms >= self.held_until_ms:
                self._expire()
        if self._generation < _FORKED and (self._overdue_count or self._flushed or self._discarded):
            self.sweep()

    def due_elements(self, unix_ms: int) -> Iterator[tuple[bytes, Collection]]:
        """List the collections of which elements expire by that time, with their keys."""
        if unix_ms < self.held_until_ms:
            return
        for due_ms, key in self._elements_due:
            if due_ms > unix_ms:
                break
            value = self.get(key)
            if value is not None and not isinstance(value, bytes):
                yield key, value

    def due_element_count(self, unix_ms: int) -> int:
        """Count the elements that expire by that time."""
        if not self._elements_due:
            return 0
        return sum([value.due_count(unix_ms) for _, value in self.due_elements(unix_ms)])

    def expire_elements(self, unix_ms: int) -> Steps[None]:
        """Remove the elements of collections that expire by that time, and what is empty then.

        The result does not depend on whether these steps are taken before time passes, or by
        `advance_time`: all elements of a collection that expire are one change of it.
        """
        while (
            unix_ms >= self.held_until_ms
            and self._elements_due
            and self._elements_due[0][0] <= unix_ms
        ):
            _, key = self._elements_due[0]
            shard = self._own_shard(key)
            value = shard.values.get(key)
            if value is None:  # the key had expired before, and was not swept yet
                continue
            assert not isinstance(value, bytes), "a string has no elements"
            if value.generation != self._generation:
                value = shard.values[key] = self._own_copy(value)
            yield from value.expire(unix_ms)
            self.close(key, value)

    def _expire(self) -> None:
        """Let no key be visible that is due."""
        before = self._overdue_count
        self._overdue_count = self._due.bisect_left((self.stamp_ms + 1, b""))
        self.expired_count += self._overdue_count - before
        if self.noted is not None:
            self.noted.update((key, None) for _, key in self._due[before : self._overdue_count])

    def set_time(self, stamp_ms: int) -> None:
        """Let it be another time; if it is an earlier one, what has expired stays away."""
        if stamp_ms < self.stamp_ms:
            finish(self.forget_overdue())
            self.stamp_ms = stamp_ms
        self.advance_time(stamp_ms)

    def hold_expiry(self, until_ms: int) -> None:
        """Let no key expire before that time; what has expired stays away."""
        finish(self.forget_overdue())
        self.held_until_ms = until_ms
        if self.stamp_ms >= until_ms:
            finish(self.expire_elements(self.stamp_ms))
            self._expire()

    def forget_overdue(self) -> Steps[None]:
        """Sweep all that has expired, so that it stays away whatever time it will be."""
        while self._overdue_count:
            for _ in range(min(self._overdue_count, ELEMENTS_PER_STEP)):
                self._own_shard(self._due[0][1])
            yield

    @property
    def next_due_ms(self) -> int | None:
        """When the next visible key or element expires, None if none does."""
        is_key_due = self._overdue_count < len(self._due)
        if not self._elements_due:
            if not is_key_due:
                return None
            return max(self._due[self._overdue_count][0], self.held_until_ms)
        due_ms = self._elements_due[0][0]
        if is_key_due:
            due_ms = min(due_ms, self._due[self._overdue_count][0])
        return max(due_ms, self.held_until_ms)

    def is_due(self, key: bytes, stamp_ms: int) -> bool:
        """Tell if a key that is visible now, or an element of its value, will be gone by that stamp."""
        due_ms = self.due_ms(key)
        if self._elements_due:
            value = self.get(key)
            if value is not None and not isinstance(value, bytes) and value.next_due_ms is not None:
                due_ms = value.next_due_ms if due_ms is None else min(due_ms, value.next_due_ms)
        return due_ms is not None and self.stamp_ms < max(due_ms, self.held_until_ms) <= stamp_ms

    @contextmanager
    def seen_at(self, stamp_ms: int) -> Iterator[None]:
        """Show readers what will be there at that time; nothing changes."""
        before = self.stamp_ms, self._overdue_count
        if stamp_ms > self.stamp_ms:
            self.stamp_ms = stamp_ms
            if stamp_ms >= self.held_until_ms:
                self._overdue_count = self._due.bisect_left((stamp_ms + 1, b""))
        try:
            yield
        finally:
            self.stamp_ms, self._overdue_count = before

    def due_by(self, stamp_ms: int) -> list[bytes]:
        """List the visible keys that will be gone by that stamp, the first one first."""
        if stamp_ms < self.held_until_ms:
            return []
        after = self._due.bisect_left((stamp_ms + 1, b""))
        return [key for _, key in self._due[self._overdue_count : after]]

    def sweep(self) -> None:
        """Free some of what can no longer be seen; nothing that can be seen changes."""
        for _ in range(min(self._overdue_count, _SWEPT_KEYS)):
            _, key = self._due[0]
            self._own_shard(key)
        self.free()

    def free_later(self, rows: list[_Row]) -> None:
        """Free what a view has shown of these, and no key has any more."""
        for row, own in zip(rows, self._rows, strict=False):  # a view that was let go has none
            if row is not own and row is not _EMPTY_ROW:
                self._flushed += [
                    shard
                    for shard, own_shard in zip(row.shards, own.shards, strict=True)
                    if shard is not own_shard and shard is not _EMPTY_SHARD
                ]

    def free(self) -> None:
        """Free some of the values that no key has any more."""
        for shard in self._flushed[-_SWEPT_SHARDS:]:
            for key, value in shard.values.items():
                if not isinstance(value, bytes) and value is not self._held(key):
                    self.discard(value)
        del self._flushed[-_SWEPT_SHARDS:]
        if self._discarded:
            self._discarded[-1].shrink(_SWEPT_ELEMENTS)
            if not len(self._discarded[-1]):
                self._discarded.pop()

    def freeze(self) -> FrozenKeyspace:
        """Take a view that later changes do not reach."""
        self._generation += 1
        return FrozenKeyspace(
            self,
            self._rows.copy(),
            self.stamp_ms,
            self.held_until_ms,
            self.key_count,
            State(self.change_count, self.chance.state),
            self.shows,
        )

    def view(self) -> "Keyspace":
        """The keyspace as it is now, to be read: later changes do not reach it."""
        self._generation += 1
        return self._copy(self._due.copy(), self._elements_due.copy())

    def fork(self) -> "Keyspace":
        """The keyspace as it is now, to be changed and thrown away before this one changes again."""
        fork = self._copy(self._due.fork(), self._elements_due.fork())
        fork.entry_index += 1  # so that WATCH sees what changes here, too
        return fork

    def _copy(
        self, due: SharedOrder[tuple[int, bytes]], elements_due: SharedOrder[tuple[int, bytes]]
    ) -> "Keyspace":
        copy = Keyspace(self._rows.copy(), due, elements_due)
        copy.stamp_ms, copy.held_until_ms = self.stamp_ms, self.held_until_ms
        copy.command_level, copy.entry_index = self.command_level, self.entry_index
        copy.change_count, copy.chance.state = self.change_count, self.chance.state
        copy._generation, copy.shows = _FORKED, self.shows
        copy._overdue_count = self._overdue_count
        copy._key_count, copy._stored_bytes = self._key_count, self._stored_bytes
        return copy

    def _own_shard(self, key: bytes) -> _Shard:
        """Return the key's shard, ready to be changed: no view's, and the key not overdue."""
        number = crc32(key) & _SHARD_MASK
        row = self._rows[number >> _ROW_BITS]
        shard = row.shards[number & _PLACE_MASK]
        if shard.generation != self._generation:
            if row.generation != self._generation:
                row = _Row(self._generation, row.shards.copy())
                self._rows[number >> _ROW_BITS] = row
            shard = row.shards[number & _PLACE_MASK] = shard.copy(self._generation)
        if self._overdue_count and shard.is_due(key, self.stamp_ms):
            # Before the change, so that a key that comes back is listed last
            # whether or not the sweep was there first.
            noted, self.noted = self.noted, None  # that it is gone was noted in time
            self._remove(shard, key)
            self.noted = noted
        if self.undo is not None:
            value, due_ms = shard.values.get(key), shard.due_ms.get(key)
            self.undo.add(partial(self._put_back, key, value, due_ms))
        return shard

    def _put_back(self, key: bytes, value: Value | None, due_ms: int | None) -> None:
        """Give a key what it had, or nothing."""
        shard = self._own_shard(key)
        self._take(shard, key)
        if value is not None:
            self._discarded = [one for one in self._discarded if one is not value]
            self._store(shard, key, value)
            if due_ms is not None:
                shard.due_ms[key] = due_ms
                self._due.add((due_ms, key))

    def _own_copy(self, value: AnyCollection) -> AnyCollection:
        """Copy a collection before a change, because a frozen view may show the original."""
        copy = value.copy()
        copy.generation = self._generation
        copy.undo = self.undo
        copy.size_bytes = value.size_bytes
        copy.counted_bytes = value.counted_bytes
        copy.counted_due_ms = value.counted_due_ms
        copy.version = value.version
        return copy

    def _store(self, shard: _Shard, key: bytes, value: Value) -> None:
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
            old_due_ms = old.counted_due_ms
            if old is not value:
                self.discard(old)
        if isinstance(value, bytes):
            self._stored_bytes += len(value)
        else:
            if not value.version:  # made by a command, and not by `open`
                value.version, value.generation = self._next_version(key), self._generation
            value.counted_bytes = value.size_bytes
            self._stored_bytes += value.size_bytes
            if value.next_due_ms is not None:
                value.counted_due_ms = value.next_due_ms
                self._elements_due.add((value.next_due_ms, key))
            elif old_due_ms is not None:
                value.counted_due_ms = None
        if old_due_ms is not None:
            self._elements_due.remove((old_due_ms, key))
        if self.awaited_keys and key in self.awaited_keys:
            self.changed_keys[key] = None
        if self.noted is not None:
            self.noted[key] = None

    def discard(self, value: Collection) -> None:
        """Free a collection that no key has any more: a large one a few elements at a time."""
        if len(value) > _FREED_AT_ONCE:
            self.freed_count += 1
            is_own = value.generation == self._generation
            self._discarded.append(value if is_own else self._own_copy(value))

    def _remove(self, shard: _Shard, key: bytes) -> bool:
        value = self._take(shard, key)
        if value is not None and not isinstance(value, bytes):
            self.discard(value)
        return value is not None

    def _take(self, shard: _Shard, key: bytes) -> Value | None:
        value = shard.values.pop(key, None)
        if value is None:
            return None
        self._key_count -= 1
        self._stored_bytes -= len(key)
        if isinstance(value, bytes):
            self._stored_bytes -= len(value)
        else:
            self._stored_bytes -= value.counted_bytes
            if value.counted_due_ms is not None:
                self._elements_due.remove((value.counted_due_ms, key))
        self._forget_due(shard, key)
        self._note_change(key)
        return value

    def _note_change(self, key: bytes) -> None:
        if self.awaited_keys and key in self.awaited_keys:
            self.changed_keys[key] = None
        if self.noted is not None:
            self.noted[key] = None

    def _forget_due(self, shard: _Shard, key: bytes) -> bool:
        due_ms = shard.due_ms.pop(key, None)
        if due_ms is None:
            return False
        self._due.remove((due_ms, key))
        if max(due_ms, self.held_until_ms) <= self.stamp_ms:
            self._overdue_count -= 1
        return True
