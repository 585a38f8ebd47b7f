"""Nodes of a replicated SQLite in processes of their own, which run async functions on request."""

import asyncio
import logging
import multiprocessing
from collections.abc import Awaitable, Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from benchmarks.support.processes import Failure
from leto_adapters.replicated import replicate
from leto_adapters.replicated.sqlite import Sqlite


class CountingSqlite(Sqlite):
    """A database that counts the commands that its process has executed."""

    command_count = 0

    def comparable_part(self, response: bytes) -> bytes:
        """Count a command; the node calls this once for each."""
        CountingSqlite.command_count += 1
        return super().comparable_part(response)


class SqliteNode:
    """A process that runs one node. `options` are passed to `replicate`."""

    def __init__(self, root: Path, name: str, **options: object) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, their_end = context.Pipe()
        options = {"name": name, "directory": root / name, **options}
        self._process = context.Process(target=_main, args=(their_end, options), daemon=True)
        self._process.start()
        their_end.close()

    def start(self, function: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Start `function(db, *arguments)` in the node's process, once the node has joined."""
        self._pipe.send((function, arguments))

    def result(self) -> Any:
        """Wait for the result of the function that was started first."""
        try:
            return self._pipe.recv()
        except EOFError:
            raise Failure("a node has ended") from None

    def run(self, function: Callable[..., Awaitable[object]], *arguments: object) -> Any:
        """Run `function(db, *arguments)` in the node's process, and return its result."""
        self.start(function, *arguments)
        return self.result()

    def kill(self) -> None:
        """End the process at once."""
        self._process.kill()
        self._process.join()


def _main(pipe: Connection, options: dict[str, Any]) -> None:
    async def serve() -> None:
        async with replicate(CountingSqlite(), **options) as db:
            while True:
                function, arguments = await asyncio.to_thread(pipe.recv)
                pipe.send(await function(db, *arguments))

    logging.basicConfig(format=f"%(asctime)s {options['name']}: %(message)s", level=logging.INFO)
    asyncio.run(serve())
