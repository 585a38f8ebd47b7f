"""Ranges of sorted sets: members chosen by rank, by score or by name.

Responsible for what ranges mean, and for the commands that read, count, store and remove one.
Whatever chooses them, the members of a range have successive ranks: a `range` of those is what
the functions here compute with.
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import itemgetter
from typing import Final, TypeAlias

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sorted_sets.commands import (
    Entry,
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
"""Tells the ranks of the members that a request means, lowest first."""

_RangeParser: TypeAlias = Callable[[bytes, bytes], _RankSelector]


def _read_rank_range(low: bytes, high: bytes) -> _RankSelector:
    """Read two ranks, both included, negative ones counted from the end."""
    first, last = read_integer(low), read_integer(high)
    return lambda value: range(len(value))[first : last + 1 if last != -1 else None]


def _read_score_range(low: bytes, high: bytes) -> _RankSelector:
    """Read two scores, each included unless a parenthesis is before it."""
    edges: list[Entry | None] = []
    for text, is_low in ((low, True), (high, False)):
        is_excluded = text.startswith(b"(")
        score = required(parse_double(text[is_excluded:] or b"0"), errors.INVALID_SCORE_RANGE)
        if is_excluded != is_low:
            edges.append((score, b""))
        else:  # behind all that have this score
            edges.append(None if score == math.inf else (math.nextafter(score, math.inf), b""))
    return lambda value: _ranks_between(value, *edges)


def _read_lex_range(low: bytes, high: bytes) -> _RankSelector:
    """Read two members, `[` including and `(` excluding them, or `-` and `+` for the ends."""
    edges: list[bytes | None] = []
    for text, is_low in ((low, True), (high, False)):
        match text[:1], text[1:]:
            case (b"-", b""):
                edges.append(b"")
            case (b"+", b""):
                edges.append(None)
            case (b"[" | b"(" as mark, member):
                is_excluded = mark == b"("
                edges.append(member if is_excluded != is_low else member + b"\0")
            case _:
                raise CommandError(errors.INVALID_LEX_RANGE)

    def choose(value: SortedSet) -> range:
        # Members of one score are meant; with others Redis looks at nothing but the names, too.
        low, high = [
            len(value) if edge is None else bisect_left(value.order, edge, key=itemgetter(1))
            for edge in edges
        ]
        return range(low, max(low, high))

    return choose


def _ranks_between(value: SortedSet, first: Entry | None, after: Entry | None) -> range:
    """The ranks from one place in the order up to another; None is the end."""
    start, stop = (
        len(value) if edge is None else value.order.bisect_left(edge) for edge in (first, after)
    )
    return range(start, max(start, stop))


_BY_SCORE: Final = b"BYSCORE"
_BY_LEX: Final = b"BYLEX"
_READERS: Final = {b"": _read_rank_range, _BY_SCORE: _read_score_range, _BY_LEX: _read_lex_range}


@attrs.define
class _Options:
    """How a range is meant: what the command says, and the words behind it that have been read."""

    by: bytes = b""  # by rank
    is_reverse: bool = False
    with_scores: bool = False
    offset: int = 0
    count: int = -1  # all

    def read(self, words: Request, known: Mapping[bytes, int]) -> None:
        """Take in the words behind a range, of which the command knows these."""
        for name, values in split_options(words, known):
            match name:
                case b"LIMIT":
                    self.offset, self.count = map(read_integer, values)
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
        """Read where the range begins and ends."""
        if self.is_reverse and self.by:
            start, end = end, start
        return _READERS[self.by](start, end)

    def select_entries(
        self, value: SortedSet, choose: _RankSelector
    ) -> tuple[Iterator[Entry], int]:
        """List the members that are meant, and say how many they are."""
        ranks = choose(value)
        if self.is_reverse:
            # Ranks were given from the highest on, scores and names as they are.
            ranks = ranks[::-1] if self.by else range(len(value))[::-1][ranks.start : ranks.stop]
        if self.by:
            if self.offset < 0:
                return iter(()), 0
            ranks = ranks[self.offset : None if self.count < 0 else self.offset + self.count]
        if not ranks:
            return iter(()), 0
        low, high = sorted((ranks[0], ranks[-1]))
        return value.order.islice(low, high + 1, reverse=self.is_reverse), len(ranks)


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
    "ZREVRANGE key start stop [WITHSCORES]", "readonly; 1.2.0", "Return members, highest first"
).with_argument(partial(_Options, is_reverse=True))
@command(
    "ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]",
    "readonly; 1.0.5",
    "Return a range by scores",
).with_argument(partial(_Options, _BY_SCORE))
@command(
    "ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]",
    "readonly; 2.2.0",
    "Return a range by scores, highest first",
).with_argument(partial(_Options, _BY_SCORE, is_reverse=True))
@command(
    "ZRANGEBYLEX key min max [LIMIT offset count]", "readonly; 2.8.9", "Return a range by names"
).with_argument(partial(_Options, _BY_LEX))
@command(
    "ZREVRANGEBYLEX key max min [LIMIT offset count]",
    "readonly; 2.8.9",
    "Return a range by names, last first",
).with_argument(partial(_Options, _BY_LEX, is_reverse=True))
def legacy_range(
    new_options: Callable[[], _Options], keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    return _range_reply(keyspace, arguments, new_options(), _LEGACY_RANGE_OPTIONS)


def _range_reply(
    keyspace: Keyspace, arguments: Request, options: _Options, known: Mapping[bytes, int]
) -> Reply | Incremental[Reply]:
    found = _select_range(keyspace, options, arguments[1:], known)
    return members_reply(keyspace, *found, with_scores=options.with_scores)


@command(
    "ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
    "write denyoom; 6.2.0",
    "Store a range of members",
)
def zrangestore(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    entries, count = _select_range(keyspace, _Options(), arguments[2:], _ZRANGE_OPTIONS)
    return keyspace.run_steps(
        store_sorted_set(keyspace, arguments[1], iter_small_chunks(entries)), count
    )


def _select_range(
    keyspace: Keyspace, options: _Options, source: Request, known: Mapping[bytes, int]
) -> tuple[Iterator[Entry], int]:
    """What `key start stop [option ...]` means, and how many that are."""
    key, start, end, *words = source
    options.read(tuple(words), known)
    choose = options.read_range(start, end)
    return options.select_entries(get_sorted_set(keyspace, key), choose)


@command("ZCOUNT key min max", "readonly fast; 2.0.0", "Count a range by scores").with_argument(
    _read_score_range
)
@command("ZLEXCOUNT key min max", "readonly fast; 2.8.9", "Count a range by names").with_argument(
    _read_lex_range
)
def count_range(
    read: _RangeParser, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply:
    choose = read(arguments[2], arguments[3])
    return len(choose(get_sorted_set(keyspace, arguments[1])))


@command(
    "ZREMRANGEBYRANK key start stop", "write; delete; 2.0.0", "Remove a range by ranks"
).with_argument(_read_rank_range)
@command(
    "ZREMRANGEBYSCORE key min max", "write; delete; 1.2.0", "Remove a range by scores"
).with_argument(_read_score_range)
@command(
    "ZREMRANGEBYLEX key min max", "write; delete; 2.8.9", "Remove a range by names"
).with_argument(_read_lex_range)
def remove_range(
    read: _RangeParser, keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    key, choose = arguments[1], read(arguments[2], arguments[3])
    found = get_sorted_set(keyspace, key)
    ranks = choose(found)
    if len(ranks) == len(found):  # a key's removal takes no time, however many members it has
        keyspace.remove(key)
        return len(ranks)

    def remove() -> "Steps[Reply]":
        value = keyspace.get_for_update(key, SortedSet)
        yield from value.pop_rank_range(ranks.start, ranks.stop)
        keyspace.save_collection(key, value)
        return len(ranks)

    return keyspace.run_steps(remove(), len(ranks)) if ranks else 0
