"""Sets: members under one key, each once.

Responsible for the value and for what its commands do.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import ClassVar, Final, Self, TypeAlias

from leto.kv import errors
from leto.kv.commands.options import count_parser, read_count, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.generic.scan import scan_elements
from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES, Scannable
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.prng import Prng, read_sample_size
from leto.resp import Reply, Request, SetReply, Simple
from leto.steps import (
    ELEMENTS_AT_ONCE,
    ELEMENTS_PER_STEP,
    Incremental,
    Steps,
    iter_result_chunks,
    iter_small_chunks,
    run_steps,
    untrack_gc,
)

command = CommandGroup("set")

INTSET_MEMBERS_MAX: Final = 512
"""Up to so many members that are all integers, Redis keeps a set sorted (`set-max-intset-entries`)."""

_INTEGER_BYTES_MAX: Final = 20

Members: TypeAlias = BucketedDict[bytes]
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
        self.members: Members = BucketedDict()  # to be read; written by the methods here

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
    def is_valid_dump(cls, _strings: Sequence[bytes]) -> bool:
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
        return next_cursor, [
            (member,) for member in (_sort_like_intset(members) if are_all else members)
        ]


@command("SADD key member ...", "write denyoom fast; insert; 1.0.0", "Add members to a set")
def sadd(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key = arguments[1]
    set_ = keyspace.get_for_update(key, Set)
    added = sum([set_.add(member) for member in arguments[2:]])
    if added:
        keyspace.save_collection(key, set_)
    return added


@command("SREM key member ...", "write fast; delete; 1.0.0", "Remove members of a set")
def srem(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key = arguments[1]
    set_ = keyspace.get_for_update(key, Set)
    removed = sum([set_.remove(member) for member in arguments[2:]])
    if removed:
        keyspace.save_collection(key, set_)
    return removed


@command(
    "SMOVE source destination member",
    "write fast; access delete, insert; 1.0.0",
    "Move a member from one set to another",
)
def smove(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, other_key, member = arguments
    members = _get_members(keyspace, key)
    if not members:
        return 0  # whatever the other key holds
    _get_members(keyspace, other_key)  # an error if the other key does not hold a set
    if member not in members:
        return 0
    if key != other_key:
        srem(keyspace, (b"", key, member), 0)
        sadd(keyspace, (b"", other_key, member), 0)
    return 1


@command("SPOP key [count]", "write fast; access delete; 1.0.0", "Remove and return random members")
def spop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    _, key, *options = arguments
    if len(options) > 1:
        return errors.SYNTAX
    count = read_count(options[0], 0, errors.NOT_POSITIVE) if options else 1
    found = keyspace.get_collection(key, Set)

    def answer() -> "Steps[Reply]":
        set_ = keyspace.get_for_update(key, Set)
        chosen = yield from set_.members.sample(count, keyspace.next_prng())
        if len(chosen) == len(set_):
            keyspace.remove(key)  # frees many members a few at a time
        elif chosen:
            for members in iter_small_chunks(chosen):
                for member in members:
                    set_.remove(member)
                yield
            keyspace.save_collection(key, set_)
        if not options:
            return chosen[0] if chosen else None
        answered = SetReply(tuple(chosen))
        yield  # to list a million members takes a while, and so does it to forget the list
        return answered

    return keyspace.run_steps(answer(), min(count, 0 if found is None else len(found)))


def _get_members(keyspace: Keyspace, key: bytes) -> Members:
    set_ = keyspace.get_collection(key, Set)
    return BucketedDict() if set_ is None else set_.members


@command("SISMEMBER key member", "readonly fast; RO; 1.0.0", "Tell if a set has a member")
def sismember(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return int(arguments[2] in _get_members(keyspace, arguments[1]))


@command(
    "SMISMEMBER key member ...", "readonly fast; 6.2.0", "Tell which of several members a set has"
)
def smismember(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    members = _get_members(keyspace, arguments[1])
    return tuple([int(member in members) for member in arguments[2:]])


@command("SCARD key", "readonly fast; RO; 1.0.0", "Count the members of a set")
def scard(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return len(_get_members(keyspace, arguments[1]))


def _sort_like_intset(members: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """What a client is told: a few integers come sorted, as Redis keeps them."""
    if not 1 < len(members) <= INTSET_MEMBERS_MAX or not members[0].removeprefix(b"-").isdigit():
        return members
    if max(map(len, members)) > _INTEGER_BYTES_MAX:
        return members
    try:
        integers = tuple([b"%d" % number for number in sorted(map(int, members))])
    except ValueError:
        return members
    # All other ways to write an integer, such as 007, are longer.
    return integers if sum(map(len, integers)) == sum(map(len, members)) else members


def _ordered_members_reply(members: tuple[bytes, ...]) -> SetReply:
    return SetReply(_sort_like_intset(members))


def _reply_builder_for(count: int) -> Callable[[tuple[bytes, ...]], SetReply]:
    """What makes the reply from so many members; a long one is made in parts, which have no order."""
    return _ordered_members_reply if count <= ELEMENTS_AT_ONCE else SetReply


@command("SMEMBERS key", "readonly; 1.0.0", "Return all members of a set")
def smembers(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    members = _get_members(keyspace, arguments[1])
    return keyspace.build_reply(members, len(members), _reply_builder_for(len(members)))


@command("SSCAN key cursor [MATCH pattern] [COUNT count]", "readonly; 2.8.0", "Iterate over a set")
def sscan(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return scan_elements(keyspace, arguments, Set)


@command("SRANDMEMBER key [count]", "readonly; 1.0.0", "Return random members").with_prng
def srandmember(keyspace: Keyspace, arguments: Request, chance: Prng) -> Reply | Incremental[Reply]:
    _, key, *options = arguments
    if len(options) > 1:
        return errors.SYNTAX
    count = read_sample_size(options[0]) if options else 1
    members = _get_members(keyspace, key)

    chosen = iter_result_chunks(members.sample(count, chance))
    if options:
        return keyspace.build_reply_from_parts(chosen, abs(count), tuple)
    return next(chain.from_iterable(chosen), None)


# Of several sets.

_Combine: TypeAlias = Callable[[Sequence[Members]], Iterator[list[bytes]]]
"""Lists members, those together that one step finds."""


def _intersection(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the members that are in every set."""
    smallest, *others = sorted(sets, key=len)
    for members in iter_small_chunks(smallest):
        for other in others:
            members = [member for member in members if member in other]  # noqa: PLW2901 - fewer
        yield members


def _union(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the members that are in any set."""
    if sum(map(len, sets)) <= ELEMENTS_AT_ONCE:
        yield list(dict.fromkeys(chain.from_iterable(sets)))
        return
    found: Members = BucketedDict()  # a dict of a million takes a while each time that it grows
    for members in iter_small_chunks(chain.from_iterable(sets)):
        yield [member for member in members if found.set(member, member) is None]
    while len(found):
        found.shrink(ELEMENTS_PER_STEP)
        yield []


def _union_with_duplicates(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the members of each set, some more than once: the set that stores them keeps each once."""
    return iter_small_chunks(chain.from_iterable(sets))


def _difference(sets: Sequence[Members]) -> Iterator[list[bytes]]:
    """List the first set's members that are in no other."""
    first, *others = sets
    for members in iter_small_chunks(first):
        for other in others:
            members = [member for member in members if member not in other]  # noqa: PLW2901 - fewer
        yield members


def _get_sets(keyspace: Keyspace, keys: Request) -> tuple[list[Members], int]:
    """Return the sets, and how many members they have together."""
    return run_steps(_get_sets_in_steps(keyspace, keys))


def _get_sets_in_steps(keyspace: Keyspace, keys: Request) -> Steps[tuple[list[Members], int]]:
    sets: list[Members] = []
    for number, key in enumerate(keys, 1):
        sets.append(_get_members(keyspace, key))
        if number % ELEMENTS_AT_ONCE == 0:
            yield
    return sets, sum(map(len, sets))


def _combine_many_sets(keyspace: Keyspace, keys: Request, combine: _Combine) -> Steps[Reply]:
    """List what very many sets make; `keyspace` does not change meanwhile."""
    sets, _ = yield from _get_sets_in_steps(keyspace, keys)
    found: list[bytes] = untrack_gc([])
    for members in combine(sets):
        found += members
        yield
    return SetReply(tuple(found))


@command("SINTER key ...", "readonly; 1.0.0", "Return the intersection of sets").with_argument(
    _intersection
)
@command("SUNION key ...", "readonly; 1.0.0", "Return the union of sets").with_argument(_union)
@command("SDIFF key ...", "readonly; 1.0.0", "Return the difference of sets").with_argument(
    _difference
)
def reply_with_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    if len(arguments) > ELEMENTS_AT_ONCE:
        return Incremental(_combine_many_sets(keyspace.view(), arguments[1:], combine))
    sets, count = _get_sets(keyspace, arguments[1:])
    return keyspace.build_reply_from_parts(combine(sets), count, _reply_builder_for(count))


@command(
    "SINTERSTORE destination key ...",
    "write denyoom; update, RO access; 1.0.0",
    "Store the intersection of sets",
).with_argument(_intersection)
@command(
    "SUNIONSTORE destination key ...", "write denyoom; 1.0.0", "Store the union of sets"
).with_argument(_union_with_duplicates)
@command(
    "SDIFFSTORE destination key ...", "write denyoom; 1.0.0", "Store the difference of sets"
).with_argument(_difference)
def store_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Give the first key what the others' sets make."""
    _, key, *keys = arguments

    def store_many() -> "Steps[Reply]":
        sets, _ = yield from _get_sets_in_steps(keyspace, tuple(keys))
        return (yield from store(sets))

    def store(sets: list[Members]) -> "Steps[Reply]":
        stored = keyspace.new_collection(Set)
        for members in combine(sets):
            stored.load(members)
            yield
        keyspace.remove(key)
        if stored:
            keyspace.save_collection(key, stored)
        return len(stored)

    if len(keys) > ELEMENTS_AT_ONCE:
        return Incremental(store_many())
    sets, count = _get_sets(keyspace, tuple(keys))
    return keyspace.run_steps(store(sets), count)


@command(
    "SINTERCARD numkeys key ... [LIMIT limit]", "readonly; 7.0.0", "Count members common to sets"
)
def sintercard(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    key_count = read_count(arguments[1], 1, errors.KEY_COUNT_NOT_POSITIVE)
    if key_count > len(arguments) - 2:
        return errors.TOO_MANY_KEYS
    options = read_options(arguments, LIMIT=count_parser(0, errors.NEGATIVE_LIMIT))
    limit = options.get_int("LIMIT", 0)
    sets, count = _get_sets(keyspace, arguments[2 : 2 + key_count])

    def answer() -> "Steps[Reply]":
        found = 0
        for members in _intersection(sets):
            found += len(members)
            yield
        return min(found, limit or found)

    return keyspace.run_steps(answer(), count)
