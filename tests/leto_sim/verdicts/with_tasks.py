"""Classes that asyncio tasks share. Each sleep stands for a request to another service."""

import asyncio
from contextlib import nullcontext


def lock_if(is_repaired):
    return asyncio.Lock() if is_repaired else nullcontext()


class Wallet:
    """Two tasks pass the check of the balance."""

    calls = (("withdraw", 10),)

    def __init__(self, is_repaired):
        self.balance, self.lock = 10, lock_if(is_repaired)

    async def withdraw(self, amount):
        async with self.lock:
            if self.balance < amount:
                return False
            await asyncio.sleep(0.01)
            self.balance -= amount
            return True

    def state(self):
        return self.balance


class Score:
    """`+=` reads before the `await`. The ordinary method is safe, because it has no threads."""

    calls = ("add_one", "add_bonus")

    def __init__(self, is_repaired):
        self.points, self.is_repaired = 0, is_repaired

    def add_one(self):
        self.points += 1

    async def add_bonus(self):
        if self.is_repaired:
            bonus = await asyncio.sleep(0.1, 5)
            self.points += bonus
        else:
            self.points += await asyncio.sleep(0.1, 5)

    def state(self):
        return self.points


class Cache:
    """A slow read fills the cache with a value that has been replaced meanwhile."""

    calls = ("state", ("write", "new"))

    def __init__(self, is_repaired):
        self.stored, self.cached, self.lock = "old", None, lock_if(is_repaired)

    async def write(self, value):
        async with self.lock:
            await asyncio.sleep(0.5)
            self.stored, self.cached = value, None

    async def state(self):
        async with self.lock:
            self.cached = self.cached or await asyncio.sleep(0.01, self.stored)
            return self.cached


class Room:
    """A member joins during a broadcast."""

    calls = ("broadcast", ("join", "c"))

    def __init__(self, is_repaired):
        self.inboxes, self.view = {"a": [], "b": []}, list if is_repaired else iter

    def join(self, name):
        self.inboxes[name] = []

    async def broadcast(self):
        for inbox in self.view(self.inboxes.values()):
            inbox.append(await asyncio.sleep(0.01, "hello"))

    def state(self):
        return self.inboxes


class Token:
    """Each task refreshes the token, in a task of its own."""

    calls = ("get",)

    def __init__(self, is_repaired):
        self.shares_refresh, self.refreshing, self.version = is_repaired, None, 0

    async def get(self):
        if not self.version:
            if not (self.shares_refresh and self.refreshing):
                self.refreshing = asyncio.create_task(self.refresh())
            await asyncio.wait_for(asyncio.shield(self.refreshing), 5)
        return self.version

    async def refresh(self):
        await asyncio.sleep(0.1)
        self.version += 1

    def state(self):
        return self.version


class Shipper:
    """The background task drops the lines that arrive during an upload."""

    calls = (("log", "line"),)

    def __init__(self, is_repaired):
        self.lines, self.uploaded = [], []
        self.task = asyncio.create_task(self.run(is_repaired))

    def log(self, line):
        self.lines.append(line)

    async def run(self, is_repaired):
        while True:
            await asyncio.sleep(1)
            if batch := self.lines[:]:
                self.uploaded += await asyncio.sleep(0.1, batch)
                del self.lines[: len(batch) if is_repaired else None]

    def state(self):
        return self.uploaded


class Usernames:
    """Code that was safe in the event loop has moved to a thread."""

    calls = (("register", "ada"),)

    def __init__(self, is_repaired):
        self.names, self.lock = [], lock_if(is_repaired)

    async def register(self, name):
        async with self.lock:
            await asyncio.to_thread(self.insert, name)

    def insert(self, name):
        if not self.names.count(name):
            self.names.append(name)

    def state(self):
        return self.names


class Pool:
    """A cancelled query keeps its connection."""

    calls, state = ("query",), None

    def __init__(self, is_repaired):
        self.slots = asyncio.Semaphore(2)
        self.errors = BaseException if is_repaired else Exception

    async def query(self):
        await self.slots.acquire()
        try:
            await asyncio.sleep(5)
        except self.errors:
            self.slots.release()
            raise
        self.slots.release()


class SharedDownload:
    """A cancelled caller cancels the download for all others."""

    calls, state = ("get",), None

    def __init__(self, is_repaired):
        self.is_shielded, self.download = is_repaired, asyncio.create_task(asyncio.sleep(1))

    async def get(self):
        await (asyncio.shield(self.download) if self.is_shielded else self.download)
