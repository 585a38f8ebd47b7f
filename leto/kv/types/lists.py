"""Lists: byte strings in an order, cheap at both ends.

Responsible for the value and for what its commands do.

A command that takes many elements out gives the key a new list of those that stay: the old one is freed
a little at a time, like any value that a key has lost.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import compress, islice, repeat
from operator import eq
from typing import ClassVar, Final, Self

from leto.kv import errors
from leto.kv.commands.options import (
    count_parser,
    read_count,
    read_integer,
    read_multi_pop,
    read_options,
)
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError
from leto.kv.storage.chunked_list import ChunkedList
from leto.kv.storage.collection import Collection
from leto.kv.storage.keyspace import Keyspace
from leto.resp import INTEGER_MIN, NULL_ARRAY, OK, Reply, Request, Simple
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, collect, iter_chunks, run_or_defer

command = CommandGroup("list")

_OVERHEAD_BYTES: Final = 50  # of an element: a bytes object and its place in a run
_SCANNED_PER_STEP: Final = 20 * ELEMENTS_AT_ONCE  # elements that are only compared


class List(Collection):
    """Elements by their index, the first one's 0."""

    __slots__ = ("elements",)

    type_name: ClassVar[Simple] = Simple("list")
    code: ClassVar[int] = 2
    empty_bytes: ClassVar[int] = 330
    strings_per_element: ClassVar[int] = 1

    def __init__(self) -> None:
        super().__init__()
        self.elements = ChunkedList()  # to be read; written by the methods here

    def __len__(self) -> int:
        """How many elements there are."""
        return len(self.elements)

    def insert(self, index: int, element: bytes) -> None:
        """Put an element before the one of that index; last, if the index is the length."""
        self.elements.insert(index, element)
        self.size_bytes += len(element) + _OVERHEAD_BYTES

    def remove(self, index: int) -> bytes:
        """Take out the element of an index, -1 for the last one."""
        element = self.elements.pop(index)
        self.size_bytes -= len(element) + _OVERHEAD_BYTES
        return element

    def replace(self, index: int, element: bytes) -> None:
        """Put an element in the place of the one that an index has."""
        self.size_bytes += len(element) - len(self.elements.replace(index, element))

    def copy(self) -> Self:
        """Return an independent copy."""
        copy = type(self)()
        copy.elements = self.elements.copy()
        copy.size_bytes = self.size_bytes
        return copy

    def dump(self) -> Iterator[bytes]:
        """The elements."""
        return iter(self.elements)

    def load(self, strings: Sequence[bytes]) -> None:
        """Take in elements behind the last one."""
        self.elements.extend(strings)
        self.size_bytes += sum(map(len, strings)) + len(strings) * _OVERHEAD_BYTES

    @classmethod
    def is_valid_dump(cls, _strings: Sequence[bytes]) -> bool:
        """Any strings are elements."""
        return True

    def shrink(self, count: int) -> None:
        """Let go of the last elements."""
        self.elements.shrink(count)


# The ends.


@command("LPUSH key element ...", "write denyoom fast; insert; 1.0.0", "Prepend elements to a list")
def lpush(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _push(keyspace, arguments, left=True)


@command("RPUSH key element ...", "write denyoom fast; insert; 1.0.0", "Append elements to a list")
def rpush(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _push(keyspace, arguments, left=False)


@command(
    "LPUSHX key element ...", "write denyoom fast; insert; 2.2.0", "Prepend to a list that exists"
)
def lpushx(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return 0 if keyspace.get(arguments[1]) is None else _push(keyspace, arguments, left=True)


@command(
    "RPUSHX key element ...", "write denyoom fast; insert; 2.2.0", "Append to a list that exists"
)
def rpushx(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return 0 if keyspace.get(arguments[1]) is None else _push(keyspace, arguments, left=False)


def _push(keyspace: Keyspace, arguments: Request, *, left: bool) -> Reply:
    key = arguments[1]
    list_ = keyspace.get_for_update(key, List)
    if left:
        for element in arguments[2:]:
            list_.insert(0, element)
    else:
        list_.load(arguments[2:])
    keyspace.save_collection(key, list_)
    return len(list_)


@command(
    "LPOP key [count]", "write fast; access delete; 1.0.0", "Remove and return the first elements"
)
def lpop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _pop(keyspace, arguments, "lpop", left=True)


@command(
    "RPOP key [count]", "write fast; access delete; 1.0.0", "Remove and return the last elements"
)
def rpop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _pop(keyspace, arguments, "rpop", left=False)


def _pop(
    keyspace: Keyspace, arguments: Request, command: str, *, left: bool
) -> Reply | Incremental[Reply]:
    match arguments[1:]:
        case (key,):
            popped = pop_elements(keyspace, key, 1, left=left)
            return None if popped is None else popped[0]
        case (key, count_text):
            count = read_count(count_text, 0, errors.NOT_POSITIVE)
            if count > ELEMENTS_AT_ONCE:
                many = _pop_many(keyspace, key, count, left=left)
                if many is not None:
                    return Incremental(many)
            popped = pop_elements(keyspace, key, count, left=left)
            return NULL_ARRAY if popped is None else popped
        case _:
            return errors.wrong_arity(command)


def pop_elements(
    keyspace: Keyspace, key: bytes, count: int, *, left: bool
) -> tuple[bytes, ...] | None:
    """Take so many elements from an end, or all if there are fewer; None if there is no list."""
    found = keyspace.get_collection(key, List)
    if found is None or not count:
        return None if found is None else ()
    list_ = keyspace.get_for_update(key, List)
    index = 0 if left else -1
    popped = tuple([list_.remove(index) for _ in range(min(count, len(list_)))])
    keyspace.save_collection(key, list_)
    return popped


def _pop_many(keyspace: Keyspace, key: bytes, count: int, *, left: bool) -> Steps[Reply] | None:
    """Return the steps that pop very many elements; None if `pop_elements` is fast enough."""
    found = keyspace.get_collection(key, List)
    if found is None or min(count, len(found)) <= ELEMENTS_AT_ONCE:
        return None

    def answer() -> "Steps[Reply]":
        list_ = keyspace.get_for_update(key, List)
        popped = yield from collect(
            list_.remove(0 if left else -1) for _ in range(min(count, len(list_)))
        )
        keyspace.save_collection(key, list_)
        answered = tuple(popped)
        yield  # to list a million elements takes a while, and so does it to forget the list
        return answered

    return answer()


_IS_LEFT_BY_SIDE: Final = {b"LEFT": True, b"RIGHT": False}


@command(
    "LMOVE source destination (LEFT | RIGHT) (LEFT | RIGHT)",
    "write denyoom; access delete, insert; 6.2.0",
    "Move an element from one list to another",
)
def lmove(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, source, destination, *sides = arguments
    from_left, to_left = [_IS_LEFT_BY_SIDE.get(side.upper()) for side in sides]
    if from_left is None or to_left is None:
        return errors.SYNTAX
    return move_element(keyspace, source, destination, from_left=from_left, to_left=to_left)


@command(
    "RPOPLPUSH source destination",
    "write denyoom; access delete, insert; 1.2.0",
    "Move the last element of a list to the front of another",
)
def rpoplpush(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, source, destination = arguments
    return move_element(keyspace, source, destination, from_left=False, to_left=True)


def move_element(
    keyspace: Keyspace, source: bytes, destination: bytes, *, from_left: bool, to_left: bool
) -> bytes | None:
    """Move an element from an end of a list to one of another, or of the same."""
    giver = keyspace.get_for_update(source, List)
    if not giver:
        return None
    taker = keyspace.get_for_update(destination, List)
    element = giver.remove(0 if from_left else -1)
    taker.insert(0 if to_left else len(taker), element)
    keyspace.save_collection(source, giver)
    keyspace.save_collection(destination, taker)
    return element


@command(
    "LMPOP numkeys key ... (LEFT | RIGHT) [COUNT count]",
    "write; access delete; 7.0.0",
    "Remove and return elements of the first list that has any",
)
def lmpop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    keys, end, count = read_multi_pop(arguments, (b"LEFT", b"RIGHT"))
    left = _IS_LEFT_BY_SIDE[end]
    for key in keys:
        many = _pop_many(keyspace, key, count, left=left)
        if many is not None:
            return Incremental(_prefix_with_key(key, many))
        popped = pop_elements(keyspace, key, count, left=left)
        if popped is not None:
            return key, popped
    return NULL_ARRAY


def _prefix_with_key(key: bytes, popping: Steps[Reply]) -> Steps[Reply]:
    return key, (yield from popping)


# By index.


@command("LLEN key", "readonly fast; RO; 1.0.0", "Count the elements of a list")
def llen(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return len(keyspace.get_collection(arguments[1], List) or ())


@command("LINDEX key index", "readonly; 1.0.0", "Return the element at an index")
def lindex(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    list_ = keyspace.get_collection(arguments[1], List)
    if list_ is None:
        return None
    index = read_integer(arguments[2])
    return list_.elements.get(index) if -len(list_) <= index < len(list_) else None


@command(
    "LSET key index element", "write denyoom; update; 1.0.0", "Replace the element at an index"
)
def lset(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, index_text, element = arguments
    list_ = keyspace.get_for_update(key, List)
    if not list_:
        return errors.NO_SUCH_KEY
    index = read_integer(index_text)
    if not -len(list_) <= index < len(list_):
        return errors.INDEX_OUT_OF_RANGE
    list_.replace(index, element)
    keyspace.save_collection(key, list_)
    return OK


@command("LRANGE key start stop", "readonly; 1.0.0", "Return a range of elements")
def lrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    first, last = read_integer(arguments[2]), read_integer(arguments[3])
    list_ = keyspace.get_collection(arguments[1], List)
    if list_ is None:
        return ()
    start, stop = _normalize_range(first, last, len(list_))
    return keyspace.build_reply(list_.elements.iter_range(start, stop), stop - start, tuple)


def _normalize_range(first: int, last: int, length: int) -> tuple[int, int]:
    """Turn what a client calls a range into two indices, the second behind the last element."""
    start, stop = (max(0, at + length) if at < 0 else at for at in (first, last + 1))
    if last == -1:
        stop = length
    return (start, min(stop, length)) if start < stop and start < length else (0, 0)


_POPPED_MAX: Final = 1_000  # by LTRIM, one by one: 0.2 ms


@command("LTRIM key start stop", "write; delete; 1.0.0", "Keep only a range of elements")
def ltrim(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    key, first, last = arguments[1], read_integer(arguments[2]), read_integer(arguments[3])
    found = keyspace.get_collection(key, List)
    if found is None:
        return OK
    start, stop = _normalize_range(first, last, len(found))
    surplus = len(found) - stop
    if start + surplus > _POPPED_MAX:
        return run_or_defer(
            _replace_elements(
                keyspace, key, iter_chunks(found.elements.iter_range(start, stop)), OK
            ),
            stop - start,
        )
    if start + surplus:
        pop_elements(keyspace, key, start, left=True)
        pop_elements(keyspace, key, surplus, left=False)
    return OK


def _replace_elements(
    keyspace: Keyspace, key: bytes, parts: Iterable[list[bytes]], reply: Reply
) -> Steps[Reply]:
    """Let only these elements be in a list."""
    kept = keyspace.new_collection(List)
    for elements in parts:
        kept.load(elements)
        yield
    keyspace.save_collection(key, kept)
    return reply


# By value.


def _find_indices(
    list_: List,
    element: bytes,
    count: int,
    *,
    backwards: bool = False,
    compared_max: int | None = None,
) -> Steps[list[int]]:
    """Find where a list has an element, the nearest to the end where it begins to look first.

    Returns:
        So many indices, or fewer.
    """
    elements = reversed(list_.elements) if backwards else iter(list_.elements)
    indices = range(len(list_) - 1, -1, -1) if backwards else range(len(list_))
    if compared_max is not None:
        indices = indices[:compared_max]
    # A third of the time that a loop would take, which long lists are worth.
    if len(indices) <= _SCANNED_PER_STEP:
        return list(islice(compress(indices, map(eq, elements, repeat(element))), count))
    found: list[int] = []
    for at in range(0, len(indices), _SCANNED_PER_STEP):
        some = indices[at : at + _SCANNED_PER_STEP]
        found += islice(compress(some, map(eq, elements, repeat(element))), count - len(found))
        if len(found) == count:
            break
        yield
    return found


@command(
    "LINSERT key (BEFORE | AFTER) pivot element",
    "write denyoom; insert; 2.2.0",
    "Insert an element before or after another",
)
def linsert(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    _, key, place, pivot, element = arguments
    if place.upper() not in {b"BEFORE", b"AFTER"}:
        return errors.SYNTAX
    found = keyspace.get_collection(key, List)
    if found is None:
        return 0
    keyspace.charge_work(len(found))

    def answer() -> "Steps[Reply]":
        indices = yield from _find_indices(found, pivot, 1)
        if not indices:
            return -1
        list_ = keyspace.get_for_update(key, List)
        list_.insert(indices[0] + (place.upper() == b"AFTER"), element)
        keyspace.save_collection(key, list_)
        return len(list_)

    return run_or_defer(answer(), len(found))


@command("LREM key count element", "write; delete; 1.0.0", "Remove elements by their value")
def lrem(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    _, key, count_text, element = arguments
    count = read_integer(count_text)
    found = keyspace.get_collection(key, List)
    if found is None:
        return 0
    keyspace.charge_work(len(found))
    removed_max = min(abs(count), len(found)) or len(found)

    def answer() -> "Steps[Reply]":
        indices = yield from _find_indices(found, element, removed_max, backwards=count < 0)
        if not indices:
            return 0
        if len(indices) > 1:
            return (
                yield from _replace_elements(
                    keyspace, key, _chunks_without_indices(found, indices), len(indices)
                )
            )
        list_ = keyspace.get_for_update(key, List)
        list_.remove(indices[0])
        keyspace.save_collection(key, list_)
        return 1

    return run_or_defer(answer(), len(found))


def _chunks_without_indices(list_: List, indices: list[int]) -> Iterator[list[bytes]]:
    """List the elements with other indices, piece by piece."""
    removed = dict.fromkeys(indices)
    for numbered in iter_chunks(enumerate(list_.elements)):
        yield [element for index, element in numbered if index not in removed]


def _read_rank(text: bytes) -> int:
    rank = read_integer(text)
    if rank == INTEGER_MIN:  # whose negation is no 64-bit integer
        raise CommandError(errors.NOT_NEGATABLE)
    if rank == 0:
        raise CommandError(errors.RANK_ZERO)
    return rank


@command(
    "LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
    "readonly; 6.0.6",
    "Return an element's index",
)
def lpos(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    options = read_options(
        arguments,
        RANK=_read_rank,
        COUNT=count_parser(0, errors.NEGATIVE_COUNT),
        MAXLEN=count_parser(0, errors.NEGATIVE_MAXLEN),
    )
    list_ = keyspace.get_collection(arguments[1], List)
    if list_ is None:
        return () if "COUNT" in options else None
    rank, compared_max = options.get_int("RANK", 1), options.get_int("MAXLEN", 0)  # 0: all
    skipped = min(abs(rank) - 1, len(list_))
    count = min(options.get_int("COUNT", 0 if "COUNT" in options else 1), len(list_)) or len(list_)
    indices = _find_indices(
        list_,
        arguments[2],
        skipped + count,
        backwards=rank < 0,
        compared_max=compared_max or None,
    )

    def answer() -> "Steps[Reply]":
        found = (yield from indices)[skipped:]
        if "COUNT" in options:
            return tuple(found)
        return found[0] if found else None

    looks = min(len(list_), compared_max or len(list_))
    return keyspace.run_steps(answer(), looks * ELEMENTS_AT_ONCE // _SCANNED_PER_STEP)
