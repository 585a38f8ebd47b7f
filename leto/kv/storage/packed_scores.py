"""The members and scores of a small sorted set, packed into three byte strings.

A member takes 10 bytes more than its length here, and about 200 in `IndexedScores`. The members are
joined in insertion order, with a separator that UTF-8 never uses, and a member's *position* is its
place in that order. The other two strings are in the order of ranks: one has each member's score,
and the other its position. Every operation is a few searches and copies of these short strings.

The form is local to a node: one that has loaded a snapshot may pack what another one does not.

Invariants:
    1. `PackedScores` gives the same results as `IndexedScores` after the same changes, including
       its order, scans and random samples. For that, it never has more members than a single
       bucket. A position therefore fits in a byte.
    2. No member contains the separator.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from operator import itemgetter
from struct import Struct
from typing import Final

from leto.kv.storage.buckets import CURSOR_END, fits_one_bucket, sample_list
from leto.kv.storage.indexed_scores import Entry, IndexedScores
from leto.kv.storage.prng import Prng
from leto.steps import Steps

PACKED_MEMBERS_BYTES_MAX: Final = 4_096  # enough for 100 UUIDs

_SEPARATOR_BYTE: Final = 0xFF
_SEPARATOR: Final = b"\xff"
_SCORE_BYTES: Final = 8
_pack_score: Final = Struct("d").pack
_unpack_score: Final = Struct("d").unpack_from
_member_of_entry: Final = itemgetter(1)
_ALL_POSITIONS: Final = bytes(range(256))


class PackedScores:
    """A mapping from a few members to their scores, with the methods of `IndexedScores`."""

    __slots__ = ("_members", "_positions", "_scores")

    def __init__(
        self, members: bytes = _SEPARATOR, scores: bytes = b"", positions: bytes = b""
    ) -> None:
        self._members = members  # each is between two separators
        self._scores = scores  # a double for each rank
        self._positions = positions  # a byte for each rank

    def __len__(self) -> int:
        """Return the number of members."""
        return len(self._positions)

    def score(self, member: bytes) -> float | None:
        """Return a member's score, or None if it is missing."""
        rank = self.rank(member)
        return None if rank is None else _unpack_score(self._scores, rank * _SCORE_BYTES)[0]

    def rank(self, member: bytes) -> int | None:
        """Return a member's rank, or None if it is missing."""
        # A member with a separator could match several adjacent members.
        if len(member) >= len(self._members) or _SEPARATOR_BYTE in member:
            return None
        offset = self._members.find(b"\xff%b\xff" % member)  # faster than adding the separators
        if offset < 0:
            return None
        return self._positions.index(self._members.count(_SEPARATOR_BYTE, 0, offset))

    def count_below(self, score: float) -> int:
        """Count the members that have a lower score."""
        return bisect_left(self._scores_by_rank(), score)

    def bisect_member(self, member: bytes) -> int:
        """Return the rank at which a member belongs, assuming that all scores are equal."""
        return self._bisect_member_between(member, 0, len(self._positions))

    def entries(self) -> Iterator[Entry]:
        """Iterate over the entries in insertion order."""
        count = len(self._positions)
        ranks = bytes.maketrans(self._positions, _ALL_POSITIONS[:count])[:count]
        scores = map(self._scores_by_rank().__getitem__, ranks)
        return zip(scores, self._members_by_position(), strict=True)

    def ranked_entries(self, start: int, stop: int, *, reverse: bool = False) -> Iterator[Entry]:
        """Iterate over the entries with ranks in `[start, stop)`, highest first if `reverse`."""
        entries = self._list_entries(self._members_by_position(), start, stop)
        return reversed(entries) if reverse else iter(entries)

    def sample(self, count: int, prng: Prng) -> Steps[list[bytes]]:
        """Choose random members in steps, as `BucketedDict.sample` does."""
        return sample_list(self._members_by_position(), count, prng)

    def scan(self, cursor: int, _count: int) -> tuple[int, list[Entry]]:
        """Return the final cursor 0 and all entries, or no entries if `cursor` is past the end."""
        return 0, list(self.entries()) if cursor < CURSOR_END else []

    def can_hold(self, member: bytes) -> bool:
        """Return whether this member can be added to the packed form."""
        return (
            len(self._members) + len(member) <= PACKED_MEMBERS_BYTES_MAX
            and fits_one_bucket(len(self._positions) + 1)
            and _SEPARATOR_BYTE not in member
        )

    def set(self, member: bytes, score: float) -> bool:
        """Set the score of a member that `can_hold` accepts; return whether the member is new."""
        old_rank = self.rank(member)
        if old_rank is None:
            position = len(self._positions)
            self._members += member + _SEPARATOR
        else:
            position = self._positions[old_rank]
            self._cut_ranks(old_rank, old_rank + 1)
        scores = self._scores_by_rank()
        rank = bisect_left(scores, score)
        if rank < len(self._positions) and scores[rank] == score:
            rank = self._bisect_member_between(member, rank, bisect_right(scores, score, rank))
        offset, positions = rank * _SCORE_BYTES, self._positions
        self._scores = self._scores[:offset] + _pack_score(score) + self._scores[offset:]
        self._positions = (
            positions[:rank] + _ALL_POSITIONS[position : position + 1] + positions[rank:]
        )
        return old_rank is None

    def remove(self, member: bytes) -> bool:
        """Remove a member, and return whether it existed."""
        rank = self.rank(member)
        if rank is None:
            return False
        self._members = self._members.replace(_SEPARATOR + member + _SEPARATOR, _SEPARATOR, 1)
        self._remove_ranks(rank, rank + 1)
        return True

    def pop_ranks(self, start: int, stop: int) -> list[Entry]:
        """Remove and return the entries with ranks in `[start, stop)`."""
        members = self._members_by_position()
        entries = self._list_entries(members, start, stop)
        for position in sorted(self._positions[start:stop])[::-1]:
            del members[position]
        self._members = _join_members(members)
        self._remove_ranks(start, stop)
        return entries

    def copy(self) -> PackedScores:
        """Return an independent copy, which shares the immutable strings."""
        return PackedScores(self._members, self._scores, self._positions)

    def shrink(self, _count: int) -> None:
        """Free all members of a sorted set that is being discarded."""
        self._members, self._scores, self._positions = _SEPARATOR, b"", b""

    def unpack(self) -> IndexedScores:
        """Return `IndexedScores` with the same entries in the same order."""
        unpacked = IndexedScores()
        unpacked.extend(list(self.entries()))
        return unpacked

    def _members_by_position(self) -> list[bytes]:
        return self._members.split(_SEPARATOR)[1:-1]

    def _scores_by_rank(self) -> Sequence[float]:
        return array("d", self._scores)

    def _list_entries(self, members: list[bytes], start: int, stop: int) -> list[Entry]:
        """Return the entries with ranks in `[start, stop)`, given all members by position."""
        scores, positions = self._scores_by_rank(), self._positions
        return [(scores[rank], members[positions[rank]]) for rank in range(start, stop)]

    def _bisect_member_between(self, member: bytes, start: int, stop: int) -> int:
        """Return the rank from `start` to `stop` at which a member belongs by its name."""
        member_at = self._members_by_position().__getitem__
        return bisect_left(self._positions, member, start, stop, key=member_at)

    def _cut_ranks(self, start: int, stop: int) -> None:
        """Cut the ranks in `[start, stop)` out of the scores and the positions."""
        self._scores = self._scores[: start * _SCORE_BYTES] + self._scores[stop * _SCORE_BYTES :]
        self._positions = self._positions[:start] + self._positions[stop:]

    def _remove_ranks(self, start: int, stop: int) -> None:
        """Cut out the ranks of removed members, and close the gaps that their positions leave."""
        kept_positions = _ALL_POSITIONS.translate(None, self._positions[start:stop])
        renumbering = bytes.maketrans(kept_positions, _ALL_POSITIONS[: len(kept_positions)])
        self._cut_ranks(start, stop)
        self._positions = self._positions.translate(renumbering)


def pack_scores(entries: list[Entry]) -> PackedScores | None:
    """Pack entries at once, in this insertion order.

    Return None if they do not fit, or if a member is repeated.
    """
    if not fits_one_bucket(len(entries)):
        return None
    members: list[bytes] = list(map(_member_of_entry, entries))
    if (
        sum(map(len, members)) + len(members) > PACKED_MEMBERS_BYTES_MAX
        or _SEPARATOR_BYTE in b"".join(members)
        or len(dict.fromkeys(members)) < len(members)
    ):
        return None
    positions = bytes(sorted(range(len(entries)), key=entries.__getitem__))
    scores = array("d", [entries[position][0] for position in positions])
    return PackedScores(_join_members(members), scores.tobytes(), positions)


def _join_members(members: list[bytes]) -> bytes:
    return _SEPARATOR.join([b"", *members, b""])
