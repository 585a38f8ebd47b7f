"""What one block has at a time, for as long as it shows that it lives: a lock, leadership, a job.

Responsible for the block: it waits for its turn, renews what it has, and is cancelled when it could not do
so in time. Who has what is known to the cluster: `leto_adapters.replicated` and `leto_adapters.client` ask it.

A process that is asleep does not know that its time is up. So each lock has a token, greater than every one
before: what it guards should refuse a smaller one than it has seen.
"""

import asyncio
import contextlib
import secrets
from abc import ABC, abstractmethod
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Final, Generic, TypeVar
from weakref import WeakValueDictionary

ResultT = TypeVar("ResultT")

TTL_MIN_S: Final = 0.5
_RENEWALS_PER_TTL: Final = 3  # in the time of a lease


class LeaseLost(Exception):
    """What the block had was not renewed in time, and others may have it. The block was cancelled."""


# One block of this process at a time asks for a lease: else all would ask whenever one block ends.
_local_locks: WeakValueDictionary[tuple[int, str, int], asyncio.Lock] = WeakValueDictionary()


class LeaseContext(AbstractAsyncContextManager[ResultT], ABC, Generic[ResultT]):
    """The block, which is given what it has.

    Args:
        owner: what blocks of this process share when they ask for the same `name`.
        is_one: there is one to be had, and not one after the other.
    """

    def __init__(self, ttl_s: float, owner: object, name: str, *, is_exclusive: bool) -> None:
        if ttl_s < TTL_MIN_S:
            raise ValueError(
                f"ttl_s={ttl_s}: what is held for less than {TTL_MIN_S} s is soon lost"
            )
        self._ttl_s = ttl_s
        self._ttl_ms = round(ttl_s * 1000)
        self._key = secrets.token_hex(8)
        self._owner = owner
        self._lease_name = name
        self._is_exclusive = is_exclusive

    @abstractmethod
    async def _try_acquire(self) -> ResultT | None:
        """Take the lease; None if another block holds it."""

    @abstractmethod
    async def _try_renew(self, held: ResultT) -> bool:
        """Renew the lease; False if another block may have held it meanwhile."""

    @abstractmethod
    async def _wait_until_free(self) -> None:
        """Wait until the lease may be free."""

    @abstractmethod
    async def _release(self, *, has_failed: bool) -> None:
        """Release the lease."""

    async def __aenter__(self) -> ResultT:
        loop = asyncio.get_running_loop()
        self._local_lock = _local_locks.setdefault(
            (id(self._owner), self._lease_name, id(loop)), asyncio.Lock()
        )
        await self._local_lock.acquire()
        try:
            until = loop.time() + self._ttl_s
            while (held := await self._try_acquire()) is None:
                await self._wait_until_free()
                until = loop.time() + self._ttl_s
        except BaseException:  # it may have been given to this one all the same
            try:
                await self._try_release(has_failed=True)
            finally:
                self._local_lock.release()
            raise
        if not self._is_exclusive:
            self._local_lock.release()
        self._lease_timeout = asyncio.timeout_at(until)
        await self._lease_timeout.__aenter__()
        self._renewal_task = asyncio.create_task(self._renew_periodically(held))
        return held

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._renewal_task.cancel()
        try:
            await self._lease_timeout.__aexit__(kind, error, trace)
        except TimeoutError as late:
            raise LeaseLost(f"it was not renewed within {self._ttl_s:g} s") from late
        finally:
            try:
                await self._try_release(has_failed=kind is not None)
            finally:
                if self._is_exclusive:
                    self._local_lock.release()

    async def _try_release(self, *, has_failed: bool) -> None:
        """Release the lease; if that fails, the lease ends when its time is up."""
        with contextlib.suppress(Exception):  # whatever keeps it from being said
            async with asyncio.timeout(self._ttl_s):
                await self._release(has_failed=has_failed)

    async def _renew_periodically(self, held: ResultT) -> None:
        """Move the end of the block away, again and again."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(self._ttl_s / _RENEWALS_PER_TTL)
            began, has_it = loop.time(), None
            with contextlib.suppress(Exception):  # it is tried again until the time is up
                has_it = await self._try_renew(held)
            if has_it:  # counted from before it was asked for: so it ends here first
                self._lease_timeout.reschedule(began + self._ttl_s)
            elif has_it is not None:
                self._lease_timeout.reschedule(began)
                return
