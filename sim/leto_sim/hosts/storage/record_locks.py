"""POSIX record locks, which processes hold on ranges of a file's bytes.

The real kernel cannot keep them, because it sees all simulated processes as one.
"""

from collections.abc import Iterator

import attrs

from leto_sim.hosts.threads import BaseProcess


@attrs.frozen
class RecordLock:
    """A lock, or the request for one, on the bytes from `start` to just before `end`."""

    owner: BaseProcess
    inode: int
    start: int
    end: int
    is_exclusive: bool = False

    def overlaps(self, other: RecordLock) -> bool:
        return self.inode == other.inode and self.start < other.end and other.start < self.end


class RecordLocks:
    """The record locks of one host. Those of a process that has ended do not count."""

    def __init__(self) -> None:
        self.held: list[RecordLock] = []
        self.waiting: list[RecordLock] = []

    def find_conflicts(self, wanted: RecordLock) -> Iterator[RecordLock]:
        """Yield the locks of other processes that keep a request from being granted."""
        for lock in self.held:
            is_foreign = lock.owner is not wanted.owner and not lock.owner.has_ended
            if is_foreign and lock.overlaps(wanted) and (lock.is_exclusive or wanted.is_exclusive):
                yield lock

    def would_deadlock(self, wanted: RecordLock) -> bool:
        """Return whether a request would wait for a process that waits for the request's owner."""
        requests = [wanted]
        for request in requests:
            owners = [lock.owner for lock in self.find_conflicts(request)]
            if wanted.owner in owners:
                return True
            requests += [one for one in self.waiting if one.owner in owners and one not in requests]
        return False

    def grant(self, lock: RecordLock) -> None:
        """Add a lock, which replaces its owner's earlier locks on these bytes."""
        self.release(lock)
        self.held.append(lock)

    def release(self, extent: RecordLock) -> None:
        """Unlock a range for its owner. This may split a larger lock in two."""
        kept: list[RecordLock] = []
        for lock in self.held:
            if lock.owner is extent.owner and lock.overlaps(extent):
                parts = attrs.evolve(lock, end=extent.start), attrs.evolve(lock, start=extent.end)
                kept += [part for part in parts if part.start < part.end]
            elif not lock.owner.has_ended:
                kept.append(lock)
        self.held = kept
