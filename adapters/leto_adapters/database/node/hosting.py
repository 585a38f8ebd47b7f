"""The nodes that this process uses, and the choice between a process and a thread for each."""

import atexit
import itertools
import os
import sys
import threading
from functools import partial
from pathlib import Path
from typing import Final, Protocol
from weakref import WeakValueDictionary

from leto.server.settings import InvalidSettings
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.database.node.client import ProcessClient
from leto_adapters.database.node.launcher import CannotLaunch
from leto_adapters.database.node.protocol import ReplyType
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.database.node.thread import NodeThread


class StoreReader(Protocol):
    """A connection, which keeps a store open even while it is idle."""

    def close_other_store(self, current_name: str) -> None:
        """Close the store as soon as possible, unless it has this name."""


class Host:
    """This process's part in running the node of one directory."""

    settings: NodeSettings
    node: ProcessClient | NodeThread

    def __init__(self, settings: NodeSettings, hosts: Hosts) -> None:
        self.directory = settings.directory
        self._hosts = hosts
        self._store_name = ""
        self._store_readers = WeakValueDictionary[int, StoreReader]()
        self._reader_numbers = itertools.count()
        self.configure(settings)

    def configure(self, settings: NodeSettings) -> None:
        """Use these settings from the next start on. The host must not be started."""
        self.settings = settings
        if needs_thread():
            self.node = NodeThread(settings, self.on_store_seen)
        else:
            self.node = ProcessClient(settings, self._restart, self.on_store_seen)

    def start(self) -> None:
        """Use the node, and start it unless it runs."""
        with self._hosts.lock:
            if isinstance(self.node, ProcessClient):
                self._hosts.in_use[self.directory] = self
            try:
                self.node.start()
            except CannotLaunch as error:
                self.node.stop()
                self.node = NodeThread(self.settings, self.on_store_seen)
                self.node.start()
                logs.log(
                    LogLevel.WARNING,
                    "the database's node runs in a thread, because it cannot get a process: if this"
                    " program pauses, computes or forks, so does the node",
                    reason=str(error),
                )

    def _restart(self) -> None:
        # The lock's holder may be waiting for the calling thread to end.
        if self._hosts.lock.acquire(blocking=False):
            try:
                if self.node.is_started and self.directory.is_dir():
                    self.start()
            finally:
                self._hosts.lock.release()

    def stop(self) -> None:
        """Stop using the node."""
        with self._hosts.lock:
            self.node.stop()
            self._hosts.in_use.pop(self.directory, None)

    def add_store_reader(self, reader: StoreReader) -> None:
        """Tell a connection of each new store, for as long as it exists."""
        self._store_readers[next(self._reader_numbers)] = reader

    def on_store_seen(self, name: str) -> None:
        """Record the node's store, and close older ones so that their disk space is freed."""
        if name != self._store_name:
            self._store_name = name
            for reference in self._store_readers.valuerefs():
                if (reader := reference()) is not None:
                    reader.close_other_store(name)

    def explain_absence(self) -> tuple[ReplyType, str]:
        """Return the reply for a request that has found no node."""
        failure, wait_reason = self.node.diagnose()
        if failure is not None:
            return ReplyType.REJECTED, f"this host's node cannot run: {failure}"
        if wait_reason:
            reason = f"the node in {self.directory} does not serve yet: {wait_reason}"
        elif omission := self.settings.describe_omission():
            reason = f"no process runs the node in {self.directory}, and this one {omission}"
        else:
            reason = f"the node in {self.directory} is still starting"
        return ReplyType.UNAVAILABLE, reason


def needs_thread() -> bool:
    """Return whether the caller runs on a simulated host, which has only one process."""
    simulator = sys.modules.get("leto_sim.hosts.process")
    return simulator is not None and simulator.current_process() is not None


class Hosts:
    """The hosts of one process, by directory.

    Attributes:
        lock: Protects the set of hosts, and their starts and stops. A fork holds it.
        in_use: Keeps the started hosts that may have no thread to keep them.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.in_use: dict[Path, Host] = {}
        self._hosts = WeakValueDictionary[Path, Host]()  # connections keep a stopped one
        self._inherited: set[Path] = set()  # the directories that only the parent has asked for

    def start(self, settings: NodeSettings) -> Host:
        """Return the host for a directory, and start it unless it runs.

        A running host keeps the options that `settings` omit, and restarts if they add others.

        Raises:
            InvalidSettings: The settings are invalid, or contradict those of the running host.
        """
        with self.lock:
            host = self._hosts.get(settings.directory)
            is_inherited = settings.directory in self._inherited
            if host is None or not host.node.is_started:
                settings.validate()
                if host is None:
                    host = self._hosts.setdefault(settings.directory, Host(settings, self))
                else:
                    host.configure(settings)
            elif (combined := settings.added_to(host.settings)) is host.settings:
                if not is_inherited:
                    return host
            elif combined is not None or is_inherited:
                settings = combined or settings
                settings.validate()
                host.stop()
                host.configure(settings)
            else:
                raise InvalidSettings(
                    f"this process already uses {settings.directory} with other settings"
                )
            self._inherited.discard(settings.directory)
            _stop_hosts_at_exit()
            host.start()
            return host

    def started(self) -> list[Host]:
        """Return the hosts whose nodes this process uses."""
        return [host for host in self._hosts.values() if host.node.is_started]

    def adopt(self) -> None:
        """Make these the hosts of the calling process, which is the child of a fork."""
        self.lock = threading.RLock()
        self._inherited = {host.directory for host in self.started()}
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


def _stop_hosts_at_exit() -> None:
    atexit.unregister(stop_hosts)  # so that it runs only once
    atexit.register(stop_hosts)
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing and multiprocessing.parent_process() and not needs_thread():
        # Its forked children skip `atexit`.
        multiprocessing.util.Finalize(None, _stop_hosts_in_last_thread, exitpriority=-1000)


def _stop_hosts_in_last_thread() -> None:
    if all(each.daemon or each is threading.current_thread() for each in threading.enumerate()):
        stop_hosts()


# Once more after the program's own exit handlers, which may use the database again.
atexit.register(partial(stop_hosts))
