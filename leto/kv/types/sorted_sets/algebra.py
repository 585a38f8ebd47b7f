"""Unions, intersections and differences of sorted sets.

Responsible for how scores are weighed and combined, and for the commands that do it.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias

import attrs

from leto.kv import errors
from leto.kv.commands.options import option_arg_counts, read_count, read_integer
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import (
    Entry,
    SortedSet,
    members_reply_from_parts,
    split_options,
    store_sorted_set,
)
from leto.resp import Reply, Request, parse_double
from leto.steps import (
    ELEMENTS_PER_STEP,
    Incremental,
    Steps,
    iter_result_chunks,
    iter_small_chunks,
    sort_chunks,
)

command = CommandGroup("sorted-set")


def _nan_to_zero(score: float) -> float:
    """What infinity times zero, or less infinity, counts as."""
    return 0.0 if math.isnan(score) else score


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": lambda score, other: _nan_to_zero(score + other),
    b"MIN": min,
    b"MAX": max,
}
_COUNT: Final = b"COUNT"  # every member has the score 1; since `NEWEST_OPTIONS_LEVEL`


@attrs.define
class _Input:
    """A sorted set or a set, and what its scores are multiplied by."""

    value: SortedSet | Set
    weight: float = 1.0
    ignores_scores: bool = False  # the scores do not matter

    def entries(self) -> Iterable[Entry]:
        """List the members with their scores, 1 in a set."""
        if isinstance(self.value, SortedSet):
            if self.ignores_scores:
                return ((1.0, member) for member, _ in self.value.entries.items())
            return (entry for _, entry in self.value.entries.items())
        return ((1.0, member) for member in self.value.members)

    def weighted_score(self, member: bytes) -> float | None:
        """Return what a member's score counts, None if it is none."""
        if isinstance(self.value, Set):
            return self.weight if member in self.value.members else None
        score = self.value.score(member)
        if score is not None and self.ignores_scores:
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
        for name, values in split_options(words, sizes):
            self._read_option(name, values)

    def _read_option(self, name: bytes, values: Request) -> None:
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
                    source.ignores_scores = is_count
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

    def inputs_by_size(self) -> list[_Input]:
        """Order the inputs as Redis does: the last digits of a sum depend on it."""
        return sorted(self.inputs, key=lambda source: len(source.value))


_Combine: TypeAlias = Callable[[_Operation], Iterator[list[Entry]]]
"""Lists the members of the result, those together that one step finds, in no order that means anything."""


def _union(operation: _Operation) -> Iterator[list[Entry]]:
    *others, largest = operation.inputs_by_size()
    scores: BucketedDict[float] = (
        BucketedDict()
    )  # a dict of a million takes a while each time that it grows
    for source in others:
        for entries in iter_small_chunks(source.entries()):
            for score, member in entries:
                weighed = _nan_to_zero(score * source.weight)
                old = scores.get(member)
                scores.set(member, weighed if old is None else operation.aggregate(old, weighed))
            yield []
    # These members come first: a snapshot holds members in the order in which they came.
    for found in iter_small_chunks(scores.items()):
        yield [
            (_aggregate_scores(operation, score, largest.weighted_score(member)), member)
            for member, score in found
        ]
    for entries in iter_small_chunks(largest.entries()):
        if scores:
            entries = [entry for entry in entries if entry[1] not in scores]  # noqa: PLW2901 - fewer
        if largest.weight != 1:
            entries = [(_nan_to_zero(score * largest.weight), member) for score, member in entries]  # noqa: PLW2901 - the same members
        yield entries
    while scores:
        scores.shrink(ELEMENTS_PER_STEP)
        yield []


def _aggregate_scores(operation: _Operation, score: float, other: float | None) -> float:
    return score if other is None else operation.aggregate(score, _nan_to_zero(other))


def _intersect(operation: _Operation) -> Iterator[list[Entry]]:
    smallest, *others = operation.inputs_by_size()
    count = 0
    for entries in iter_small_chunks(smallest.entries()):
        found = list(_intersect_entries(operation, smallest, others, entries))
        yield found
        count += len(found)
        if operation.limit and count >= operation.limit:
            break


def _intersect_entries(
    operation: _Operation, smallest: _Input, others: list[_Input], entries: list[Entry]
) -> Iterator[Entry]:
    for score, member in entries:
        total = _nan_to_zero(score * smallest.weight)
        for source in others:
            other = source.weighted_score(member)
            if other is None:
                break
            total = operation.aggregate(total, other)
        else:
            yield total, member


def _subtract(operation: _Operation) -> Iterator[list[Entry]]:
    first, *others = operation.inputs
    for entries in iter_small_chunks(first.entries()):
        for source in others:
            entries = [entry for entry in entries if source.weighted_score(entry[1]) is None]  # noqa: PLW2901 - fewer
        yield entries


def _read_operation(keyspace: Keyspace, arguments: Request) -> _Operation:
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
    operation.read(tuple(words[key_count:]), option_arg_counts(arguments[0]))
    return operation


@command(
    "ZUNION numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)] [WITHSCORES]",
    "readonly; 6.2.0",
    "Return the union of sorted sets",
).with_argument(_union)
@command(
    "ZINTER numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)] [WITHSCORES]",
    "readonly; 6.2.0",
    "Return the intersection of sorted sets",
).with_argument(_intersect)
@command(
    "ZDIFF numkeys key ... [WITHSCORES]", "readonly; 6.2.0", "Return a difference of sorted sets"
).with_argument(_subtract)
def reply_with_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    operation = _read_operation(keyspace, arguments)
    parts = iter_result_chunks(sort_chunks(combine(operation)))
    count, with_scores = operation.entry_count, operation.with_scores
    return members_reply_from_parts(keyspace, parts, count, with_scores=with_scores)


@command(
    "ZINTERCARD numkeys key ... [LIMIT limit]", "readonly; 7.0.0", "Count members common to sets"
)
def zintercard(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    operation = _read_operation(keyspace, arguments)

    def answer() -> Steps[Reply]:
        found = 0
        for entries in _intersect(operation):
            found += len(entries)
            yield
        return min(found, operation.limit or found)

    return keyspace.run_steps(answer(), operation.entry_count)


@command(
    "ZUNIONSTORE destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)]",
    "write denyoom; 2.0.0",
    "Store the union of sorted sets",
).with_argument(_union)
@command(
    "ZINTERSTORE destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)]",
    "write denyoom; 2.0.0",
    "Store the intersection of sorted sets",
).with_argument(_intersect)
@command(
    "ZDIFFSTORE destination numkeys key ...", "write denyoom; 6.2.0", "Store a difference of sets"
).with_argument(_subtract)
def store_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    operation = _read_operation(keyspace, arguments)
    steps = store_sorted_set(keyspace, arguments[1], combine(operation))
    return keyspace.run_steps(steps, operation.entry_count)
