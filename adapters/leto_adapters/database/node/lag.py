"""The measure of how far a node is behind: the age of the oldest version that it lacks.

Only the leader's clock is used. The measure is the same for every cause, whether that is a full or
slow disk, a slow link, or a copy of the database that is still arriving.

A node that lags normally catches up while the others write, or cannot catch up even if they wait.
Between these lies a node that is *overloaded*: it makes progress, but the others write more than
its link carries. Only such a node needs them to wait.
"""

import math
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import attrs

_BURST_MAX_S: Final = 1.25  # a backlog that grows for no longer, or only once, may soon shrink
_INTERVAL_MAX_S: Final = 8.0  # a node that applies nothing for so long is stuck
_OVERLOADED_S: Final = 60.0
_WINDOW_S: Final = 20.0


@attrs.define
class Progress:
    """A node's own view of its lag.

    Attributes:
        version_number: Returns its last visible version.
        applied_bytes: Returns the total size of the commands that it has applied.
        has_lagged: Whether it has missed a turn with the write lock, and has had none since.
        missed_turns: How often it has missed one.
        missing_versions: How many versions it lacked the last time.
    """

    version_number: Callable[[], int]
    applied_bytes: Callable[[], int]
    has_lagged: bool = False
    missed_turns: int = 0
    missing_versions: int = 0

    def on_lagging(self, missing_versions: int) -> None:
        """Record that the node was refused the lock, or could not catch up to use it."""
        self.has_lagged, self.missing_versions = True, missing_versions
        self.missed_turns += 1


class RecentVersions:
    """The versions that this node has applied, for at least the last `window_s` seconds."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._versions = OrderedDict[bytes, tuple[int, float]]()  # numbers and times, by id
        self._forgotten_number = 0

    def __contains__(self, version_id: bytes) -> bool:
        return version_id in self._versions

    def add(self, version_id: bytes, number: int, now: float) -> None:
        """Record the newest version."""
        self._versions[version_id] = number, now
        while next(iter(self._versions.values()))[1] < now - self._window_s:
            _, (self._forgotten_number, _) = self._versions.popitem(last=False)

    def lag_s(self, applied_number: int, now: float) -> float:
        """Return the lag of a node that has this version. Beyond the window, it may be infinite."""
        if applied_number < self._forgotten_number:
            return math.inf
        behind_since = now
        for number, applied_at in reversed(self._versions.values()):
            if number <= applied_number:
                break
            behind_since = applied_at
        return now - behind_since


@attrs.define
class OverloadDetector:
    """The leader's comparison of a lagging node's progress with its own.

    An interval ends with each report that shows progress. It is lost if the backlog has not shrunk.
    A few lost intervals in a row reveal a steady overload quickly. Repeated bursts escape that, so
    the backlog must also shrink over each window of `_WINDOW_S`. Thus a node that keeps asking and
    making progress either catches up, or counts as overloaded.
    """

    _node_bytes: int = 0
    _leader_bytes: int = 0
    _progressed_at: float = -math.inf
    _losing_since: float | None = None  # the start of the latest lost intervals in a row
    _overloaded_until: float = -math.inf
    _window_started_at: float = -math.inf
    _window_backlog_bytes: int = 0  # at that time

    def on_report(self, node_bytes: int, leader_bytes: int, now: float) -> None:
        """Record how many bytes the node and the leader have applied since they started."""
        if node_bytes == self._node_bytes:
            return
        has_lost_window = self._advance_window(node_bytes, leader_bytes, now)
        is_lost = 0 < node_bytes - self._node_bytes <= leader_bytes - self._leader_bytes
        is_lasting = self._losing_since is not None and now - self._losing_since > _BURST_MAX_S
        if not (is_lost and self._is_moving(now)):
            self._losing_since, is_lasting = None, False
        elif self._losing_since is None:
            self._losing_since = self._progressed_at
        self._node_bytes, self._leader_bytes, self._progressed_at = node_bytes, leader_bytes, now
        # The backlog grows during a detection, so a single lost interval prolongs the last one.
        if is_lasting or has_lost_window or (is_lost and self.is_overloaded(now)):
            self._overloaded_until = now + _OVERLOADED_S

    def _advance_window(self, node_bytes: int, leader_bytes: int, now: float) -> bool:
        """Return whether this report ends a window in which the backlog has not shrunk."""
        is_continuous = self._is_moving(now) and node_bytes > self._node_bytes  # no restart
        if is_continuous and now - self._window_started_at < _WINDOW_S:
            return False
        backlog_bytes = leader_bytes - node_bytes  # off by a constant, which cancels out
        is_lost = is_continuous and backlog_bytes >= self._window_backlog_bytes
        self._window_started_at, self._window_backlog_bytes = now, backlog_bytes
        return is_lost

    def is_overloaded(self, now: float) -> bool:
        """Return whether the node makes progress, but has recently fallen further behind."""
        return now < self._overloaded_until and self._is_moving(now)

    def _is_moving(self, now: float) -> bool:
        return now - self._progressed_at <= _INTERVAL_MAX_S
