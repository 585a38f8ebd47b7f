"""A thread iterates over a dict that a task of the event loop changes 2 ms later."""

import asyncio


class Faulty:
    workers = ("snapshot", "join")

    def __init__(self):
        self.users = {"a": 1, "b": 2}

    def render(self, users):
        return [name.upper() for name in users]

    async def snapshot(self):
        await asyncio.to_thread(self.render, self.users)

    async def join(self):
        await asyncio.sleep(0.002)
        self.users["c"] = 3

    def check(self):
        pass


class Repaired(Faulty):
    async def snapshot(self):
        await asyncio.to_thread(self.render, dict(self.users))
