"""The limit on the slow writes in one batch, which keeps log entries short.

A committed write cannot be cancelled, and its cost is known only after it has been applied. So when
an entry takes longer than its target time, the node records which *kinds* of writes took that
time, such as "LREM" or "a transaction with SORT". The *window* is the number of such writes that
one of its batches may hold. The others wait in front of the log, where they can still be rejected.

Invariants:
    1. The window shrinks only when an entry has missed its target. It grows while entries that
       use it are fast.
    2. A write is limited only by the size of a batch if its kind has not been slow, or only with
       far larger keys.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from leto.raft.types import Micros
from leto.resp import Request
from leto.server.host.turn import Turn
from leto.server.log.pending import PendingReply, PendingWrite
from leto.server.log.request_kinds import OPAQUE_REQUESTS, RequestKinds

ENTRY_TARGET_US: Final = 200_000
"""The time that applying one node's batch should take, unless commits are slow."""

NO_WINDOW: Final = 1 << 16
"""The most commands in a batch, if none of them is slow."""

SLOW_KINDS_MAX: Final = 32
_TARGET_PER_IDLE_TIME: Final = 8
_TARGET_MAX_US: Final = 800_000
_REMEMBERED_FOR_US: Final = 30_000_000
_BLAMED_SHARE_MIN: Final = 1 / 16  # of an entry's steps; a step may end in any command by chance
_LONG_QUEUE_WINDOWS: Final = 8
_SMALLER_KEYS_BITS: Final = 6  # keys of less than about a 64th of the size do not count
_GROWTH_WITHOUT_PAUSE: Final = 8  # so many steps are still within the target


class _Sample(NamedTuple):
    """The description of a write in which a step has ended."""

    first_word: bytes
    kind: str
    data_bytes_min: int  # from which the writes of that kind may cost about as much


class WriteWindow:
    """The kinds of writes that have recently been slow, and how many of them fit into a batch.

    Attributes:
        size: The most writes of those kinds in one batch.
        is_active: False if there are no such kinds.
        is_limiting: True if the last batch has left slow writes behind.
        has_long_queue: True if those would fill many more batches.
        applying_count: The number of this node's slow writes in the entry that is being applied.
    """

    def __init__(self, turn: Turn, kinds: RequestKinds = OPAQUE_REQUESTS) -> None:
        self.size = NO_WINDOW
        self.is_active = self.is_limiting = self.has_long_queue = False
        self.applying_count = 0
        self._kinds = kinds
        self._turn = turn
        # The `data_bytes_min` by first word and kind. The word spares most requests `kind_of`.
        self._slow_kinds: dict[bytes, dict[str, int]] = {}
        self._last_slow_at: Micros = 0
        self._target_us = ENTRY_TARGET_US
        self._entry_ended_at: Micros = 0
        self._step_counts: Counter[_Sample] = Counter()  # of the current entry
        self._step_count = 0
        self._paused_request: Request | None = None
        self._paused_sample = _Sample(b"", "", 0)
        self._paused_request_count = 0

    def is_slow(self, request: Request) -> bool:
        """Return whether writes like this one have recently been slow."""
        kinds = self._slow_kinds.get(request[0])
        bytes_min = None if kinds is None else kinds.get(self._kinds.kind_of(request))
        return bytes_min is not None and self._kinds.data_bytes_of(request) >= bytes_min

    def fit(self, queued: Sequence[PendingReply]) -> int:
        """Return how many of the queued writes fit into a batch."""
        if self._turn.now - self._last_slow_at > _REMEMBERED_FOR_US:
            self.size, self.is_active, self._slow_kinds = NO_WINDOW, False, {}
            self._target_us = ENTRY_TARGET_US
        long_count = _LONG_QUEUE_WINDOWS * self.size
        positions = list(islice(self._slow_positions(queued), long_count))
        self.is_limiting = len(positions) > self.size
        self.has_long_queue = len(positions) == long_count
        return positions[self.size] if self.is_limiting else NO_WINDOW

    def _slow_positions(self, queued: Sequence[PendingReply]) -> Iterator[int]:
        """Yield, for each slow write, the number of writes before it."""
        position = 0
        for pending in queued:
            if isinstance(pending, PendingWrite):
                for request in pending.requests:
                    if request[0] in self._slow_kinds and self.is_slow(request):
                        yield position
                    position += 1

    def on_batch_committed(self, slow_count: int, sent_at: Micros) -> None:
        """Record that the current entry has slow writes of this node, and set its target.

        The target grows with the time in which the node has only waited for the commit. Otherwise
        a distant or slow quorum would leave it idle between many short entries.
        """
        self.applying_count = slow_count
        idle_since = self._turn.now if self._step_count else max(sent_at, self._entry_ended_at)
        idle_us = self._turn.now - idle_since
        self._target_us = min(max(ENTRY_TARGET_US, _TARGET_PER_IDLE_TIME * idle_us), _TARGET_MAX_US)

    def on_entry_paused(self, request: Request | None, duration_us: Micros) -> None:
        """Record a step of the current entry, which has ended in the middle of `request` if any.

        The window shrinks at once, because a follower's next batch may already wait at the leader.
        """
        self._step_count += 1
        if request is not None:
            if request is not self._paused_request:
                self._paused_request, self._paused_sample = request, self._sample(request)
                self._paused_request_count += 1
            self._step_counts[self._paused_sample] += 1
        if duration_us > self._target_us:
            self._on_target_missed(duration_us)

    def on_entry_applied(self, duration_us: Micros, *, is_shedding: bool = False) -> None:
        """Adapt the window to an entry that has paused, or has had slow writes of this node.

        Each growth takes a commit, so the window more than doubles if those writes have turned out
        to be cheap. It does not while the node sheds load, when the next ones are hardly cheap too.
        """
        if duration_us > self._target_us:
            self._on_target_missed(duration_us)
        elif 2 * self.applying_count >= self.size:
            factor = 2 if self._step_count or is_shedding else _GROWTH_WITHOUT_PAUSE
            self.size = max(self.size, min(self._fitting_count(duration_us), factor * self.size))
        if self._step_counts and self.applying_count:
            self._last_slow_at = self._turn.now
        self.applying_count = self._step_count = self._paused_request_count = 0
        self._paused_request, self._entry_ended_at = None, self._turn.now
        self._step_counts.clear()

    def on_partial_batch(self, logged: Sequence[Request]) -> None:
        """Record that the leader had the time or the space for only these writes of a batch.

        It runs scripts before it logs their effects, so their cost does not show in the entry.
        """
        self.applying_count = 0
        if logged:
            self._shrink(len(logged), self._sample(logged[-1]))

    def _sample(self, request: Request) -> _Sample:
        rounded_bytes = 1 << self._kinds.data_bytes_of(request).bit_length()
        return _Sample(
            request[0], self._kinds.kind_of(request), rounded_bytes >> _SMALLER_KEYS_BITS
        )

    def _fitting_count(self, duration_us: Micros) -> int:
        """Return how many of the current entry's slow writes would have met the target."""
        count = max(self.applying_count, self._paused_request_count)
        return count * self._target_us // max(1, duration_us)

    def _on_target_missed(self, duration_us: Micros) -> None:
        for sample, step_count in self._step_counts.items():
            if step_count >= _BLAMED_SHARE_MIN * self._step_count:
                self._shrink(self._fitting_count(duration_us), sample)

    def _shrink(self, size: int, sample: _Sample) -> None:
        if sum(map(len, self._slow_kinds.values())) >= SLOW_KINDS_MAX:
            self._slow_kinds = {}
        kinds, bytes_min = self._slow_kinds.setdefault(sample.first_word, {}), sample.data_bytes_min
        kinds[sample.kind] = min(bytes_min, kinds.get(sample.kind, bytes_min))
        self.size, self.is_active = max(1, min(self.size, size)), True
        self._last_slow_at = self._turn.now
