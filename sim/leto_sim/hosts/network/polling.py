"""`select`, `poll` and `epoll`, for simulated sockets and for the real pipes of a simulation.

Each call yields to other threads, so that simulated time passes in a busy loop.
"""

# ruff: noqa: ANN401 - a file is a descriptor, or an object with `fileno`

import errno
import os
import select
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from leto_sim.hosts.current import outside
from leto_sim.hosts.errors import Killed, os_error
from leto_sim.hosts.network.base import (
    FAILED,
    FIRST_DESCRIPTOR,
    HUNG_UP,
    INVALID,
    READABLE,
    WRITABLE,
    Endpoint,
    SocketTable,
)
from leto_sim.hosts.network.sockets import SOCKETS
from leto_sim.hosts.threads import PointKind, WaitQueue, current_thread

_PRIORITY: Final = 0x2
_ALWAYS_REPORTED: Final = FAILED | HUNG_UP | INVALID
_ONE_SHOT: Final = 1 << 30
_EDGE_TRIGGERED: Final = 1 << 31


class RealFile:
    """A real descriptor that can be polled like an `Endpoint`, such as one end of a pipe."""

    is_closed = is_quiet = False

    def __init__(self, descriptor: int) -> None:
        self.waiters: WaitQueue = []
        with outside():
            self._poll = select.poll()
        self._poll.register(descriptor, READABLE | WRITABLE)

    def events(self) -> int:
        return sum(events for _, events in self._poll.poll(0))


class Descriptors:
    """The descriptors for which a process can wait.

    Args:
        table: The process's simulated descriptors.
        pipes: The inode numbers of the real pipes that were created in the simulation.
    """

    def __init__(self, table: SocketTable, pipes: Collection[int]) -> None:
        self.table, self._pipes = table, pipes

    def find(self, file: Any) -> Endpoint | RealFile:
        """Return what a descriptor refers to; fail the run if it leads out of the simulation."""
        descriptor = descriptor_of(file)
        if descriptor >= FIRST_DESCRIPTOR:
            simulated = SOCKETS.get(id(file))  # which may belong to another process
            return self.table.find(descriptor) if simulated is None else simulated.endpoint
        with outside():
            status = os.fstat(descriptor)
        if status.st_ino not in self._pipes and not stat.S_ISREG(status.st_mode):
            self.table.process.reject(
                f"waiting for {_describe_real(descriptor)}; only the sockets and pipes that Python"
                " creates during the run are simulated"
            )
        return RealFile(descriptor)

    def wait(
        self,
        find_ready: Callable[[], object],
        sources: Collection[Endpoint | RealFile],
        timeout_s: float | None,
    ) -> None:
        """Wait until `find_ready` finds anything, which only a change of `sources` can cause."""
        thread = current_thread()
        assert thread is not None, "only simulated threads wait in simulated time"
        if thread.process.is_unwinding:
            raise Killed
        if timeout_s == 0 or find_ready():
            thread.sleep(0)
        else:
            probe = find_ready if RealFile in map(type, sources) else None
            thread.wait(find_ready, [source.waiters for source in sources], timeout_s, probe=probe)
        thread.process.reach(PointKind.STEP, "select")

    def select(
        self,
        readers: Iterable[Any],
        writers: Iterable[Any],
        _exceptional: Iterable[Any],
        timeout_s: float | None = None,
    ) -> tuple[list[Any], list[Any], list[Any]]:
        """Implement `select.select`."""
        if timeout_s is not None and timeout_s < 0:
            raise ValueError("timeout must be non-negative")
        known = self.table.endpoints.get  # a shortcut for an event loop's many descriptors
        reading = [(f, (type(f) is int and known(f)) or self.find(f)) for f in readers]
        writing = [(file, self.find(file)) for file in writers]
        readable: list[Any] = []
        writable: list[Any] = []

        def find_ready() -> list[Any]:
            readable[:] = [f for f, own in reading if not own.is_quiet and _poll_input(own)]
            writable[:] = [f for f, own in writing if own.events() & (WRITABLE | FAILED)]
            return readable or writable

        self.wait(find_ready, [source for _, source in reading + writing], timeout_s)
        find_ready()
        return readable, writable, []


def _poll_input(source: Endpoint | RealFile) -> bool:
    """Return whether a read would return at once. If not, a socket is quiet until its `notify`."""
    is_ready = bool(source.events() & (READABLE | FAILED | HUNG_UP))
    source.is_quiet = not is_ready and isinstance(source, Endpoint)
    return is_ready


def _describe_real(descriptor: int) -> str:
    """Return what a real descriptor refers to, such as `anon_inode:inotify`, if Linux can tell."""
    with outside(), suppress(OSError):
        return str(Path(f"/proc/self/fd/{descriptor}").readlink())
    return f"the real descriptor {descriptor}"


def descriptor_of(file: Any) -> int:
    descriptor: int = file if isinstance(file, int) else file.fileno()
    if descriptor < 0:
        raise ValueError(f"file descriptor cannot be a negative integer ({descriptor})")
    return descriptor


class Poll:
    """The object that `select.poll` returns."""

    def __init__(self, descriptors: Descriptors) -> None:
        self._descriptors = descriptors
        self._masks: dict[int, int] = {}

    def register(self, file: Any, eventmask: int = READABLE | _PRIORITY | WRITABLE) -> None:
        self._masks[descriptor_of(file)] = eventmask

    def modify(self, file: Any, eventmask: int) -> None:
        if descriptor_of(file) not in self._masks:
            raise os_error(errno.ENOENT)
        self.register(file, eventmask)

    def unregister(self, file: Any) -> None:
        del self._masks[descriptor_of(file)]

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        """Wait until a registered descriptor is ready, and return each such with its events."""
        sources: dict[int, Endpoint | RealFile] = {}
        masks = dict(self._masks)
        for descriptor in masks:
            try:
                sources[descriptor] = self._descriptors.find(descriptor)
            except OSError:
                continue

        def find_ready() -> list[tuple[int, int]]:
            return [
                (descriptor, events)
                for descriptor, mask in masks.items()
                if (events := _events_of(sources.get(descriptor)) & (mask | _ALWAYS_REPORTED))
            ]

        timeout_s = None if timeout_ms is None or timeout_ms < 0 else timeout_ms / 1000
        self._descriptors.wait(find_ready, sources.values(), timeout_s)
        return find_ready()


def _events_of(source: Endpoint | RealFile | None) -> int:
    return INVALID if source is None or source.is_closed else source.events()


class _Interest:
    """A descriptor that is registered with `epoll`. A mask of None means that it is disabled."""

    def __init__(self, source: Endpoint | RealFile, mask: int) -> None:
        self.source = source
        self.mask: int | None = mask
        self._reported_change = -1

    def events(self) -> int:
        """Return the events to report. A real pipe is always level-triggered."""
        if self.mask is None:
            return 0
        is_seen = self._reported_change == getattr(self.source, "change_count", None)
        is_quiet = self.mask & _EDGE_TRIGGERED and is_seen
        return 0 if is_quiet else self.source.events() & (self.mask | FAILED | HUNG_UP)

    def on_reported(self) -> None:
        self._reported_change = getattr(self.source, "change_count", -1)
        if self.mask is not None and self.mask & _ONE_SHOT:
            self.mask = None


class Epoll:
    """The object that `select.epoll` returns."""

    def __init__(self, descriptors: Descriptors) -> None:
        self._descriptors = descriptors
        self._interests: dict[int, _Interest] = {}
        self._changes = _EpollEndpoint(descriptors.table)  # notified when the interests change
        self._descriptor = descriptors.table.open(self._changes)

    @property
    def closed(self) -> bool:
        return self._changes.is_closed

    def fileno(self) -> int:
        if self.closed:
            raise ValueError("I/O operation on closed epoll object")
        return self._descriptor

    def close(self) -> None:
        if not self.closed and not self._descriptors.table.process.has_ended:
            self._descriptors.table.close(self._descriptor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def register(self, fd: Any, eventmask: int = READABLE | _PRIORITY | WRITABLE) -> None:
        self._set(fd, eventmask, is_new=True)

    def modify(self, fd: Any, eventmask: int) -> None:
        self._set(fd, eventmask, is_new=False)

    def unregister(self, fd: Any) -> None:
        self._set(fd, 0, is_new=False)
        del self._interests[descriptor_of(fd)]

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> list[tuple[int, int]]:
        """Wait until a registered descriptor is ready, and return each such with its events."""
        self.fileno()
        process = self._descriptors.table.process
        deadline_us = None if timeout is None or timeout < 0 else process.time_after(timeout)
        while True:
            self._wait(None if deadline_us is None else max(0, deadline_us - process.scheduler.now))
            ready = list(self._find_ready())[: maxevents if maxevents > 0 else None]
            if ready or (deadline_us is not None and process.scheduler.now >= deadline_us):
                for descriptor, _ in ready:  # the next call starts with the others
                    self._interests[descriptor] = self._interests.pop(descriptor)
                    self._interests[descriptor].on_reported()
                return ready

    def _wait(self, timeout_us: int | None) -> None:
        """Wait until a descriptor is ready, or another thread has changed the interests."""
        change_count = self._changes.change_count
        self._descriptors.wait(
            lambda: any(self._find_ready()) or self._changes.change_count != change_count,
            [self._changes, *(interest.source for interest in self._interests.values())],
            None if timeout_us is None else timeout_us / 1e6,
        )

    def _find_ready(self) -> Iterator[tuple[int, int]]:
        for descriptor, interest in list(self._interests.items()):
            if _events_of(interest.source) & INVALID:  # closing a descriptor removes it
                del self._interests[descriptor]
            elif events := interest.events():
                yield descriptor, events

    def _set(self, file: Any, mask: int, *, is_new: bool) -> None:
        self.fileno()
        source, descriptor = self._descriptors.find(file), descriptor_of(file)
        if (descriptor in self._interests) == is_new:
            raise os_error(errno.EEXIST if is_new else errno.ENOENT)
        self._interests[descriptor] = _Interest(source, mask)
        self._changes.notify()


class _EpollEndpoint(Endpoint):
    """The descriptor of an `Epoll`."""

    def events(self) -> int:
        self.table.process.reject("waiting for an epoll object; register its descriptors directly")
