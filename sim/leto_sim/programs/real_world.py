"""The test environment for programs that are not simulated: a real server behind the proxy."""

import asyncio
import time
from collections.abc import Callable, Sequence
from importlib import import_module
from threading import Event, Thread
from typing import Final
from urllib.parse import urlsplit

lazy import redis

from leto_sim.programs.calls import CallFault, CallTracker
from leto_sim.programs.proxy import DOWN_S, Proxy, real_now_us

_RESTART_TIMEOUT_S: Final = 60.0


class NotEmpty(Exception):
    """The database already has keys, which the test would delete."""


class RealWorld:
    """A real Redis or Leto server behind a fault-injecting proxy.

    The database must be empty before the test, and is flushed after it.

    Args:
        server: The URL of the server and its database.
        faults: The faults that the proxy injects.

    Raises:
        NotEmpty: The database already has keys.
    """

    def __init__(self, server: str, faults: Sequence[CallFault] = ()) -> None:
        """Check that the database is empty, and start the proxy in a background thread."""
        url_parts = urlsplit(server)
        began_us = real_now_us()
        self.calls = CallTracker(
            lambda: real_now_us() - began_us, lambda _source, _text: None, [*faults]
        )
        self._client: redis.Redis = import_module("redis").Redis.from_url(server)
        if count := self._client.dbsize():
            raise NotEmpty(
                f"{server} holds {count} keys: use an empty database, because the test deletes all keys"
            )
        server_address = url_parts.hostname or "localhost", url_parts.port or 6379
        self._proxy = Proxy(("127.0.0.1", 0), server_address, self.calls)
        self._stop: Callable[[], object] = lambda: None  # replaced by the proxy's thread
        is_listening = Event()
        self._thread = Thread(target=asyncio.run, args=[self._serve(is_listening)], daemon=True)
        self._thread.start()
        is_listening.wait()
        credentials = f"{url_parts.netloc.rpartition('@')[0]}@" if "@" in url_parts.netloc else ""
        self.url = f"redis://{credentials}127.0.0.1:{self._proxy.address[1]}{url_parts.path}"
        """The URL for the programs, which reaches the server through the proxy."""

    def redis(self) -> "redis.Redis":
        """Return the test's own client, which bypasses the proxy."""
        return self._client

    def supervise[ResultT](self, main: Callable[..., ResultT], *arguments: object) -> ResultT:
        """Call a program's main function, and restart it when it fails, like a process supervisor.

        Args:
            main: The program's main function.
            *arguments: The arguments for `main`.

        Returns:
            The result of the first call that succeeds.

        Raises:
            Exception: The error from `main`, if no fault has been injected yet or if it still fails
                after a minute.
        """
        give_up_at = time.monotonic() + _RESTART_TIMEOUT_S
        while True:
            try:
                return main(*arguments)
            except Exception:
                if not self.calls.injected_faults or time.monotonic() > give_up_at:
                    raise
                time.sleep(DOWN_S)

    def run(self, test: Callable[[RealWorld], object]) -> object:
        """Run `test(world)` and return its result; stop the proxy and flush the database."""
        try:
            return test(self)
        finally:
            self._stop()
            self._thread.join()
            self._client.flushdb()
            self._client.close()

    async def _serve(self, is_listening: Event) -> None:
        """Run the proxy until `_stop` is called; set `is_listening` once it accepts connections."""
        loop, stop_requested = asyncio.get_running_loop(), asyncio.Event()
        self._stop = lambda: loop.call_soon_threadsafe(stop_requested.set)
        await self._proxy.start()
        is_listening.set()
        await stop_requested.wait()
        self._proxy.stop()
