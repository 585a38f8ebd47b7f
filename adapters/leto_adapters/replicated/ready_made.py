"""Ready-made replicated machines: a counter, a dict and a job queue.

Each can be passed to `replicate` directly, or be a field of another machine. The outer machine's
commands change it through its fields and ordinary methods, because commands cannot be nested.
"""

import asyncio
import contextlib
from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from contextlib import AbstractAsyncContextManager
from typing import Generic, TypeVar, overload

import attrs

from leto.replicated import command
from leto_adapters.leases import LeaseContext
from leto_adapters.replicated.machine import Machine

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


class Counter(Machine):
    """A replicated integer counter.

    Attributes:
        value: The current value in this node's copy.
    """

    value: int = 0

    @command
    def add(self, number: int = 1) -> int:
        """Add `number` to the counter and return the new value."""
        self.value += number
        return self.value


class ReplicatedDict(Machine, Generic[K, V]):
    """A replicated dict.

    Reads are local and may be stale. The methods that change the dict are commands: await them.

    Attributes:
        entries: This node's copy of the dict.
    """

    entries: dict[K, V]

    def __getitem__(self, key: K) -> V:
        return self.entries[key]

    def __contains__(self, key: object) -> bool:
        return key in self.entries

    def __iter__(self) -> Iterator[K]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: T) -> V | T: ...
    def get(self, key: K, default: T | None = None) -> V | T | None:
        """Return the value of `key`, or `default` if the key is missing."""
        return self.entries.get(key, default)

    def keys(self) -> KeysView[K]:
        """Return a view of the keys."""
        return self.entries.keys()

    def values(self) -> ValuesView[V]:
        """Return a view of the values."""
        return self.entries.values()

    def items(self) -> ItemsView[K, V]:
        """Return a view of the key-value pairs."""
        return self.entries.items()

    @command
    def set(self, key: K, value: V) -> None:
        """Set the value of `key`."""
        self.entries[key] = value

    @command
    def update(self, entries: dict[K, V]) -> None:
        """Set several keys atomically."""
        self.entries.update(entries)

    @command
    def setdefault(self, key: K, value: V) -> V:
        """Set `key` to `value` if the key is missing, and return the key's current value."""
        return self.entries.setdefault(key, value)

    @command
    def replace(self, key: K, expected: V | None, value: V) -> bool:
        """Compare and set: change the value of `key` only if it equals `expected`.

        Args:
            key: The key to set.
            expected: The value that the key must have. None also matches a missing key.
            value: The new value.

        Returns:
            Whether the value was set.
        """
        if self.entries.get(key) != expected:
            return False
        self.entries[key] = value
        return True

    @command
    def pop(self, key: K) -> V | None:
        """Delete `key` and return its value, or None if the key is missing."""
        return self.entries.pop(key, None)

    @command
    def clear(self) -> None:
        """Delete all keys."""
        self.entries.clear()


@attrs.frozen
class Job(Generic[T]):
    """A queue item that a worker has claimed.

    Attributes:
        number: The sequence number that `Queue.put` returned.
        item: The value that was put into the queue.
        until_ms: When the claim expires unless it is renewed, on the log's clock.
    """

    number: int
    item: T
    until_ms: int


class Queue(Machine, Generic[T]):
    """A replicated job queue with at-least-once delivery.

    If a worker dies, its job returns to the queue.

    Attributes:
        waiting: The unclaimed items, by sequence number.
        taken: The claimed jobs, by the worker's lease key.
        last: The last sequence number that was assigned.
        lowest: A lower bound for the sequence numbers in `waiting`.
    """

    waiting: dict[int, T]
    taken: dict[str, Job[T]]
    last: int = 0
    lowest: int = 1

    def append(self, item: T) -> int:
        """Append `item` from within another machine's command, and return its sequence number.

        Outside a command, use `put`. `last` is the last sequence number that was assigned.
        """
        self.last += 1
        self.waiting[self.last] = item
        return self.last

    def __len__(self) -> int:
        """Return the number of waiting items, not counting those that workers have claimed."""
        return len(self.waiting)

    @command
    def put(self, item: T) -> int:
        """Append `item` to the queue and return its sequence number."""
        return self.append(item)

    def job(self, *, ttl_s: float = 30) -> AbstractAsyncContextManager[Job[T]]:
        """Return a context manager that waits for the next job and claims it during its block.

        The job is removed when the block ends normally, and returns to the queue if the block
        raises. If the claim cannot be renewed in time, the block is cancelled and raises
        `LeaseLost`.

        Args:
            ttl_s: How long after a worker's death its job returns to the queue. The job may
                therefore be processed more than once.

        Returns:
            An async context manager that yields the `Job`.
        """
        return JobContext(self, ttl_s)

    @command
    def _take_job(self, key: str, ttl_ms: int) -> Job[T] | None:
        """Requeue expired jobs, then claim the oldest waiting job for the worker `key`, if any.

        `waiting` maps sequence numbers to unclaimed items, and `lowest` is a lower bound for those
        numbers. `taken` maps each worker's id to its job, whose claim expires at `until_ms`.
        """
        for other_key, job in list(self.taken.items()):
            if job.until_ms <= self.now_ms:
                self._requeue_job(other_key)
        if not self.waiting:
            return None
        while self.lowest not in self.waiting:
            self.lowest += 1
        job = Job(self.lowest, self.waiting.pop(self.lowest), self.now_ms + ttl_ms)
        self.taken[key] = job
        return job

    @command
    def _keep_job(self, key: str, ttl_ms: int) -> bool:
        """Renew the claim of the worker `key`; return False if its job was already requeued."""
        if key not in self.taken:
            return False
        self.taken[key] = attrs.evolve(self.taken[key], until_ms=self.now_ms + ttl_ms)
        return True

    @command
    def _end_job(self, key: str, is_done: bool) -> None:  # noqa: FBT001 - a command's argument
        """Release the claim of the worker `key`: remove its job if done, otherwise requeue it."""
        if is_done:
            self.taken.pop(key, None)
        elif key in self.taken:
            self._requeue_job(key)

    def _requeue_job(self, key: str) -> None:
        """Return the job of the worker `key` to its original position in the queue.

        `taken` holds the claimed jobs and `waiting` the unclaimed items. `lowest` must remain a
        lower bound for the sequence numbers in `waiting`.
        """
        job = self.taken.pop(key)
        self.waiting[job.number] = job.item
        self.lowest = min(self.lowest, job.number)


class JobContext(LeaseContext[Job[T]]):
    """A context manager that claims the next job of a replicated `Queue`."""

    def __init__(self, queue: Queue[T], ttl_s: float) -> None:
        """Prepare to claim a job of `queue` for `ttl_s` at a time.

        The lease needs no name, because the queue identifies it. It is not exclusive, because
        several workers can each hold a job at once.
        """
        super().__init__(ttl_s, queue, "", is_exclusive=False)
        self._queue = queue

    async def _try_acquire(self) -> Job[T] | None:
        """Claim the oldest waiting job; return None if the queue is empty."""
        return await self._queue._take_job(self._holder_id, self._ttl_ms)  # noqa: SLF001

    async def _try_renew(self, held: Job[T]) -> bool:  # noqa: ARG002 - `_holder_id` identifies it
        """Extend this worker's claim; return False if the job has returned to the queue."""
        return await self._queue._keep_job(self._holder_id, self._ttl_ms)  # noqa: SLF001

    async def _wait_until_free(self) -> None:
        """Wait until the queue has a waiting item, or the earliest claim expires.

        `queue.taken` holds the claimed jobs, and `until(len)` waits until `len(queue)` is not 0.
        """
        queue = self._queue
        remaining_ms = [job.until_ms - queue.now_ms for job in queue.taken.values()]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(min(remaining_ms), 0) / 1000 if remaining_ms else None):
                await queue.until(len)

    async def _release(self, *, has_failed: bool) -> None:
        """End the claim: return the job to the queue if it has failed, else delete it."""
        await self._queue._end_job(self._holder_id, not has_failed)  # noqa: SLF001
