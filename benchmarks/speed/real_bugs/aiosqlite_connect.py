"""If `connect` is cancelled, the connection's thread stays alive, and the program never exits."""

import asyncio
import threading

import aiosqlite

from leto_sim import check_class


class Client:
    """A user of a database, which knows how many threads it has begun with."""

    def __init__(self):
        self.thread_count = threading.active_count()

    async def query(self):
        async with aiosqlite.connect("data.db") as connection:
            await connection.execute("select 1")

    async def check_threads(self):
        await asyncio.sleep(1)  # they take a moment to end
        assert threading.active_count() == self.thread_count


def check_the_class():
    check_class(Client, ["query"], Client.check_threads, against="cancel")
