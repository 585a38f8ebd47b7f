"""Sorted sets: members with scores under one key.

Responsible for the value, and for the commands that name members or take them from an end. Those that
choose members by a range are in `ranges`, those that combine several sets in `algebra`.
"""

import math
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, takewhile
from operator import itemgetter
from typing import ClassVar, Final, Self, TypeAlias

from leto.kv import errors
from leto.kv.commands.options import read_count, read_multi_pop
from leto.kv.commands.table import CommandGroup
from leto.kv.generic.scan import scan_elements
from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES, Scannable
from leto.kv.storage.cow_sorted_list import CowSortedList
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.prng import Prng, read_sample_size
from leto.resp import (
    NULL_ARRAY,
    Double,
    PairsReply,
    Reply,
    Request,
    Simple,
    format_double,
    parse_double,
)
from leto.steps import (
    Incremental,
    Steps,
    collect,
    iter_chunks,
    iter_result_chunks,
    iter_small_chunks,
    release,
    sort_chunks,
    untrack_gc,
)

command = CommandGroup("sorted-set")

Entry: TypeAlias = tuple[float, bytes]
"""A score and its member: so they compare as Redis orders them."""

SCORE: Final = struct.Struct(">d")  # in a dump
_ENTRY_OVERHEAD_BYTES: Final = ELEMENT_OVERHEAD_BYTES + 96  # an entry, its score, its place


class SortedSet(Scannable):
    """Scores by member, and both in order."""

    __slots__ = ("entries", "order")

    type_name: ClassVar[Simple] = Simple("zset")
    code: ClassVar[int] = 4
    empty_bytes: ClassVar[int] = 900
    strings_per_element: ClassVar[int] = 2  # a member, its score

    def __init__(self) -> None:
        super().__init__()
        # Both to be read; written by the methods here.
        self.entries: BucketedDict[Entry] = BucketedDict()
        self.order: CowSortedList[Entry] = CowSortedList()  # lowest first

    def __len__(self) -> int:
        """How many members there are."""
        return len(self.entries)

    def score(self, member: bytes) -> float | None:
        """Return the score of a member, None if it is none."""
        entry = self.entries.get(member)
        return None if entry is None else entry[0]

    def set(self, member: bytes, score: float) -> bool:
        """Give a member a score; True if it is new."""
        old = self.entries.get(member)
        if old is None:
            self.size_bytes += len(member) + _ENTRY_OVERHEAD_BYTES
        else:
            self.order.remove(old)
            member = old[1]  # keep the stored object, not a second copy of its bytes
        entry = untrack_gc((score, member))
        self.entries.set(member, entry)
        self.order.add(entry)
        return old is None

    def extend(self, entries: list[Entry]) -> None:
        """Take in members that are new: many of them sooner than each by `set`."""
        self.order.update(self.add_unordered(entries))

    def add_unordered(self, entries: list[Entry]) -> list[Entry]:
        """Add new members to `entries` only; the caller adds them to `order` later."""
        for entry in entries:
            self.entries.set(entry[1], untrack_gc(entry))
            self.size_bytes += len(entry[1]) + _ENTRY_OVERHEAD_BYTES
        return entries

    def remove(self, member: bytes) -> bool:
        """Take a member away; True if it was there."""
        entry = self.entries.pop(member)
        if entry is None:
            return False
        self.order.remove(entry)
        self.size_bytes -= len(member) + _ENTRY_OVERHEAD_BYTES
        return True

    def pop_rank_range(self, first: int, after: int) -> Steps[list[Entry]]:
        """Take away the members whose ranks begin at `first` and end before `after`."""
        taken: list[Entry] = []
        for ranks in iter_small_chunks(range(first, after)):
            entries = list(self.order.islice(first, first + len(ranks)))
            del self.order[first : first + len(ranks)]
            for _, member in entries:
                self.entries.pop(member)
                self.size_bytes -= len(member) + _ENTRY_OVERHEAD_BYTES
            taken += entries
            yield
        return taken

    def copy(self) -> Self:
        """Return an independent copy."""
        copy = type(self)()
        copy.entries = self.entries.copy()
        copy.order = self.order.copy()
        copy.size_bytes = self.size_bytes
        return copy

    def dump(self) -> Iterator[bytes]:
        """Each member, with its score behind it."""
        for member, (score, _) in self.entries.items():
            yield member
            yield SCORE.pack(score)

    def load(self, strings: Sequence[bytes]) -> None:
        """Take in members with their scores."""
        scores = [score for (score,) in SCORE.iter_unpack(b"".join(strings[1::2]))]
        self.extend(list(zip(scores, strings[::2], strict=True)))

    @classmethod
    def is_valid_dump(cls, strings: Sequence[bytes]) -> bool:
        """Each member once, and each score a number."""
        scores, members = strings[1::2], strings[::2]
        return (
            len(scores) == len(members) == len(dict.fromkeys(members))
            and all(len(score) == SCORE.size for score in scores)
            and not any(math.isnan(score) for (score,) in SCORE.iter_unpack(b"".join(scores)))
        )

    def load_checked(self, strings: Sequence[bytes]) -> bool:
        """Take in members that the value does not have yet."""
        count = len(self) + len(strings) // 2
        return super().load_checked(strings) and len(self) == count

    def shrink(self, count: int) -> None:
        """Let go of some members: each takes as long as several elements of other types."""
        self.entries.shrink(count // 4)
        self.order.shrink(count // 4)

    def scan(self, cursor: int, count: int) -> tuple[int, Sequence[tuple[bytes, ...]]]:
        """List some members with their scores."""
        cursor, found = self.entries.scan(cursor, count)
        return cursor, [(member, format_double(score)) for member, (score, _) in found]


_MEMBER: Final = itemgetter(1)  # of an entry
_EMPTY_SORTED_SET: Final = SortedSet()  # what a key without a value holds, to be read


def get_sorted_set(keyspace: Keyspace, key: bytes) -> SortedSet:
    """Return a sorted set to be read, an empty one if there is none."""
    value = keyspace.get_collection(key, SortedSet)
    return _EMPTY_SORTED_SET if value is None else value


def members_reply(
    keyspace: Keyspace, entries: Iterable[Entry], count: int, *, with_scores: bool
) -> Reply | Incremental[Reply]:
    """Answer so many members, perhaps with their scores."""
    if with_scores:
        return keyspace.build_reply(map(_member_and_score, entries), count, PairsReply)
    return keyspace.build_reply(map(_MEMBER, entries), count, tuple)


def members_reply_from_parts(
    keyspace: Keyspace, parts: Iterator[list[Entry]], count: int, *, with_scores: bool
) -> Reply | Incremental[Reply]:
    """Answer members that steps find in parts, perhaps with their scores."""
    if with_scores:
        pairs = (list(map(_member_and_score, entries)) for entries in parts)
        return keyspace.build_reply_from_parts(pairs, count, PairsReply)
    return keyspace.build_reply_from_parts(
        (list(map(_MEMBER, part)) for part in parts), count, tuple
    )


def _member_and_score(entry: Entry) -> tuple[bytes, Double]:
    score, member = entry
    return member, Double(score)


def store_sorted_set(keyspace: Keyspace, key: bytes, parts: Iterable[list[Entry]]) -> Steps[Reply]:
    """Give a key a new sorted set in place of what it has; return how many members that has."""
    value = SortedSet()
    in_order = yield from sort_chunks(map(value.add_unordered, parts))
    for entries in iter_chunks(release(in_order)):
        value.order.extend_sorted(entries)
        yield
    if value:
        keyspace.put(key, value)
    else:
        keyspace.remove(key)
    return len(value)


def split_options(words: Request, sizes: Mapping[bytes, int]) -> Iterator[tuple[bytes, Request]]:
    """Cut words into options, each with as many values as it takes.

    What is none of these, or has too few values, comes as an option without a name: a syntax
    error, but one that a client is told only if the options before it are right.
    """
    at = 0
    while at < len(words):
        name = words[at].upper()
        after = at + 1 + sizes.get(name, len(words))
        if after > len(words):
            yield b"", ()
            return
        yield name, words[at + 1 : after]
        at = after


_ADD_OPTIONS: Final = (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")


def zadd_options(arguments: Request) -> list[bytes]:
    """The words between ZADD's key and the first score."""
    return list(takewhile(_ADD_OPTIONS.__contains__, map(bytes.upper, arguments[2:])))


@command(
    "ZADD key [NX | XX] [GT | LT] [CH] [INCR] (score member) ...",
    "write denyoom fast; update; 1.2.0",
    "Add members with scores, or change these",
    differs="Scores are decimal and finite, or `inf`. Leto refuses `0x10` and `1e400`, here and in all commands on sorted sets.",
)
def zadd(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    options = zadd_options(arguments)
    pairs = arguments[2 + len(options) :]
    if not pairs or len(pairs) % 2:
        return errors.SYNTAX
    if b"NX" in options and b"XX" in options:
        return errors.XX_WITH_NX
    if sum([option in options for option in (b"NX", b"GT", b"LT")]) > 1:
        return errors.GT_LT_OR_NX
    if b"INCR" in options and len(pairs) > 2:  # noqa: PLR2004 - a score, a member
        return errors.INCR_WITH_SEVERAL_PAIRS
    return _add_members(keyspace, arguments[1], options, pairs)


@command(
    "ZINCRBY key increment member", "write denyoom fast; 1.2.0", "Increment the score of a member"
)
def zincrby(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _add_members(keyspace, arguments[1], [b"INCR"], arguments[2:])


def _add_members(keyspace: Keyspace, key: bytes, options: list[bytes], pairs: Request) -> Reply:
    scores = [parse_double(text) for text in pairs[::2]]
    if None in scores:
        return errors.NOT_A_FLOAT
    value = keyspace.get_for_update(key, SortedSet)
    added = changed = 0
    score = None
    for given, member in zip(scores, pairs[1::2], strict=True):
        assert given is not None, "all were read"
        old = value.score(member)
        score = _new_score(options, old, given)
        if score is None or score == old:
            continue
        if math.isnan(score):  # by INCR alone, which has one member
            return errors.NOT_A_NUMBER
        added += value.set(member, score)
        changed += 1
    if changed:
        keyspace.save_collection(key, value)
    if b"INCR" in options:
        return None if score is None else Double(score)
    return changed if b"CH" in options else added


def _new_score(options: list[bytes], old: float | None, given: float) -> float | None:
    """Compute what score a member gets; None if the options leave it alone."""
    if old is None:
        return None if b"XX" in options else given
    if not options:
        return given
    score = old + given if b"INCR" in options else given
    stays = (
        b"NX" in options
        or (b"GT" in options and score <= old)
        or (b"LT" in options and score >= old)
    )
    return None if stays else score


@command("ZREM key member ...", "write fast; delete; 1.2.0", "Remove members of a sorted set")
def zrem(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key = arguments[1]
    value = keyspace.get_for_update(key, SortedSet)
    removed = sum([value.remove(member) for member in arguments[2:]])
    if removed:
        keyspace.save_collection(key, value)
    return removed


@command("ZCARD key", "readonly fast; RO; 1.2.0", "Count the members of a sorted set")
def zcard(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return len(get_sorted_set(keyspace, arguments[1]))


@command("ZSCORE key member", "readonly fast; 1.2.0", "Return the score of a member")
def zscore(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _score_reply(get_sorted_set(keyspace, arguments[1]).score(arguments[2]))


@command("ZMSCORE key member ...", "readonly fast; 6.2.0", "Return the scores of several members")
def zmscore(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    value = get_sorted_set(keyspace, arguments[1])
    return tuple([_score_reply(value.score(member)) for member in arguments[2:]])


def _score_reply(score: float | None) -> Double | None:
    return None if score is None else Double(score)


@command(
    "ZRANK key member [WITHSCORE]", "readonly fast; 2.0.0", "Return a member's rank, lowest first"
)
def zrank(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _rank_reply(keyspace, arguments, highest_first=False)


@command(
    "ZREVRANK key member [WITHSCORE]", "readonly fast; 2.0.0", "Return the rank, highest first"
)
def zrevrank(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _rank_reply(keyspace, arguments, highest_first=True)


def _rank_reply(keyspace: Keyspace, arguments: Request, *, highest_first: bool) -> Reply:
    _, key, member, *options = arguments
    if len(options) > 1:
        return errors.wrong_arity(arguments[0].decode().lower())
    if options and options[0].upper() != b"WITHSCORE":
        return errors.SYNTAX
    value = get_sorted_set(keyspace, key)
    entry = value.entries.get(member)
    if entry is None:
        return NULL_ARRAY if options else None
    rank = value.order.bisect_left(entry)
    if highest_first:
        rank = len(value) - 1 - rank
    return (rank, Double(entry[0])) if options else rank


@command(
    "ZPOPMIN key [count]", "write fast; access delete; 5.0.0", "Remove and return lowest members"
)
def zpopmin(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _pop(keyspace, arguments, highest=False)


@command("ZPOPMAX key [count]", "write fast; access delete; 5.0.0", "Remove and return top members")
def zpopmax(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _pop(keyspace, arguments, highest=True)


def _pop(keyspace: Keyspace, arguments: Request, *, highest: bool) -> Reply | Incremental[Reply]:
    _, key, *counts = arguments
    if len(counts) > 1:
        return errors.SYNTAX
    count = read_count(counts[0], 0, errors.NOT_POSITIVE) if counts else 1
    value = get_sorted_set(keyspace, key)

    def answer() -> "Steps[Reply]":
        entries = yield from pop_members(keyspace, key, count, highest=highest)
        pairs = yield from collect(map(_member_and_score, release(entries)))
        return PairsReply(tuple(pairs)) if counts or not pairs else pairs[0]

    return keyspace.run_steps(answer(), min(count, len(value)))


def pop_members(keyspace: Keyspace, key: bytes, count: int, *, highest: bool) -> Steps[list[Entry]]:
    """Take so many members, or all, from an end of what is a sorted set if it is there."""
    value = keyspace.get_for_update(key, SortedSet)
    count = min(count, len(value))
    if not count:
        return []
    first = len(value) - count if highest else 0
    entries = yield from value.pop_rank_range(first, first + count)
    keyspace.save_collection(key, value)
    return entries[::-1] if highest else entries


@command(
    "ZMPOP numkeys key ... (MIN | MAX) [COUNT count]",
    "write; access delete; 7.0.0",
    "Remove and return members of the first sorted set that has any",
)
def zmpop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    keys, end, count = read_multi_pop(arguments, (b"MIN", b"MAX"))
    for key in keys:
        value = get_sorted_set(keyspace, key)
        if value:
            steps = _pop_with_key(keyspace, key, count, highest=end == b"MAX")
            return keyspace.run_steps(steps, min(count, len(value)))
    return NULL_ARRAY


def _pop_with_key(keyspace: Keyspace, key: bytes, count: int, *, highest: bool) -> Steps[Reply]:
    """Answer the key, too."""
    entries = yield from pop_members(keyspace, key, count, highest=highest)
    return key, tuple((yield from collect(map(_member_and_score, release(entries)))))


@command(
    "ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
    "readonly; 2.8.0",
    "Iterate over a sorted set",
)
def zscan(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return scan_elements(keyspace, arguments, SortedSet)


@command(
    "ZRANDMEMBER key [count [WITHSCORES]]", "readonly; 6.2.0", "Return random members"
).with_prng
def zrandmember(keyspace: Keyspace, arguments: Request, chance: Prng) -> Reply | Incremental[Reply]:
    _, key, *options = arguments
    count = read_sample_size(options[0]) if options else 1
    has_scores = [word.upper() for word in options[1:]] == [b"WITHSCORES"]
    if options[1:] and not has_scores:
        return errors.SYNTAX
    entries = get_sorted_set(keyspace, key).entries
    chosen = iter_result_chunks(entries.sample(count, chance))
    if not options:
        return next(chain.from_iterable(chosen), None)
    if not has_scores:
        return keyspace.build_reply_from_parts(chosen, abs(count), tuple)
    found = ([entry for entry in map(entries.get, some) if entry is not None] for some in chosen)
    return members_reply_from_parts(keyspace, found, abs(count), with_scores=True)
