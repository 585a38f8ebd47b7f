"""The most recent calls that a program's state machine has executed, for its change feed.

A log entry may hold several calls. So the *position* of a call is a pair: the entry's index, and
the call's number within the entry, from 1. Positions are the same on all nodes.

A recovery can discard entries, and their indexes are then used again. So from the first recovery
on, the high bits of the call number hold a *tag* of the epoch (see `leto.sessions.epochs`). Until
then, a cluster that has started at `DESCRIBED_TYPES_LEVEL` takes its tag from the time of its first
entry, so that it recognizes the positions of other clusters.

Invariants:
    1. The records are exactly the committed calls after `_start`, in order.
    2. Consumers keep their own positions, so a slow one costs the node neither time nor memory.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias

from leto.raft.errors import LetoError
from leto.raft.types import Index
from leto.sessions.epochs import EPOCH_STEP_MIN, next_epoch

Position: TypeAlias = tuple[Index, int]

CHANGES_MAX: Final = 10_000
CHANGES_BYTES_MAX: Final = 16 << 20  # the newest change is kept even if it is larger
END_OF_ENTRY: Final = (1 << 31) - 1
"""The call number in the position that follows all calls of an entry, before any recovery."""

_CHECKED_GROUPS_MAX: Final = 20  # by `check_invariants`, which runs often
_CALL_BITS: Final = 20  # below the tag; the whole number stays exact in JavaScript
_CLUSTER_TAGS: Final = range(1 << 11, 1 << 26)  # above `END_OF_ENTRY`, and below all epochs


class ChangesLost(LetoError):
    """The error for a consumer of `changes` that needs changes which this node no longer has.

    Read the current state, and continue with a new feed.
    """


class CallRecord(NamedTuple):
    """An executed call and its response, both encoded, with the log's time."""

    position: Position
    time_ms: int
    body: bytes
    response: bytes


class _Group(NamedTuple):
    """Consecutive calls of one entry. They get a `CallRecord` only when a consumer asks for it."""

    last: Position
    time_ms: int
    bodies: Sequence[bytes]
    responses: Sequence[bytes]

    def record_at(self, offset: int) -> CallRecord:
        position = self.last[0], self.last[1] - len(self.bodies) + 1 + offset
        return CallRecord(position, self.time_ms, self.bodies[offset], self.responses[offset])

    def size_of_first(self, count: int) -> int:
        return sum(map(len, self.bodies[:count])) + sum(map(len, self.responses[:count]))


class ChangeLog:
    """A bounded buffer of executed calls.

    Attributes:
        committed: The position of the last call that consumers can see.
        executed: The position of the last executed call, which may not be committed yet. The call
            number is 0, apart from its tag, if the current entry has had no call.
        origin_ms: The time of the cluster's first entry, or 0 if its positions have no tag.
    """

    committed: Position
    executed: Position

    def __init__(self) -> None:
        self.origin_ms = 0
        self._groups = deque[_Group]()
        self.restart_after((0, END_OF_ENTRY))

    def end_of_entry(self, index: Index) -> Position:
        """Return the position that follows all calls of an entry, in the current epoch."""
        return _end_of_entry(index, _tag_of(self.executed))

    def restart_after_entry(self, index: Index, epoch: int) -> None:
        """Discard all records, because the machine's state was replaced by that after an entry."""
        self.restart_after(_end_of_entry(index, self._tag_in(epoch)))

    def _tag_in(self, epoch: int) -> int:
        if epoch or not self.origin_ms:
            return epoch // EPOCH_STEP_MIN
        return _CLUSTER_TAGS[self.origin_ms % len(_CLUSTER_TAGS)]

    def begin_cluster(self, origin_ms: int, epoch: int) -> None:
        """Give all positions the tag of a new cluster, which has had no calls yet."""
        self.origin_ms = origin_ms
        self.begin_epoch(epoch)
        self.committed = self.executed

    def begin_epoch(self, epoch: int) -> None:
        """Give the positions in the current entry, and all later ones, the tag of a new epoch."""
        self.executed = self.executed[0], self._tag_in(epoch) << _CALL_BITS

    def restart_after(self, position: Position) -> None:
        """Discard all records, because the machine's state was replaced by that at `position`."""
        self._groups.clear()
        self._found: tuple[Position, CallRecord] | None = None  # by the last `first_after`
        self._call_count = self._size_bytes = 0
        self._start = self.committed = self.executed = position

    def begin_entry(self, index: Index, epoch: int) -> None:
        """Start numbering the calls of the entry at `index`."""
        if index <= self.executed[0]:  # the log is being applied again after a repair
            self.restart_after_entry(index - 1, epoch)
        self.executed = index, self._tag_in(epoch) << _CALL_BITS

    def assign_call_position(self) -> Position:
        """Assign the next position in the current log entry to an executed call, and return it."""
        index, call_number = self.executed
        self.executed = index, call_number + 1
        return self.executed

    def mark_committed(self, position: Position) -> None:
        """Let new feeds start at `position`, which follows all committed calls."""
        self.committed = position

    def append(self, record: CallRecord) -> None:
        """Add a committed call, and drop the oldest ones if the buffer is full."""
        self._add(_Group(record.position, record.time_ms, [record.body], [record.response]))

    def append_executed(
        self, time_ms: int, bodies: Sequence[bytes], responses: Sequence[bytes]
    ) -> None:
        """Assign positions to a group of calls that were committed at once, and add them."""
        index, call_number = self.executed
        self.executed = index, call_number + len(bodies)
        self._add(_Group(self.executed, time_ms, bodies, responses))

    def _add(self, group: _Group) -> None:
        self._groups.append(group)
        self.committed = group.last
        self._call_count += len(group.bodies)
        self._size_bytes += group.size_of_first(len(group.bodies))
        while self._call_count > CHANGES_MAX:
            self._drop_oldest(self._call_count - CHANGES_MAX)
        while self._size_bytes > CHANGES_BYTES_MAX and self._call_count > 1:
            self._drop_oldest(1)

    def _drop_oldest(self, count_max: int) -> None:
        """Drop up to `count_max` calls of the oldest group."""
        last, time_ms, bodies, responses = group = self._groups.popleft()
        count = min(count_max, len(bodies))
        self._start = last[0], last[1] - len(bodies) + count
        self._call_count -= count
        self._size_bytes -= group.size_of_first(count)
        if count < len(bodies):
            self._groups.appendleft(_Group(last, time_ms, bodies[count:], responses[count:]))

    def is_in_current_epoch(self, position: Position) -> bool:
        """Return whether a consumer's stored position belongs to the epoch that this node is in.

        The result is False if the position is from a later epoch, which the node has yet to reach.

        Raises:
            ChangesLost: A recovery may have discarded the calls up to `position`, or it is the
                position of another cluster.
        """
        tag, own_tag = _tag_of(position), _tag_of(self.executed)
        if own_tag in _CLUSTER_TAGS and tag != own_tag:
            if position <= (1, END_OF_ENTRY):
                return True  # it precedes the first call of every cluster
            if tag < next_epoch(0, self.origin_ms) // EPOCH_STEP_MIN:
                raise ChangesLost(
                    "the feed's position is from another cluster: read the current state, and start"
                    " a new feed"
                )
        if tag < own_tag or (tag > own_tag and position[0] < self.executed[0]):
            raise ChangesLost(
                "the cluster was restored or recovered after the feed's position was stored, so"
                " changes may have been undone: read the current state, and start a new feed"
            )
        return tag == own_tag

    def between(self, after: Position, until: Position) -> list[CallRecord]:
        """Return the calls in a range of positions, as far as they are still there."""
        return [
            record
            for group in self._groups
            for record in map(group.record_at, range(len(group.bodies)))
            if after < record.position <= until
        ]

    def first_after(self, position: Position) -> CallRecord | None:
        """Return the first call after `position`, or None if there is none yet.

        Raises:
            ChangesLost: Calls after `position` may have been dropped.
        """
        if position < self._start:
            raise ChangesLost(
                f"the feed is at log index {position[0]}, but this node only has the changes since"
                f" index {self._start[0]}: read the current state, and start a new feed"
            )
        if position >= self.committed:  # as for each feed that waits
            return None
        if self._found is not None and self._found[0] == position:  # as for all feeds but one
            return self._found[1]
        number = bisect_right(self._groups, position, key=attrgetter("last"))
        if number == len(self._groups):
            return None
        group = self._groups[number]
        offset = (
            position[1] - group.last[1] + len(group.bodies) if position[0] == group.last[0] else 0
        )
        self._found = position, group.record_at(max(offset, 0))
        return self._found[1]

    def check_invariants(self) -> None:
        """Assert that the calls are committed, in order and within their limits."""
        assert self._start <= self.committed <= self.executed, "only executed calls are committed"
        newest = list(islice(reversed(self._groups), _CHECKED_GROUPS_MAX))
        position, call_count, size_bytes = self._start, 0, 0
        for group in reversed(newest):
            assert position < group.record_at(0).position, "positions are unique and in order"
            position = group.last
            call_count += len(group.bodies)
            size_bytes += group.size_of_first(len(group.bodies))
        assert position <= self.committed, "consumers see only committed calls"
        assert self._call_count <= CHANGES_MAX, "the number of changes is bounded"
        assert self._call_count == 1 or self._size_bytes <= CHANGES_BYTES_MAX, "so is their size"
        if len(newest) == len(self._groups):
            assert (call_count, size_bytes) == (self._call_count, self._size_bytes), (
                "the totals fit"
            )


def _tag_of(position: Position) -> int:
    """Return the tag of a position's epoch, which is 0 before the first recovery."""
    return position[1] >> _CALL_BITS if position[1] > END_OF_ENTRY else 0


def _end_of_entry(index: Index, tag: int) -> Position:
    return index, ((tag + 1) << _CALL_BITS) - 1 if tag else END_OF_ENTRY
