"""Unions, intersections and differences of sorted sets.

Responsible for how scores are weighed and combined, and for the commands that do it.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_count, read_integer, sizes_of
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.buckets import Buckets
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import Entry, SortedSet, list_parts, options_in, store
from leto.resp import Reply, Request, parse_double
from leto.steps import ELEMENTS_PER_STEP, Long, Steps, parts_of, small_pieces, sort_parts

command = CommandGroup("sorted-set")


def _number(score: float) -> float:
    """What infinity times zero, or less infinity, counts as."""
    return 0.0 if math.isnan(score) else score


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": lambda score, other: _number(score + other),
    b"MIN": min,
    b"MAX": max,
}
_COUNT: Final = b"COUNT"  # every member has the score 1; since `NEWEST_OPTIONS_LEVEL`


@attrs.define
class _Input:
    """A sorted set or a set, and what its scores are multiplied by."""

    value: SortedSet | Set
    weight: float = 1.0
    is_counted: bool = False  # the scores do not matter

    def entries(self) -> Iterable[Entry]:
        """List the members with their scores, 1 in a set."""
        if isinstance(self.value, SortedSet):
            if self.is_counted:
                return ((1.0, member) for member, _ in self.value.entries.items())
            return (entry for _, entry in self.value.entries.items())
        return ((1.0, member) for member in self.value.members)

    def score(self, member: bytes) -> float | None:
        """Return what a member's score counts, None if it is none."""
        if isinstance(self.value, Set):
            return self.weight if member in self.value.members else None
        score = self.value.score(member)
        if score is not None and self.is_counted:
            return self.weight
        return None if score is None else score * self.weight


@attrs.define
class _Operation:
    """What a command combines, and how: as far as its words have been read."""

    inputs: list[_Input]
    command_level: int
    aggregate: Callable[[float, float], float] = _AGGREGATES[b"SUM"]
    with_scores: bool = False
    limit: int = 0  # of members; 0: none

    def read(self, words: Request, sizes: dict[bytes, int]) -> None:
        """Take in the words behind the keys, of which the command knows these."""
        if b"WEIGHTS" in sizes:
            sizes = sizes | {b"WEIGHTS": len(self.inputs)}
        for name, values in options_in(words, sizes):
            self._take(name, values)

    def _take(self, name: bytes, values: Request) -> None:
        match name:
            case b"WEIGHTS":
                for source, text in zip(self.inputs, values, strict=True):
                    source.weight = required(parse_double(text), errors.WEIGHT_NOT_A_FLOAT)
            case b"AGGREGATE":
                is_count = values[0].upper() == _COUNT
                aggregate = _AGGREGATES.get(b"SUM" if is_count else values[0].upper())
                if aggregate is None or (is_count and self.command_level < NEWEST_OPTIONS_LEVEL):
                    raise CommandError(errors.SYNTAX)
                self.aggregate = aggregate
                for source in self.inputs:
                    source.is_counted = is_count
            case b"LIMIT":
                self.limit = read_count(values[0], 0, errors.NEGATIVE_LIMIT)
            case b"WITHSCORES":
                self.with_scores = True
            case _:
                raise CommandError(errors.SYNTAX)

    @property
    def entry_count(self) -> int:
        """How many members the inputs have together."""
        return sum([len(source.value) for source in self.inputs])

    def smallest_first(self) -> list[_Input]:
        """Order the inputs as Redis does: the last digits of a sum depend on it."""
        return sorted(self.inputs, key=lambda source: len(source.value))


_Combine: TypeAlias = Callable[[_Operation], Iterator[list[Entry]]]
"""Lists the members of the result, those together that one step finds, in no order that means anything."""


def _union(operation: _Operation) -> Iterator[list[Entry]]:
    *others, largest = operation.smallest_first()
    scores: Buckets[float] = Buckets()  # a dict of a million takes a while each time that it grows
    for source in others:
        for entries in small_pieces(source.entries()):
            for score, member in entries:
                weighed = _number(score * source.weight)
                old = scores.get(member)
                scores.set(member, weighed if old is None else operation.aggregate(old, weighed))
            yield []
    # These members come first: a snapshot holds members in the order in which they came.
    for found in small_pieces(scores.items()):
        yield [(_add(operation, score, largest.score(member)), member) for member, score in found]
    for entries in small_pieces(largest.entries()):
        if scores:
            entries = [entry for entry in entries if entry[1] not in scores]  # noqa: PLW2901 - fewer
        if largest.weight != 1:
            entries = [(_number(score * largest.weight), member) for score, member in entries]  # noqa: PLW2901 - the same members
        yield entries
    while scores:
        scores.shrink(ELEMENTS_PER_STEP)
        yield []


def _add(operation: _Operation, score: float, other: float | None) -> float:
    return score if other is None else operation.aggregate(score, _number(other))


def _intersect(operation: _Operation) -> Iterator[list[Entry]]:
    smallest, *others = operation.smallest_first()
    count = 0
    for entries in small_pieces(smallest.entries()):
        found = list(_in_all(operation, smallest, others, entries))
        yield found
        count += len(found)
        if operation.limit and count >= operation.limit:
            break


def _in_all(
    operation: _Operation, smallest: _Input, others: list[_Input], entries: list[Entry]
) -> Iterator[Entry]:
    for score, member in entries:
        total = _number(score * smallest.weight)
        for source in others:
            other = source.score(member)
            if other is None:
                break
            total = operation.aggregate(total, other)
        else:
            yield total, member


def _subtract(operation: _Operation) -> Iterator[list[Entry]]:
    first, *others = operation.inputs
    for entries in small_pieces(first.entries()):
        for source in others:
            entries = [entry for entry in entries if source.score(entry[1]) is None]  # noqa: PLW2901 - fewer
        yield entries


def _read(keyspace: Keyspace, arguments: Request) -> _Operation:
    """Read the number of keys, the keys, and what stands behind them."""
    name = arguments[0].decode().lower()
    count_text, *words = arguments[2 if name.endswith("store") else 1 :]
    key_count = read_integer(count_text)
    if key_count < 1:
        raise CommandError(errors.no_input_key(name))
    if key_count > len(words):
        raise CommandError(errors.SYNTAX)
    operation = _Operation([], keyspace.command_level)
    for key in words[:key_count]:
        value = keyspace.get(key)
        if not isinstance(value, SortedSet | Set | None):
            raise CommandError(errors.WRONG_TYPE)
        operation.inputs.append(_Input(Set() if value is None else value))
    operation.read(tuple(words[key_count:]), sizes_of(arguments[0]))
    return operation


@command(
    "ZUNION numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)] [WITHSCORES]",
    "readonly; 6.2.0",
    "Return the union of sorted sets",
).given(_union)
@command(
    "ZINTER numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)] [WITHSCORES]",
    "readonly; 6.2.0",
    "Return the intersection of sorted sets",
).given(_intersect)
@command(
    "ZDIFF numkeys key ... [WITHSCORES]", "readonly; 6.2.0", "Return a difference of sorted sets"
).given(_subtract)
def list_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Long[Reply]:
    operation = _read(keyspace, arguments)
    parts = parts_of(sort_parts(combine(operation)))
    count, with_scores = operation.entry_count, operation.with_scores
    return list_parts(keyspace, parts, count, with_scores=with_scores)


@command(
    "ZINTERCARD numkeys key ... [LIMIT limit]", "readonly; 7.0.0", "Count members common to sets"
)
def zintercard(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Long[Reply]:
    operation = _read(keyspace, arguments)

    def answer() -> Steps[Reply]:
        found = 0
        for entries in _intersect(operation):
            found += len(entries)
            yield
        return min(found, operation.limit or found)

    return keyspace.result_of(answer(), operation.entry_count)


@command(
    "ZUNIONSTORE destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)]",
    "write denyoom; 2.0.0",
    "Store the union of sorted sets",
).given(_union)
@command(
    "ZINTERSTORE destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)]",
    "write denyoom; 2.0.0",
    "Store the intersection of sorted sets",
).given(_intersect)
@command(
    "ZDIFFSTORE destination numkeys key ...", "write denyoom; 6.2.0", "Store a difference of sets"
).given(_subtract)
def store_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Long[Reply]:
    operation = _read(keyspace, arguments)
    steps = store(keyspace, arguments[1], combine(operation))
    return keyspace.result_of(steps, operation.entry_count)
