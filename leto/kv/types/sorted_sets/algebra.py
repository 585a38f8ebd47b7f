"""Union, intersection and difference of sorted sets, with WEIGHTS and AGGREGATE.

Results are yielded in chunks, so that other clients can be served in between.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from itertools import compress, pairwise, repeat
from operator import itemgetter
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.option_levels import OptionLevels
from leto.kv.commands.options import option_arg_counts, read_integer, read_integer_in_range
from leto.kv.commands.stepwise import (
    examine_in_chunks,
    reject_excessive_elements,
    reserve_elements,
    run_search,
    run_stepwise,
)
from leto.kv.commands.table import CommandGroup, always
from leto.kv.errors import CommandError, required
from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.indexed_scores import Entry
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.packed_scores import PackedScores
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import (
    SortedSet,
    members_reply_from_parts,
    split_options,
    store_sorted_set,
)
from leto.levels import REDIS_8_LEVEL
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

# The temporary memory for each member: while a result is sorted, and while a union adds scores.
_SORTED_ENTRY_BYTES: Final = 120
_SUM_BYTES: Final = 80


def _nan_to_zero(score: float) -> float:
    """Replace NaN with 0, as Redis does for the results of `inf * 0` and `inf - inf`."""
    return 0.0 if math.isnan(score) else score


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": lambda score, other: _nan_to_zero(score + other),
    b"MIN": min,
    b"MAX": max,
}
# AGGREGATE COUNT sums a score of 1 per input.
_COUNT: Final = b"COUNT"


def _find_aggregates(request: Request) -> list[bytes]:
    """Return the argument after each AGGREGATE in a ZUNIONSTORE or ZINTERSTORE request.

    The first four arguments (command, destination, numkeys and a key) cannot be options.
    """
    pairs = pairwise(map(bytes.upper, request[4:]))
    return [value for option, value in pairs if option == b"AGGREGATE"]


_OPTION_LEVELS: Final = OptionLevels({_COUNT: REDIS_8_LEVEL}, _find_aggregates)


@attrs.define
class _Input:
    """One input of an operation: a sorted set or a set, and the weight of its scores."""

    value: SortedSet | Set
    weight: float = 1.0
    ignores_scores: bool = False  # AGGREGATE COUNT: every score counts as 1

    def entries(self) -> Iterable[Entry]:
        """Return the unweighted `(score, member)` pairs. In a plain set, each score is 1."""
        if isinstance(self.value, SortedSet):
            if self.ignores_scores:
                return zip(repeat(1.0), map(itemgetter(1), self.value.scores.entries()))
            return self.value.scores.entries()
        return zip(repeat(1.0), self.value.members)

    def weighted_scores(self, members: list[bytes]) -> list[float | None]:
        """Return each member's score times the weight, or None where this input lacks it."""
        value, weight = self.value, self.weight
        if isinstance(value, Set):
            return [weight if member in value.members else None for member in members]
        scores = _look_up_scores(value, members)
        if self.ignores_scores:
            return [None if score is None else weight for score in scores]
        return [None if score is None else score * weight for score in scores]


def _look_up_scores(sorted_set: SortedSet, members: list[bytes]) -> list[float | None]:
    """Return the score of each member, or None where it is missing.

    Hashing all members of a packed set takes as long as a search for every eighth of them.
    """
    scores = sorted_set.scores
    if isinstance(scores, PackedScores) and 8 * len(members) > len(scores):
        score_by_member = {member: score for score, member in scores.entries()}
        return [score_by_member.get(member) for member in members]
    return [scores.score(member) for member in members]


@attrs.define
class _Operation:
    """The inputs and options of a union, intersection or difference."""

    inputs: list[_Input]
    command_level: int
    aggregate: Callable[[float, float], float] = _AGGREGATES[b"SUM"]
    with_scores: bool = False
    limit: int = 0  # ZINTERCARD's LIMIT; 0 means no limit

    def read(self, args: Request, arg_counts: dict[bytes, int]) -> None:
        """Parse the options after the keys.

        `arg_counts` maps each option that the command accepts to its number of arguments.
        """
        if b"WEIGHTS" in arg_counts:
            arg_counts = arg_counts | {b"WEIGHTS": len(self.inputs)}
        for name, values in split_options(args, arg_counts):
            self._read_option(name, values)

    def _read_option(self, option: bytes, values: Request) -> None:
        """Apply one option with its arguments, or raise `CommandError`.

        AGGREGATE COUNT is a SUM in which every score counts as 1. It is a syntax error until the
        cluster's feature version (`command_level`) supports it.
        """
        match option:
            case b"WEIGHTS":
                for source, text in zip(self.inputs, values, strict=True):
                    source.weight = required(parse_double(text), errors.WEIGHT_NOT_A_FLOAT)
            case b"AGGREGATE":
                is_count = values[0].upper() == _COUNT
                aggregate = _AGGREGATES.get(b"SUM" if is_count else values[0].upper())
                if aggregate is None or not _OPTION_LEVELS.allows(
                    values[0].upper(), self.command_level
                ):
                    raise CommandError(errors.SYNTAX)
                self.aggregate = aggregate
                for source in self.inputs:
                    source.ignores_scores = is_count
            case b"LIMIT":
                self.limit = read_integer_in_range(values[0], 0, errors.NEGATIVE_LIMIT)
            case b"WITHSCORES":
                self.with_scores = True
            case _:
                raise CommandError(errors.SYNTAX)

    @property
    def entry_count(self) -> int:
        """The total number of members in all inputs."""
        return sum([len(source.value) for source in self.inputs])

    def result_count_max(self, combine: _Combine) -> int:
        """Return the largest number of members that the result of `combine` can have."""
        if combine is _union:
            return self.entry_count
        return len((self.inputs_by_size() if combine is _intersect else self.inputs)[0].value)

    def count_examined(self, combine: _Combine) -> int:
        """Return how many members `combine` reads or looks up."""
        return min(len(self.inputs) * self.result_count_max(combine), self.entry_count)

    def inputs_by_size(self) -> list[_Input]:
        """Return the inputs from smallest to largest.

        Redis uses this order, and the rounding of a floating-point sum depends on it.
        """
        return sorted(self.inputs, key=lambda source: len(source.value))


type _Combine = Callable[[_Operation], Iterator[list[Entry]]]
"""An operation on sorted sets. It yields the unordered result in chunks, one for each step."""


def _union(operation: _Operation) -> Iterator[list[Entry]]:
    """Yield the entries of the union in chunks, with weighted and aggregated scores.

    The smaller inputs are accumulated in a temporary dictionary, and then merged with the largest.
    Empty chunks are steps without output.
    """
    *others, largest = operation.inputs_by_size()
    # A plain dict with a million keys would stall on each resize.
    scores: BucketedDict[float] = BucketedDict()
    for source in others:
        for entries in iter_small_chunks(source.entries()):
            for score, member in entries:
                weighted = _nan_to_zero(score * source.weight)
                old = scores.get(member)
                scores.set(member, weighted if old is None else operation.aggregate(old, weighted))
            yield []
    # Yield these members first. The order matters, because snapshots keep insertion order.
    for accumulated in iter_small_chunks(scores.items()):
        other_scores = largest.weighted_scores([member for member, _ in accumulated])
        yield [
            (_aggregate_scores(operation, score, other_score), member)
            for (member, score), other_score in zip(accumulated, other_scores, strict=True)
        ]
    for entries in iter_small_chunks(largest.entries()):
        if scores:
            entries = [entry for entry in entries if entry[1] not in scores]  # noqa: PLW2901 - narrows the chunk
        if largest.weight != 1:
            entries = [(_nan_to_zero(score * largest.weight), member) for score, member in entries]  # noqa: PLW2901 - applies the weight
        yield entries
    while scores:
        scores.shrink(ELEMENTS_PER_STEP)
        yield []


def _aggregate_scores(operation: _Operation, score: float, other: float | None) -> float:
    """Aggregate `score` with a member's score in another input, if it has one there."""
    return score if other is None else operation.aggregate(score, _nan_to_zero(other))


def _intersect(operation: _Operation) -> Iterator[list[Entry]]:
    """Yield the entries of the intersection in chunks."""
    smallest, *others = operation.inputs_by_size()
    for entries in iter_small_chunks(smallest.entries()):
        yield _intersect_entries(operation, smallest, others, entries)


def _intersect_entries(
    operation: _Operation, smallest: _Input, others: list[_Input], entries: list[Entry]
) -> list[Entry]:
    """Return the `entries` of the smallest input that are in all others, with merged scores."""
    common = [(_nan_to_zero(score * smallest.weight), member) for score, member in entries]
    for source in others:
        if not common:
            break
        other_scores = source.weighted_scores([member for _, member in common])
        common = [
            (operation.aggregate(total, other_score), member)
            for (total, member), other_score in zip(common, other_scores, strict=True)
            if other_score is not None
        ]
    return common


def _subtract(operation: _Operation) -> Iterator[list[Entry]]:
    """Yield the entries of the first input whose members are in no other input, in chunks."""
    first, *others = operation.inputs
    for entries in iter_small_chunks(first.entries()):
        for source in others:
            other_scores = source.weighted_scores([member for _, member in entries])
            entries = list(compress(entries, [score is None for score in other_scores]))  # noqa: PLW2901 - narrows the chunk
        yield entries


def _read_operation(keyspace: Keyspace, arguments: Request) -> _Operation:
    """Parse `numkeys key ... [option ...]` from a request, and look up the input keys.

    A missing key counts as an empty set.
    """
    command_name = arguments[0].decode().lower()
    count_text, *args = arguments[2 if command_name.endswith("store") else 1 :]
    key_count = read_integer(count_text)
    if key_count < 1:
        raise CommandError(errors.no_input_key(command_name))
    if key_count > len(args):
        raise CommandError(errors.SYNTAX)
    operation = _Operation([], keyspace.command_level)
    for key in args[:key_count]:
        value = keyspace.get(key)
        if not isinstance(value, SortedSet | Set | None):
            raise CommandError(errors.WRONG_TYPE)
        operation.inputs.append(_Input(Set() if value is None else value))
    operation.read(tuple(args[key_count:]), option_arg_counts(arguments[0]))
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
    "ZDIFF numkeys key ... [WITHSCORES]", "readonly; 6.2.0", "Return the difference of sorted sets"
).with_argument(_subtract)
def reply_with_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Execute ZUNION, ZINTER or ZDIFF: apply `combine`, and reply with the sorted result."""
    operation = _read_operation(keyspace, arguments)
    reserve_elements(keyspace, operation.result_count_max(combine), _SORTED_ENTRY_BYTES)
    chunks = iter_result_chunks(sort_chunks(combine(operation)))
    count, with_scores = operation.count_examined(combine), operation.with_scores
    return members_reply_from_parts(keyspace, chunks, count, with_scores=with_scores)


@command(
    "ZINTERCARD numkeys key ... [LIMIT limit]",
    "readonly; 7.0.0",
    "Count the members of the intersection of sorted sets",
)
def zintercard(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    operation = _read_operation(keyspace, arguments)
    reject_excessive_elements(keyspace, operation.count_examined(_intersect))
    smallest, *others = operation.inputs_by_size()
    limit, input_count = operation.limit, len(operation.inputs)

    def count_common() -> Steps[Reply]:
        common_count = 0
        for entries in examine_in_chunks(keyspace, smallest.entries(), limit, input_count):
            common_count += len(_intersect_entries(operation, smallest, others, entries))
            if 0 < limit <= common_count:
                return limit
            yield
        return common_count

    return run_search(keyspace, count_common())


@command(
    "ZUNIONSTORE destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)]",
    "write denyoom; 2.0.0",
    "Store the union of sorted sets",
    needs_memory_check=always,
    option_levels=_OPTION_LEVELS,
).with_argument(_union)
@command(
    "ZINTERSTORE destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE (SUM | MIN | MAX | COUNT)]",
    "write denyoom; 2.0.0",
    "Store the intersection of sorted sets",
    needs_memory_check=always,
    option_levels=_OPTION_LEVELS,
).with_argument(_intersect)
@command(
    "ZDIFFSTORE destination numkeys key ...",
    "write denyoom; 6.2.0",
    "Store the difference of sorted sets",
    needs_memory_check=always,
).with_argument(_subtract)
def store_combined(
    combine: _Combine, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Execute ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE: store the result of `combine`.

    A union sums the scores of all inputs but the largest in a temporary dictionary, so memory is
    reserved for that first, at `_SUM_BYTES` per member.
    """
    operation = _read_operation(keyspace, arguments)
    if combine is _union:
        smaller_inputs = operation.inputs_by_size()[:-1]
        reserve_elements(
            keyspace, sum([len(source.value) for source in smaller_inputs]), _SUM_BYTES
        )
    steps = store_sorted_set(keyspace, arguments[1], combine(operation))
    return run_stepwise(keyspace, steps, operation.count_examined(combine))
