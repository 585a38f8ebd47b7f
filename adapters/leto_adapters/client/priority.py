"""A semaphore at which urgent commands overtake the others."""

import asyncio
from contextlib import nullcontext


class PrioritySemaphore:
    """A semaphore whose urgent waiters have at most `ahead_max` ordinary ones before them.

    The other ordinary waiters wait at a second semaphore, in the order of their arrival.
    """

    def __init__(self, permits: int, *, ahead_max: int) -> None:
        self._permits = asyncio.Semaphore(permits)
        self._places = asyncio.Semaphore(ahead_max)

    async def acquire(self, *, is_urgent: bool) -> None:
        """Wait for a permit, and take it."""
        async with nullcontext() if is_urgent else self._places:
            await self._permits.acquire()

    def release(self) -> None:
        """Return a permit."""
        self._permits.release()
