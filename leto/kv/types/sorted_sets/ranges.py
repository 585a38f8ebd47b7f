"""Commands that read, count, store or remove a range of a sorted set.

A range by rank, score or name is parsed into a *selector*: a function that returns the selected
ranks for a given sorted set.

The members of every kind of range have consecutive ranks, so a selector returns a Python `range`.
"""

import math
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, TypeAlias

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.stepwise import run_stepwise
from leto.kv.commands.table import CommandGroup, always
from leto.kv.errors import CommandError, required
from leto.kv.storage.indexed_scores import Entry
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sorted_sets.commands import (
    SortedSet,
    get_sorted_set,
    members_reply,
    split_options,
    store_sorted_set,
)
from leto.resp import Reply, Request, parse_double
from leto.steps import Incremental, Steps, iter_small_chunks

command = CommandGroup("sorted-set")

_RankSelector: TypeAlias = Callable[[SortedSet], range]
"""A function that returns the ascending ranks that a parsed range selects in a sorted set."""

type _RangeParser = Callable[[bytes, bytes], _RankSelector]


def _read_rank_range(low: bytes, high: bytes) -> _RankSelector:
    """Parse two inclusive ranks into a selector. Negative ranks count from the end."""
    first, last = read_integer(low), read_integer(high)
    return partial(_select_by_rank, first, last)


def _select_by_rank(first: int, last: int, sorted_set: SortedSet) -> range:
    return range(len(sorted_set))[first : last + 1 if last != -1 else None]


def _read_score_range(low: bytes, high: bytes) -> _RankSelector:
    """Parse two score bounds into a selector. A bound is inclusive unless it starts with `(`.

    Each bound becomes the score at which to bisect the set. An inclusive low or exclusive high
    bound lies before all members with its score. The other two kinds lie before the next greater
    float. None means the end of the set.
    """
    bounds: list[float | None] = []
    for text, is_low in ((low, True), (high, False)):
        is_excluded = text.startswith(b"(")
        score = required(parse_double(text.removeprefix(b"(") or b"0"), errors.INVALID_SCORE_RANGE)
        if is_excluded != is_low:
            bounds.append(score)
        else:  # the boundary lies after all members with this score
            bounds.append(None if score == math.inf else math.nextafter(score, math.inf))
    return partial(_select_by_score, bounds[0], bounds[1])


def _select_by_score(low: float | None, high: float | None, sorted_set: SortedSet) -> range:
    """Return the ranks of the scores in `[low, high)`. None means the end of the set."""
    start = len(sorted_set) if low is None else sorted_set.scores.count_below(low)
    stop = len(sorted_set) if high is None else sorted_set.scores.count_below(high)
    return range(start, max(start, stop))


def _read_lex_range(low: bytes, high: bytes) -> _RankSelector:
    """Parse two lexicographic bounds into a selector.

    The prefix `[` makes a bound inclusive and `(` exclusive. `-` and `+` are the two ends of the
    set. Each bound becomes the string at which to bisect, or None for the end. Appending a zero
    byte gives the first string after a member.
    """
    bounds: list[bytes | None] = []
    for text, is_low in ((low, True), (high, False)):
        match text[:1], text[1:]:
            case (b"-", b""):
                bounds.append(b"")
            case (b"+", b""):
                bounds.append(None)
            case (b"[" | b"(", member):
                is_excluded = text.startswith(b"(")
                bounds.append(member if is_excluded != is_low else member + b"\0")
            case _:
                raise CommandError(errors.INVALID_LEX_RANGE)
    return partial(_select_by_member, bounds[0], bounds[1])


def _select_by_member(low: bytes | None, high: bytes | None, sorted_set: SortedSet) -> range:
    """Return the ranks of the members in `[low, high)`. None means the end of the set.

    Lexicographic ranges assume equal scores. Like Redis, compare only members regardless.
    """
    start = len(sorted_set) if low is None else sorted_set.scores.bisect_member(low)
    stop = len(sorted_set) if high is None else sorted_set.scores.bisect_member(high)
    return range(start, max(start, stop))


_BY_SCORE: Final = b"BYSCORE"
_BY_LEX: Final = b"BYLEX"
_READERS: Final = {b"": _read_rank_range, _BY_SCORE: _read_score_range, _BY_LEX: _read_lex_range}


@attrs.define
class _Options:
    """The options of a range command, implied by its name or parsed from its arguments."""

    by: bytes = b""  # BYSCORE or BYLEX; empty for a range by rank
    is_reverse: bool = False
    with_scores: bool = False
    offset: int = 0
    count: int = -1  # negative means no limit

    def read(self, args: Request, arg_counts: Mapping[bytes, int]) -> None:
        """Parse the options after the range, or raise `CommandError`.

        `arg_counts` maps each option that the command accepts to its number of arguments.
        """
        for name, values in split_options(args, arg_counts):
            match name:
                case b"LIMIT":
                    self.offset, self.count = read_integer(values[0]), read_integer(values[1])
                case b"WITHSCORES":
                    self.with_scores = True
                case b"REV" if not self.is_reverse:
                    self.is_reverse = True
                case b"BYSCORE" | b"BYLEX" if not self.by:
                    self.by = name
                case _:
                    raise CommandError(errors.SYNTAX)
        if self.count != -1 and not self.by:
            raise CommandError(errors.LIMIT_WITHOUT_BYSCORE_OR_BYLEX)
        if self.with_scores and self.by == _BY_LEX:
            raise CommandError(errors.WITHSCORES_WITH_BYLEX)

    def read_range(self, start: bytes, end: bytes) -> _RankSelector:
        """Parse the two bounds into a selector.

        A reversed score or lex range has its maximum first.
        """
        if self.is_reverse and self.by:
            start, end = end, start
        return _READERS[self.by](start, end)

    def select_entries(
        self, sorted_set: SortedSet, select_ranks: _RankSelector
    ) -> tuple[Iterator[Entry], int]:
        """Return the selected entries, after applying REV and LIMIT, and their number.

        `self.by` is BYSCORE or BYLEX, or empty for a range by rank. LIMIT (`offset` and `count`)
        applies only to the first two, and a negative count means no limit.
        """
        ranks = select_ranks(sorted_set)
        if self.is_reverse:
            # With REV, ranks count from the highest member. Score and lex bounds keep their
            # meaning.
            ranks = (
                ranks[::-1] if self.by else range(len(sorted_set))[::-1][ranks.start : ranks.stop]
            )
        if self.by:
            if self.offset < 0:
                return iter(()), 0
            ranks = ranks[self.offset : None if self.count < 0 else self.offset + self.count]
        if not ranks:
            return iter(()), 0
        low, high = sorted((ranks[0], ranks[-1]))
        return sorted_set.scores.ranked_entries(low, high + 1, reverse=self.is_reverse), len(ranks)


_ZRANGE_OPTIONS: Final = {b"BYSCORE": 0, b"BYLEX": 0, b"REV": 0, b"LIMIT": 2}
_LEGACY_RANGE_OPTIONS: Final = {b"LIMIT": 2, b"WITHSCORES": 0}


@command(
    "ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
    "readonly; 1.2.0",
    "Return a range of members",
)
def zrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _range_reply(keyspace, arguments, _Options(), _ZRANGE_OPTIONS | {b"WITHSCORES": 0})


@command(
    "ZREVRANGE key start stop [WITHSCORES]",
    "readonly; 1.2.0",
    "Return a range of members, highest score first",
).with_argument(partial(_Options, is_reverse=True))
@command(
    "ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]",
    "readonly; 1.0.5",
    "Return the members in a score range",
).with_argument(partial(_Options, _BY_SCORE))
@command(
    "ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]",
    "readonly; 2.2.0",
    "Return the members in a score range, highest score first",
).with_argument(partial(_Options, _BY_SCORE, is_reverse=True))
@command(
    "ZRANGEBYLEX key min max [LIMIT offset count]",
    "readonly; 2.8.9",
    "Return the members in a lexicographical range",
).with_argument(partial(_Options, _BY_LEX))
@command(
    "ZREVRANGEBYLEX key max min [LIMIT offset count]",
    "readonly; 2.8.9",
    "Return the members in a lexicographical range, in reverse order",
).with_argument(partial(_Options, _BY_LEX, is_reverse=True))
def legacy_range(
    new_options: Callable[[], _Options], keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Execute one of the older range commands, whose name implies REV, BYSCORE or BYLEX."""
    return _range_reply(keyspace, arguments, new_options(), _LEGACY_RANGE_OPTIONS)


def _range_reply(
    keyspace: Keyspace, arguments: Request, options: _Options, arg_counts: Mapping[bytes, int]
) -> Reply | Incremental[Reply]:
    """Execute ZRANGE or a variant: parse the request, and reply with the selected members."""
    entries_and_count = _select_range(keyspace, options, arguments[1:], arg_counts)
    return members_reply(keyspace, *entries_and_count, with_scores=options.with_scores)


@command(
    "ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
    "write denyoom; 6.2.0",
    "Store a range of members",
    needs_memory_check=always,
)
def zrangestore(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Store a range of the source key (argument 2) at the destination (1); return its size."""
    entries, count = _select_range(keyspace, _Options(), arguments[2:], _ZRANGE_OPTIONS)
    return run_stepwise(
        keyspace, store_sorted_set(keyspace, arguments[1], iter_small_chunks(entries)), count
    )


def _select_range(
    keyspace: Keyspace, options: _Options, range_args: Request, arg_counts: Mapping[bytes, int]
) -> tuple[Iterator[Entry], int]:
    """Parse `key start stop [option ...]`, and return the selected entries and their number."""
    key, start, end, *option_args = range_args
    options.read(tuple(option_args), arg_counts)
    select_ranks = options.read_range(start, end)
    return options.select_entries(get_sorted_set(keyspace, key), select_ranks)


@command(
    "ZCOUNT key min max", "readonly fast; 2.0.0", "Count the members in a score range"
).with_argument(_read_score_range)
@command(
    "ZLEXCOUNT key min max", "readonly fast; 2.8.9", "Count the members in a lexicographical range"
).with_argument(_read_lex_range)
def count_range(
    parse_range: _RangeParser, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply:
    """Execute ZCOUNT or ZLEXCOUNT; `parse_range` determines the kind of range."""
    select_ranks = parse_range(arguments[2], arguments[3])
    return len(select_ranks(get_sorted_set(keyspace, arguments[1])))


@command(
    "ZREMRANGEBYRANK key start stop",
    "write; delete; 2.0.0",
    "Remove the members in a range of ranks",
).with_argument(_read_rank_range)
@command(
    "ZREMRANGEBYSCORE key min max", "write; delete; 1.2.0", "Remove the members in a score range"
).with_argument(_read_score_range)
@command(
    "ZREMRANGEBYLEX key min max",
    "write; delete; 2.8.9",
    "Remove the members in a lexicographical range",
).with_argument(_read_lex_range)
def remove_range(
    parse_range: _RangeParser, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Execute ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX; return the count removed."""
    key, select_ranks = arguments[1], parse_range(arguments[2], arguments[3])
    existing = get_sorted_set(keyspace, key)
    ranks = select_ranks(existing)
    if len(ranks) == len(existing):  # deleting the whole key takes constant time
        keyspace.remove(key)
        return len(ranks)
    return run_stepwise(keyspace, _remove_ranks(keyspace, key, ranks), len(ranks)) if ranks else 0


def _remove_ranks(keyspace: Keyspace, key: bytes, ranks: range) -> Steps[Reply]:
    """Remove the members with these ranks from the sorted set at `key`, and return how many."""
    sorted_set = keyspace.get_for_update(key, SortedSet)
    yield from sorted_set.pop_rank_range(ranks.start, ranks.stop)
    keyspace.save_collection(key, sorted_set)
    return len(ranks)
