"""The async moving window admits more requests than its limit."""

import asyncio

import limits
from limits.aio.storage import MemoryStorage
from limits.aio.strategies import MovingWindowRateLimiter

from leto_sim import check_class

ALLOWED = 4
LIMIT = limits.parse(f"{ALLOWED}/day")


def new_limiter():
    return MovingWindowRateLimiter(MemoryStorage())


async def main():
    limiter, admitted = new_limiter(), []

    async def send_requests():
        for _ in range(ALLOWED):
            admitted.append(await limiter.hit(LIMIT, "user"))
            await asyncio.sleep(0.01)

    await asyncio.gather(*(send_requests() for _ in range(3)))
    assert sum(admitted) == ALLOWED


def check_the_class():
    async def remaining(limiter):
        return (await limiter.get_window_stats(LIMIT, "user")).remaining

    check_class(new_limiter, [("hit", LIMIT, "user")], remaining)
