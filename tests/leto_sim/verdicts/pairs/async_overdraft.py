"""Two requests arrive 5 ms apart, and each awaits 2 ms between its test and its update."""

import asyncio


class Faulty:
    workers = ("early", "late")

    def __init__(self):
        self.balance, self.lock = 10, asyncio.Lock()

    async def withdraw(self):
        if self.balance >= 10:
            await asyncio.sleep(0.002)
            self.balance -= 10

    async def early(self):
        await self.withdraw()

    async def late(self):
        await asyncio.sleep(0.005)
        await self.withdraw()

    def check(self):
        assert self.balance == 0


class Repaired(Faulty):
    async def withdraw(self):
        async with self.lock:
            await super().withdraw()
