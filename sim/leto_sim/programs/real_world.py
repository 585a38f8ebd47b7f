"""What a test of programs that are not simulated sees: a real server, behind the proxy."""

import asyncio
import time
from collections.abc import Callable, Sequence
from importlib import import_module
from threading import Event, Thread
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import urlsplit

from leto_sim.programs.calls import CallFault, CallTracker
from leto_sim.programs.proxy import DOWN_S, Proxy, real_now_us

if TYPE_CHECKING:
    import redis

ResultT = TypeVar("ResultT")
_RESTART_TIMEOUT_S: Final = 60.0


class NotEmpty(Exception):
    """The database holds keys already, which a test would delete."""


class RealWorld:
    """A Redis or Leto at `server`, whose database is emptied before and after the test.

    Raises:
        NotEmpty: it has keys already.
    """

    def __init__(self, server: str, faults: Sequence[CallFault] = ()) -> None:
        parts = urlsplit(server)
        began_us = real_now_us()
        self.calls = CallTracker(
            lambda: real_now_us() - began_us, lambda _who, _what: None, [*faults]
        )
        self._client: redis.Redis = import_module("redis").Redis.from_url(server)
        if count := self._client.dbsize():
            raise NotEmpty(
                f"{server} holds {count} keys: a test needs a database of its own, which it empties"
            )
        to = parts.hostname or "localhost", parts.port or 6379
        self._proxy = Proxy(("127.0.0.1", 0), to, self.calls)
        self._stop: Callable[[], object] = lambda: None  # set in the thread
        listens = Event()
        self._thread = Thread(target=asyncio.run, args=[self._serve(listens)], daemon=True)
        self._thread.start()
        listens.wait()
        user = f"{parts.netloc.rpartition('@')[0]}@" if "@" in parts.netloc else ""
        self.url = f"redis://{user}127.0.0.1:{self._proxy.address[1]}{parts.path}"
        """Leads to the server through the proxy."""

    def redis(self) -> "redis.Redis":
        """The test's own client, which does not go through the proxy."""
        return self._client

    def supervise(self, main: Callable[..., ResultT], *arguments: object) -> ResultT:
        """Calls `main(*arguments)`, and again whenever it fails, as whatever starts programs does.

        An error that comes while nothing has struck, or for a minute, is raised.
        """
        give_up_at = time.monotonic() + _RESTART_TIMEOUT_S
        while True:
            try:
                return main(*arguments)
            except Exception:
                if not self.calls.injected_faults or time.monotonic() > give_up_at:
                    raise
                time.sleep(DOWN_S)

    def run(self, test: "Callable[[RealWorld], object]") -> object:
        """Runs `test(world)`, and ends the world."""
        try:
            return test(self)
        finally:
            self._stop()
            self._thread.join()
            self._client.flushdb()
            self._client.close()

    async def _serve(self, listens: Event) -> None:
        loop, over = asyncio.get_running_loop(), asyncio.Event()
        self._stop = lambda: loop.call_soon_threadsafe(over.set)
        await self._proxy.start()
        listens.set()
        await over.wait()
        self._proxy.stop()
