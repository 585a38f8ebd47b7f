"""Two tasks ask for the same missing entry of a cache with a time to live."""

import asyncio

from async_lru import alru_cache

from leto_sim import check_class

TTL_S = 5


class Cache:
    def __init__(self):
        self.computed = []
        self._double = alru_cache(ttl=TTL_S)(self._compute)

    async def _compute(self, number):
        self.computed.append(number)
        await asyncio.sleep(0.1)
        return 2 * number

    async def get(self):
        return await self._double(1)

    async def get_after_expiry(self):
        await asyncio.sleep(TTL_S + 1)
        return await self.get(), len(self.computed)


async def main():
    cache = Cache()
    assert await asyncio.gather(cache.get(), cache.get()) == [2, 2]
    assert await cache.get_after_expiry() == (2, 2)


def check_the_class():
    check_class(Cache, ["get"], Cache.get_after_expiry)
