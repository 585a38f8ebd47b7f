"""The base class of context managers that hold a lease: a lock, a leadership or a job.

The context waits for the lease, renews it in the background, and cancels its block if a renewal
does not succeed in time. The cluster records who holds each lease; subclasses in
`leto_adapters.replicated` and `leto_adapters.client` send it the requests.

A paused process does not notice that its lease has expired. So each lock comes with an increasing
fencing token, and the protected resource should reject a token lower than one that it has seen.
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
_RENEWALS_PER_TTL: Final = 3


class LeaseLost(Exception):
    """The error for a block that was cancelled because its lease was not renewed in time.

    Another process may now hold the lock, leadership or job.
    """


# Only one task per event loop competes for a lease at a time. This avoids a thundering herd of
# requests whenever the lease is released.
_local_locks: WeakValueDictionary[tuple[int, str, int], asyncio.Lock] = WeakValueDictionary()


class LeaseContext(AbstractAsyncContextManager[ResultT], ABC, Generic[ResultT]):
    """An async context manager that acquires a lease, renews it, and releases it on exit.

    Args:
        ttl_s: How long the lease lasts without a renewal.
        owner: With `name`, identifies the lease among the tasks of this process.
        name: The name of the lease.
        is_exclusive: True for a lock, which has one holder. False for a queue, whose jobs can be
            held concurrently.
    """

    def __init__(self, ttl_s: float, owner: object, name: str, *, is_exclusive: bool) -> None:
        """Prepare a lease that is not acquired yet, with a random id (`_holder_id`) for its holder.

        Args:
            ttl_s: How long the lease lasts without a renewal.
            owner: The session or state machine that stores the lease. Tasks of this process with
                the same `owner` and `name` take turns to request it.
            name: The name of the lease.
            is_exclusive: True for a lock, which has one holder. False for a queue, whose jobs can
                be held concurrently.
        """
        if ttl_s < TTL_MIN_S:
            raise ValueError(f"ttl_s={ttl_s}: a lease must last at least {TTL_MIN_S} s")
        self._ttl_s = ttl_s
        self._ttl_ms = round(ttl_s * 1000)
        self._holder_id = secrets.token_hex(8)
        self._owner = owner
        self._lease_name = name
        self._is_exclusive = is_exclusive

    @abstractmethod
    async def _try_acquire(self) -> ResultT | None:
        """Try once to acquire the lease; return the value for the block, or None if unavailable."""

    @abstractmethod
    async def _try_renew(self, held: ResultT) -> bool:
        """Renew the lease; return False if it may have had another holder in the meantime."""

    @abstractmethod
    async def _wait_until_free(self) -> None:
        """Wait until another attempt to acquire the lease may succeed."""

    @abstractmethod
    async def _release(self, *, has_failed: bool) -> None:
        """Release the lease. `has_failed` is true if the block raised or never started."""

    async def __aenter__(self) -> ResultT:
        """Acquire the lease, then start its renewal and a timeout that cancels the block.

        A local lock lets only one task of this event loop request the lease at a time. It stays
        locked during the block if the lease is exclusive. Return the value for the block: a fencing
        token or a job.
        """
        loop = asyncio.get_running_loop()
        self._local_lock = _local_locks.setdefault(
            (id(self._owner), self._lease_name, id(loop)), asyncio.Lock()
        )
        await self._local_lock.acquire()
        try:
            expires_at = loop.time() + self._ttl_s
            while (held := await self._try_acquire()) is None:
                await self._wait_until_free()
                expires_at = loop.time() + self._ttl_s
        except BaseException:  # the cluster may have granted the lease anyway
            try:
                await self._try_release(has_failed=True)
            finally:
                self._local_lock.release()
            raise
        if not self._is_exclusive:
            self._local_lock.release()
        self._lease_timeout = asyncio.timeout_at(expires_at)
        await self._lease_timeout.__aenter__()
        self._renewal_task = asyncio.create_task(self._renew_periodically(held))
        return held

    async def __aexit__(
        self,
        error_type: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Stop renewing and release the lease; raise `LeaseLost` if it expired during the block."""
        self._renewal_task.cancel()
        try:
            await self._lease_timeout.__aexit__(error_type, error, trace)
        except TimeoutError as timeout_error:
            raise LeaseLost(f"it was not renewed within {self._ttl_s:g} s") from timeout_error
        finally:
            try:
                await self._try_release(has_failed=error_type is not None)
            finally:
                if self._is_exclusive:
                    self._local_lock.release()

    async def _try_release(self, *, has_failed: bool) -> None:
        """Release the lease, ignoring errors: a lease that is not released expires by itself."""
        with contextlib.suppress(Exception):
            async with asyncio.timeout(self._ttl_s):
                await self._release(has_failed=has_failed)

    async def _renew_periodically(self, held: ResultT) -> None:
        """Keep renewing the lease and postponing the block's timeout; cancel the block on a loss.

        `held` is the value that acquiring the lease returned, such as a fencing token.
        """
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(self._ttl_s / _RENEWALS_PER_TTL)
            requested_at, is_renewed = loop.time(), None
            # After an error, `is_renewed` stays None, and the next round tries again.
            with contextlib.suppress(Exception):
                is_renewed = await self._try_renew(held)
            # Count the TTL from before the request, so that the lease expires here before it does
            # in the cluster. If the renewal was refused (False), move the timeout into the past,
            # which cancels the block at once.
            if is_renewed:
                self._lease_timeout.reschedule(requested_at + self._ttl_s)
            elif is_renewed is not None:
                self._lease_timeout.reschedule(requested_at)
                return
