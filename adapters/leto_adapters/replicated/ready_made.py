"""Machines that are ready to use: a dict, a counter, a queue.

Responsible for three that most programs need. Each can be replicated by itself, or stand in a field of a
program's own machine; commands of that one change it by its plain methods.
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
    """Counts; `value` is what this node knows."""

    value: int = 0

    @command
    def add(self, number: int = 1) -> int:
        """Count; return the new value."""
        self.value += number
        return self.value


class ReplicatedDict(Machine, Generic[K, V]):
    """A dict: read as this node knows it, changed by commands."""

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
        """The value of a key."""
        return self.entries.get(key, default)

    def keys(self) -> KeysView[K]:
        """All keys."""
        return self.entries.keys()

    def values(self) -> ValuesView[V]:
        """All values."""
        return self.entries.values()

    def items(self) -> ItemsView[K, V]:
        """All keys with their values."""
        return self.entries.items()

    @command
    def set(self, key: K, value: V) -> None:
        """Give a key a value."""
        self.entries[key] = value

    @command
    def update(self, entries: dict[K, V]) -> None:
        """Give several keys their values, all at once."""
        self.entries.update(entries)

    @command
    def setdefault(self, key: K, value: V) -> V:
        """Give a key a value unless it has one; return what it has."""
        return self.entries.setdefault(key, value)

    @command
    def replace(self, key: K, expected: V | None, value: V) -> bool:
        """Give a key a value if it has the expected one, or None and it has none; tell if that was so."""
        if self.entries.get(key) != expected:
            return False
        self.entries[key] = value
        return True

    @command
    def pop(self, key: K) -> V | None:
        """Delete a key; return its value."""
        return self.entries.pop(key, None)

    @command
    def clear(self) -> None:
        """Delete all keys."""
        self.entries.clear()


@attrs.frozen
class Job(Generic[T]):
    """An element of a queue that a worker has."""

    number: int
    item: T
    until_ms: int  # by the log's time


class Queue(Machine, Generic[T]):
    """A queue whose elements are not lost with the worker that has one."""

    waiting: dict[int, T]  # by number
    taken: dict[str, Job[T]]  # by the worker's key
    last: int = 0  # that was given
    lowest: int = 1  # none below it waits

    def append(self, item: T) -> int:
        """Put an element at the end; for commands of a machine that has a queue. `put` is for others."""
        self.last += 1
        self.waiting[self.last] = item
        return self.last

    def __len__(self) -> int:
        """How many elements wait."""
        return len(self.waiting)

    @command
    def put(self, item: T) -> int:
        """Put an element at the end; return its number."""
        return self.append(item)

    def job(self, *, ttl_s: float = 30) -> AbstractAsyncContextManager[Job[T]]:
        """Wait for an element, and have it while a block runs.

        It is done when the block ends, and waits again if that raises. If the worker dies it waits
        again after `ttl_s`: what there was to do may then have been done.
        """
        return JobContext(self, ttl_s)

    @command
    def _take_job(self, key: str, ttl_ms: int) -> Job[T] | None:
        """Have the first element."""
        for other, job in list(self.taken.items()):
            if job.until_ms <= self.now_ms:
                self._put_back(other)
        if not self.waiting:
            return None
        while self.lowest not in self.waiting:
            self.lowest += 1
        job = Job(self.lowest, self.waiting.pop(self.lowest), self.now_ms + ttl_ms)
        self.taken[key] = job
        return job

    @command
    def _keep_job(self, key: str, ttl_ms: int) -> bool:
        """Have it for longer, unless another worker may have it."""
        if key not in self.taken:
            return False
        self.taken[key] = attrs.evolve(self.taken[key], until_ms=self.now_ms + ttl_ms)
        return True

    @command
    def _end_job(self, key: str, is_done: bool) -> None:  # noqa: FBT001 - a command's argument
        if is_done:
            self.taken.pop(key, None)
        elif key in self.taken:
            self._put_back(key)

    def _put_back(self, key: str) -> None:
        job = self.taken.pop(key)
        self.waiting[job.number] = job.item
        self.lowest = min(self.lowest, job.number)


class JobContext(LeaseContext[Job[T]]):
    """The block that has an element."""

    def __init__(self, queue: Queue[T], ttl_s: float) -> None:
        super().__init__(ttl_s, queue, "", is_exclusive=False)
        self._queue = queue

    async def _try_acquire(self) -> Job[T] | None:
        return await self._queue._take_job(self._key, self._ttl_ms)  # noqa: SLF001

    async def _try_renew(self, held: Job[T]) -> bool:  # noqa: ARG002 - a key has one
        return await self._queue._keep_job(self._key, self._ttl_ms)  # noqa: SLF001

    async def _wait_until_free(self) -> None:
        queue = self._queue
        ends = [job.until_ms - queue.now_ms for job in queue.taken.values()]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(min(ends), 0) / 1000 if ends else None):
                await queue.until(len)

    async def _release(self, *, has_failed: bool) -> None:
        await self._queue._end_job(self._key, not has_failed)  # noqa: SLF001
