"""Sets: members under one key, each once.

Responsible for the value and for what its commands do.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import ClassVar, Final, Self, TypeAlias

from leto.kv import errors
from leto.kv.commands.options import count_from, read_count, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.keys.scan import scan_elements
from leto.kv.storage.buckets import Buckets
from leto.kv.storage.chance import Chance, read_sample_size
from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES, Scannable
from leto.kv.storage.keyspace import Keyspace
from leto.resp import Reply, Request, SetReply, Simple
from leto.steps import (
    ELEMENTS_AT_ONCE,
    ELEMENTS_PER_STEP,
    Long,
    Steps,
    finish,
    parts_of,
    small_pieces,
    unseen,
)

command = CommandGroup("set")

INTEGERS_MAX: Final = 512
"""Up to so many members that are all integers, Redis keeps a set sorted (`set-max-intset-entries`)."""

_INTEGER_BYTES_MAX: Final = 20

Members: TypeAlias = Buckets[bytes]
"""Each member is its own value."""


class Set(Scannable):
    """Members; few stand in the order in which they came."""

    __slots__ = ("members",)

    type_name: ClassVar[Simple] = Simple("set")
    code: ClassVar[int] = 3
    empty_bytes: ClassVar[int] = 350
    strings_per_element: ClassVar[int] = 1

    def __init__(self) -> None:
        super().__init__()
        self.members: Members = Buckets()  # to be read; written by the methods here

    def __len__(self) -> int:
        """How many members there are."""
        return len(self.members)

    def add(self, member: bytes) -> bool:
        """Take a member in; True if it is new."""
        if member in self.members:
            return False
        self.members.set(member, member)
        self.size_bytes += len(member) + ELEMENT_OVERHEAD_BYTES
        return True

    def remove(self, member: bytes) -> bool:
        """Take a member away; True if it was there."""
        if self.members.pop(member) is None:
            return False
        self.size_bytes -= len(member) + ELEMENT_OVERHEAD_BYTES
        return True

    def copy(self) -> Self:
        """Return an independent copy."""
        copy = type(self)()
        copy.members = self.members.copy()
        copy.size_bytes = self.size_bytes
        return copy

    def dump(self) -> Iterator[bytes]:
        """Each member."""
        return iter(self.members)

    def load(self, strings: Sequence[bytes]) -> None:
        """Take in members."""
        for member in strings:
            if self.members.set(member, member) is None:
                self.size_bytes += len(member) + ELEMENT_OVERHEAD_BYTES

    @classmethod
    def accepts(cls, _strings: Sequence[bytes]) -> bool:
        """Any strings are members."""
        return True

    def shrink(self, count: int) -> None:
        """Let go of some members."""
        self.members.shrink(count)

    def scan(self, cursor: int, count: int) -> tuple[int, Sequence[tuple[bytes, ...]]]:
        """List some members."""
        next_cursor, found = self.members.scan(cursor, count)
        members = tuple([member for member, _ in found])
        are_all = not (cursor or next_cursor)
        return next_cursor, [(member,) for member in (_in_order(members) if are_all else members)]


@command("SADD key member ...", "write denyoom fast; insert; 1.0.0", "Add members to a set")
def sadd(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key = arguments[1]
    set_ = keyspace.open(key, Set)
    added = sum([set_.add(member) for member in arguments[2:]])
    if added:
        keyspace.close(key, set_)
    return added


@command("SREM key member ...", "write fast; delete; 1.0.0", "Remove members of a set")
def srem(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key = arguments[1]
    set_ = keyspace.open(key, Set)
    removed = sum([set_.remove(member) for member in arguments[2:]])
    if removed:
        keyspace.close(key, set_)
    return removed


@command(
    "SMOVE source destination member",
    "write fast; access delete, insert; 1.0.0",
    "Move a member from one set to another",
)
def smove(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, other_key, member = arguments
    members = _read(keyspace, key)
    if not members:
        return 0  # whatever the other key holds
    _read(keyspace, other_key)  # an error if the other key does not hold a set
    if member not in members:
        return 0
    if key != other_key:
        srem(keyspace, (b"", key, member), 0)
        sadd(keyspace, (b"", other_key, member), 0)
    return 1


@command("SPOP key [count]", "write fast; access delete; 1.0.0", "Remove and return random members")
def spop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Long[Reply]:
    _, key, *options = arguments
    if len(options) > 1:
        return errors.SYNTAX
    count = read_count(options[0], 0, errors.NOT_POSITIVE) if options else 1
    found = keyspace.find(key, Set)

    def answer() -> "Steps[Reply]":
        set_ = keyspace.open(key, Set)
        chosen = yield from set_.members.sample(count, keyspace.next_chance())
        if len(chosen) == len(set_):
            keyspace.remove(key)  # frees many members a few at a time
        elif chosen:
            for members in small_pieces(chosen):
                for member in members:
                    set_.remove(member)
                yield
            keyspace.close(key, set_)
        if not options:
            return chosen[0] if chosen else None
        answered = SetReply(tuple(chosen))
        yield  # to list a million members takes a while, and so does it to forget the list
        return answered

    return keyspace.result_of(answer(), min(count, 0 if found is None else len(found)))


def _read(keyspace: Keyspace, key: bytes) -> Members:
    set_ = keyspace.find(key, Set)
    return Buckets() if set_ is None else set_.members


@command("SISMEMBER key member", "readonly fast; RO; 1.0.0", "Tell if a set has a member")
def sismember(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return int(arguments[2] in _read(keyspace, arguments[1]))


@command(
    "SMISMEMBER key member ...", "readonly fast; 6.2.0", "Tell which of several members a set has"
)
def smismember(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    members = _read(keyspace, arguments[1])
    return tuple([int(member in members) for member in arguments[2:]])


@command("SCARD key", "readonly fast; RO; 1.0.0", "Count the members of a set")
def scard(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return len(_read(keyspace, arguments[1]))


def _in_order(members: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """What a client is told: a few integers come sorted, as Redis keeps them."""
    if not 1 < len(members) <= INTEGERS_MAX or not members[0].removeprefix(b"-").isdigit():
        return members
    if max(map(len, members)) > _INTEGER_BYTES_MAX:
        return members
    try:
        integers = tuple([b"%d" % number for number in sorted(map(int, members))])
    except ValueError:
        return members
    # All other ways to write an integer, such as 007, are longer.
    return integers if sum(map(len, integers)) == sum(map(len, members)) else members


def _answered(members: tuple[bytes, ...]) -> SetReply:
    return SetReply(_in_order(members))


def _reply_of(count: int) -> Callable[[tuple[bytes, ...]], SetReply]:
    """What makes the reply from so many members; a long one is made in parts, which have no order."""
    return _answered if count <= ELEMENTS_AT_ONCE else SetReply


@command("SMEMBERS key", "readonly; 1.0.0", "Return all members of a set")
def smembers(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Long[Reply]:
    members = _read(keyspace, arguments[1])
    return keyspace.listed(members, len(members), _reply_of(len(members)))


@command("SSCAN key cursor [MATCH pattern] [COUNT count]", "readonly; 2.8.0", "Iterate over a set")
def sscan(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return scan_elements(keyspace, arguments, Set)


@command("SRANDMEMBER key [count]", "readonly; 1.0.0", "Return random members").draws
def srandmember(keyspace: Keyspace, arguments: Request, chance: Chance) -> Reply | Long[Reply]:
    _, key, *options = arguments
    if len(options) > 1:
        return errors.SYNTAX
    count = read_sample_size(options[0]) if options else 1
    members = _read(keyspace, key)

    chosen = parts_of(members.sample(count, chance))
    if options:
        return keyspace.in_parts(chosen, abs(count), tuple)
    return next(chain.from_iterable(chosen), None)


# Of several sets.

_Combine: TypeAlias = Callable[[Sequence[Members]], Iterator[list[bytes]]]
"""Lists members, those together that one step finds."""


def _intersection(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the members that are in every set."""
    smallest, *others = sorted(sets, key=len)
    for members in small_pieces(smallest):
        for other in others:
            members = [member for member in members if member in other]  # noqa: PLW2901 - fewer
        yield members


def _union(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the members that are in any set."""
    if sum(map(len, sets)) <= ELEMENTS_AT_ONCE:
        yield list(dict.fromkeys(chain.from_iterable(sets)))
        return
    found: Members = Buckets()  # a dict of a million takes a while each time that it grows
    for members in small_pieces(chain.from_iterable(sets)):
        yield [member for member in members if found.set(member, member) is None]
    while len(found):
        found.shrink(ELEMENTS_PER_STEP)
        yield []


def _every(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the members of each set, some more than once: the set that stores them keeps each once."""
    return small_pieces(chain.from_iterable(sets))


def _difference(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the first set's members that are in no other."""
    first, *others = sets
    for members in small_pieces(first):
        for other in others:
            members = [member for member in members if member not in other]  # noqa: PLW2901 - fewer
        yield members


def _read_all(keyspace: Keyspace, keys: Request) -> tuple[list[Members], int]:
    """Return the sets, and how many members they have together."""
    return finish(_read_in_steps(keyspace, keys))


def _read_in_steps(keyspace: Keyspace, keys: Request) -> Steps[tuple[list[Members], int]]:
    sets: list[Members] = []
    for number, key in enumerate(keys, 1):
        sets.append(_read(keyspace, key))
        if number % ELEMENTS_AT_ONCE == 0:
            yield
    return sets, sum(map(len, sets))


def _list_many(keyspace: Keyspace, keys: Request, combine: _Combine) -> Steps[Reply]:
    """List what very many sets make; `keyspace` does not change meanwhile."""
    sets, _ = yield from _read_in_steps(keyspace, keys)
    found: list[bytes] = unseen([])
    for members in combine(sets):
        found += members
        yield
    return SetReply(tuple(found))


@command("SINTER key ...", "readonly; 1.0.0", "Return the intersection of sets").given(
    _intersection
)
@command("SUNION key ...", "readonly; 1.0.0", "Return the union of sets").given(_union)
@command("SDIFF key ...", "readonly; 1.0.0", "Return the difference of sets").given(_difference)
def list_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Long[Reply]:
    if len(arguments) > ELEMENTS_AT_ONCE:
        return Long(_list_many(keyspace.view(), arguments[1:], combine))
    sets, count = _read_all(keyspace, arguments[1:])
    return keyspace.in_parts(combine(sets), count, _reply_of(count))


@command(
    "SINTERSTORE destination key ...",
    "write denyoom; update, RO access; 1.0.0",
    "Store the intersection of sets",
).given(_intersection)
@command(
    "SUNIONSTORE destination key ...", "write denyoom; 1.0.0", "Store the union of sets"
).given(_every)
@command(
    "SDIFFSTORE destination key ...", "write denyoom; 1.0.0", "Store the difference of sets"
).given(_difference)
def store_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Long[Reply]:
    """Give the first key what the others' sets make."""
    _, key, *keys = arguments

    def store_many() -> "Steps[Reply]":
        sets, _ = yield from _read_in_steps(keyspace, tuple(keys))
        return (yield from store(sets))

    def store(sets: list[Members]) -> "Steps[Reply]":
        stored = keyspace.new(Set)
        for members in combine(sets):
            stored.load(members)
            yield
        keyspace.remove(key)
        if stored:
            keyspace.close(key, stored)
        return len(stored)

    if len(keys) > ELEMENTS_AT_ONCE:
        return Long(store_many())
    sets, count = _read_all(keyspace, tuple(keys))
    return keyspace.result_of(store(sets), count)


@command(
    "SINTERCARD numkeys key ... [LIMIT limit]", "readonly; 7.0.0", "Count members common to sets"
)
def sintercard(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Long[Reply]:
    key_count = read_count(arguments[1], 1, errors.NO_KEY_COUNT)
    if key_count > len(arguments) - 2:
        return errors.TOO_MANY_KEYS
    options = read_options(arguments, LIMIT=count_from(0, errors.NEGATIVE_LIMIT))
    limit = options.number("LIMIT", 0)
    sets, count = _read_all(keyspace, arguments[2 : 2 + key_count])

    def answer() -> "Steps[Reply]":
        found = 0
        for members in _intersection(sets):
            found += len(members)
            yield
        return min(found, limit or found)

    return keyspace.result_of(answer(), count)
