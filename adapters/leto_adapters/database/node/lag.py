"""The measure of how far a node is behind: the age of the oldest version that it lacks.

Only the leader's clock is used. The measure is the same for every cause, whether that is a full or
slow disk, a slow link, or a copy of the database that is still arriving.
"""

import math
from collections import OrderedDict
from collections.abc import Callable

import attrs


@attrs.define
class Progress:
    """A node's own view of its lag.

    Attributes:
        version_number: Returns its last visible version.
        has_lagged: Whether it has missed a turn with the write lock, and has had none since.
        missed_turns: How often it has missed one.
        missing_versions: How many versions it lacked the last time.
    """

    version_number: Callable[[], int]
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
