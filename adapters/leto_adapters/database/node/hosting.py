"""The thread that runs a host's node, or waits to take it over from another process.

Each process that uses a directory has one such thread. The one that gets the directory's lock runs
the node. The others stay connected to its socket, and try for the lock when that closes.
"""

import asyncio
import atexit
import os
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from leto.server.settings import InvalidSettings
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.database.node.protocol import SOCKET_NAME
from leto_adapters.database.node.service import Service
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.replicated.socket_paths import socket_path
from leto_adapters.runtime.directory import DirectoryInUse

_POLL_INTERVAL_S: Final = 0.05
_RESTART_DELAY_S: Final = 1.0
_RESTART_DELAY_MAX_S: Final = 30.0


class Host:
    """This process's part in running the node of one directory.

    Attributes:
        failure: Why the node has stopped or could not start, until the next attempt to run it.
    """

    def __init__(self, settings: NodeSettings, lock: "threading.RLock") -> None:
        self.settings = settings
        self.directory = settings.directory
        self.failure: str | None = None
        self._lock = lock
        self._thread: threading.Thread | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_wanted = False  # true once a connection waits for the node

    @property
    def is_started(self) -> bool:
        """True if the thread runs."""
        return self._thread is not None and self._thread.is_alive()

    def start(self, *, delay_s: float = 0) -> None:
        """Start the thread unless it runs. It waits `delay_s`, or until the next such call."""
        self._is_wanted = not delay_s
        with self._lock:
            if not self.is_started:
                loop = asyncio.new_event_loop()
                self._task = loop.create_task(self._follow_or_host(delay_s))
                self._thread = threading.Thread(
                    target=_run_task, args=[self._task], name="leto", daemon=True
                )
                self._thread.start()

    def stop(self) -> None:
        """Stop the thread, and the node if it runs here."""
        with self._lock:
            if self._thread is not None and self._task is not None and self.is_started:
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)
                self._thread.join()
            self._thread = self._task = None

    def describe_wait(self) -> str:
        """Return why no node may be serving the directory."""
        if not self.settings.can_host:
            return f"no process runs the node in {self.directory}, and this one has no address="
        hint = "; a new cluster waits for all of its peers" if self.settings.peers else ""
        return f"the node in {self.directory} is still starting{hint}"

    async def _follow_or_host(self, delay_s: float) -> None:
        loop = asyncio.get_running_loop()
        start_at, restart_delay_s = loop.time() + delay_s, _RESTART_DELAY_S
        while not self._is_wanted and loop.time() < start_at:  # noqa: ASYNC110 - set by a thread
            await asyncio.sleep(_POLL_INTERVAL_S)
        while True:
            await self._follow()
            started_at, self.failure = loop.time(), None
            try:
                if self.settings.can_host:
                    await self._host()
            except DirectoryInUse:
                pass  # the node is starting in another process
            except Exception as error:  # noqa: BLE001 - connections report it
                self.failure = str(error).replace("join=", "peers=") or repr(error)
                logs.log(LogLevel.ERROR, "the database's node has stopped", reason=self.failure)
                if loop.time() - started_at > _RESTART_DELAY_MAX_S:
                    restart_delay_s = _RESTART_DELAY_S
                await asyncio.sleep(restart_delay_s)
                restart_delay_s = min(2 * restart_delay_s, _RESTART_DELAY_MAX_S)
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _follow(self) -> None:
        """Return when no other process serves the directory's socket."""
        with suppress(OSError):
            with socket_path(self.directory, SOCKET_NAME) as path:
                reader, writer = await asyncio.open_unix_connection(path)
            self.failure = None
            with closing(writer):
                await reader.read()

    async def _host(self) -> None:
        machine = PageMachine()
        self.settings.record()
        async with self.settings.replicate(machine) as node:
            await Service(node, machine, self.directory).run()


def _run_task(task: asyncio.Task[None]) -> None:
    """Run a task's event loop until the task is cancelled, and then close the loop."""
    with closing(task.get_loop()) as loop:
        with suppress(asyncio.CancelledError):
            loop.run_until_complete(task)
        loop.run_until_complete(loop.shutdown_asyncgens())


class Hosts:
    """The hosts of one process, by directory.

    Attributes:
        lock: Protects the set of hosts, and the start of their threads. A fork holds it.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._hosts = WeakValueDictionary[Path, Host]()  # its thread and its connections keep one

    def start(self, settings: NodeSettings) -> Host:
        """Return the host for a directory, and start it unless it runs.

        Raises:
            InvalidSettings: The settings are invalid, or differ from those of the running host.
        """
        with self.lock:
            host = self._hosts.get(settings.directory)
            if host is None or not host.is_started:
                settings.validate()
                host = self._hosts.setdefault(settings.directory, Host(settings, self.lock))
                host.settings, host.failure = settings, None
                host.start()
                atexit.unregister(stop_hosts)  # so that it runs only once
                atexit.register(stop_hosts)
            elif settings not in (host.settings, NodeSettings(directory=settings.directory)):
                raise InvalidSettings(
                    f"this process already uses {settings.directory} with other settings"
                )
            return host

    def started(self) -> list[Host]:
        """Return the hosts whose threads run."""
        return [host for host in self._hosts.values() if host.is_started]

    def adopt(self) -> None:
        """Make these the hosts of the calling process, which is the child of a fork."""
        _hosts_by_pid.clear()
        _hosts_by_pid[os.getpid()] = self


_hosts_by_pid: Final[dict[int, Hosts]] = {}  # the processes of a simulation share this module


def current_hosts() -> Hosts:
    """Return the hosts of the calling process."""
    return _hosts_by_pid.setdefault(os.getpid(), Hosts())


def stop_hosts(directory: Path | None = None) -> None:
    """Stop this process's host for a directory, or all of its hosts."""
    hosts = current_hosts()
    with hosts.lock:
        for host in hosts.started():
            if directory in (None, host.directory):
                host.stop()
