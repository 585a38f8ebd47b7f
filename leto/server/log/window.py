"""The limit on the slow writes in one batch, which keeps log entries short.

A committed write cannot be cancelled, and its cost is known only after it has been applied. So when
an entry takes longer than its target time, the node records which *kinds* of writes took that
time, such as "LREM" or "a transaction with SORT". The *window* is the number of such writes that
one of its batches may hold. The others wait in front of the log, where they can still be rejected.

Invariants:
    1. The window shrinks only when an entry has missed its target. It doubles while entries that
       use it are fast.
    2. A kind of write that has not been slow is limited only by the size of a batch.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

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


class WriteWindow:
    """The kinds of writes that have recently been slow, and how many of them fit into a batch.

    Attributes:
        size: The most writes of those kinds in one batch.
        is_active: False if there are no such kinds.
        is_limiting: True if the last batch has left slow writes behind.
        applying_count: The number of this node's slow writes in the entry that is being applied.
    """

    def __init__(self, turn: Turn, kinds: RequestKinds = OPAQUE_REQUESTS) -> None:
        self.size = NO_WINDOW
        self.is_active = self.is_limiting = False
        self.applying_count = 0
        self.kind_of = kinds.kind_of
        self._turn = turn
        # By a request's first word, which spares most other requests the call of `kind_of`.
        self._slow_kinds: dict[bytes, set[str]] = {}
        self._last_slow_at: Micros = 0
        self._target_us = ENTRY_TARGET_US
        self._entry_ended_at: Micros = 0
        self._step_counts: Counter[tuple[bytes, str]] = Counter()  # of the current entry, by kind
        self._step_count = 0
        self._paused_request: Request | None = None
        self._paused_kind = ""
        self._paused_request_count = 0

    def is_slow(self, request: Request) -> bool:
        """Return whether writes like this one have recently been slow."""
        kinds = self._slow_kinds.get(request[0])
        return kinds is not None and self.kind_of(request) in kinds

    def fit(self, queued: Sequence[PendingReply]) -> int:
        """Return how many of the queued writes fit into a batch."""
        if self._turn.now - self._last_slow_at > _REMEMBERED_FOR_US:
            self.size, self.is_active, self._slow_kinds = NO_WINDOW, False, {}
            self._target_us = ENTRY_TARGET_US
        count = slow_count = 0
        for pending in queued:
            if isinstance(pending, PendingWrite):
                for request in pending.requests:
                    if request[0] in self._slow_kinds and self.is_slow(request):
                        if slow_count == self.size:
                            self.is_limiting = True
                            return count
                        slow_count += 1
                    count += 1
        self.is_limiting = False
        return NO_WINDOW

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
                self._paused_request, self._paused_kind = request, self.kind_of(request)
                self._paused_request_count += 1
            self._step_counts[request[0], self._paused_kind] += 1
        if duration_us > self._target_us:
            self._on_target_missed(duration_us)

    def on_entry_applied(self, duration_us: Micros) -> None:
        """Adapt the window to an entry that has paused, or has had slow writes of this node."""
        if duration_us > self._target_us:
            self._on_target_missed(duration_us)
        elif 2 * self.applying_count >= self.size:
            self.size = max(self.size, min(self._fitting_count(duration_us), 2 * self.size))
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
            self._shrink(len(logged), logged[-1][0], self.kind_of(logged[-1]))

    def _fitting_count(self, duration_us: Micros) -> int:
        """Return how many of the current entry's slow writes would have met the target."""
        count = max(self.applying_count, self._paused_request_count)
        return count * self._target_us // max(1, duration_us)

    def _on_target_missed(self, duration_us: Micros) -> None:
        for (first_word, kind), step_count in self._step_counts.items():
            if step_count >= _BLAMED_SHARE_MIN * self._step_count:
                self._shrink(self._fitting_count(duration_us), first_word, kind)

    def _shrink(self, size: int, first_word: bytes, kind: str) -> None:
        if sum(map(len, self._slow_kinds.values())) >= SLOW_KINDS_MAX:
            self._slow_kinds = {}
        self._slow_kinds.setdefault(first_word, set()).add(kind)
        self.size, self.is_active = max(1, min(self.size, size)), True
        self._last_slow_at = self._turn.now
