"""Detection of the sockets and threads of C code, which no fake can intercept.

It only observes the real process, and so never changes a run. It finds:

1. New sockets that are open when a thread waits, or when the run ends.
2. On Linux, traffic on older connections, such as one in a fixture's pool.
3. On Linux, new native threads that still exist at one of these moments.
4. The C library's functions for both, when a program looks them up through `ctypes`.

Real sockets and threads that Python itself owns are ignored. A program cannot use them, so they
belong to something beside the simulation, such as a fixture's server or a debugger.
"""

import _socket
import gc
import os
import select
import stat
import threading
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from leto_sim.hosts.process import Kernel
from leto_sim.hosts.storage.real_files import find_status

SOCKETS_TOPIC: Final = "unsimulated sockets"
THREADS_TOPIC: Final = "unsimulated threads"
_EARLY_WAITS: Final = 300
_SAMPLE_INTERVAL: Final = 31  # a prime, so that it does not keep step with a program's loop
_STANDARD_STREAMS: Final = (0, 1, 2)


class NativeWatch:
    """An observer of one run, which adds notices to its kernel. Use it outside the simulation."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._known_threads = _list_numbers("/proc/self/task")
        sockets = _open_sockets()
        self._known_inodes = set(sockets.values())
        self._traffic = _watch_traffic(sockets)
        self._free_descriptor = _lowest_free_descriptor()
        self._wait_count = 0

    def on_wait(self) -> None:
        """Look if the open descriptors have changed. In a long run, do so only sometimes."""
        self._wait_count += 1
        if self._wait_count > _EARLY_WAITS and self._wait_count % _SAMPLE_INTERVAL:
            return
        if (free_descriptor := _lowest_free_descriptor()) != self._free_descriptor:
            self._free_descriptor = free_descriptor
            self._look()

    def finish(self) -> None:
        """Look for the last time, before the clean-up."""
        self._look()
        if self._traffic is not None:
            self._report_sockets([descriptor for descriptor, _ in self._traffic.poll(0)])

    def close(self) -> None:
        if self._traffic is not None:
            self._traffic.close()

    def _look(self) -> None:
        sockets = _open_sockets()
        self._report_sockets(
            [fd for fd, inode in sockets.items() if inode not in self._known_inodes]
        )
        self._known_inodes.update(sockets.values())
        if new_threads := _list_numbers("/proc/self/task") - self._known_threads:
            self._known_threads |= new_threads
            simulated = [
                t.real_thread for process in self._kernel.processes for t in process.threads
            ]
            if new_threads - {thread.native_id for thread in (*simulated, *threading.enumerate())}:
                _note_native_thread(self._kernel)

    def _report_sockets(self, descriptors: Collection[int]) -> None:
        if descriptors and SOCKETS_TOPIC not in self._kernel.notices:
            native = set(descriptors) - _python_sockets()
            if native:
                _note_real_socket(self._kernel, max(map(_peer_of, native)))


def on_symbol_loaded(kernel: Kernel, name: object) -> None:
    """Handle the audit event `ctypes.dlsym` of a simulated process."""
    if name in {"connect", "sendto"}:
        _note_real_socket(kernel)
    elif name == "pthread_create":
        _note_native_thread(kernel)


def _note_real_socket(kernel: Kernel, peer: str = "") -> None:
    connected = f", connected to {peer}" if peer else ""
    kernel.notices[SOCKETS_TOPIC] = (
        f"C code has used a real socket{connected}: its traffic leaves the simulation, can change a"
        " real server, and meets no faults or races; use a client that is written in Python"
    )


def _note_native_thread(kernel: Kernel) -> None:
    kernel.notices[THREADS_TOPIC] = (
        "C code has started a native thread, which runs outside the simulation: it uses the real"
        " clock and network, and no fault stops it"
    )


def _list_numbers(directory: str) -> set[int]:
    try:
        return set(map(int, os.listdir(directory)))  # noqa: PTH208 - `pathlib` is slow
    except FileNotFoundError, PermissionError:  # this system does not tell
        return set()


def _open_sockets() -> dict[int, int]:
    """Return the inode number of each real socket, by its descriptor."""
    return {
        descriptor: status.st_ino
        for descriptor in _list_numbers("/dev/fd")
        if (status := find_status(descriptor)) and stat.S_ISSOCK(status.st_mode)
    }


def _lowest_free_descriptor() -> int | None:
    try:
        descriptor = os.dup(_STANDARD_STREAMS[-1])
    except OSError:  # none is free, which the program will notice itself
        return None
    os.close(descriptor)
    return descriptor


def _python_sockets() -> set[int]:
    sockets = (value for value in gc.get_objects() if issubclass(type(value), _socket.socket))
    return set(map(_socket.socket.fileno, sockets))


def _watch_traffic(sockets: dict[int, int]) -> select.epoll | None:
    """Return an `epoll` that reports each connection on which something arrives from now on.

    A connection is nearly always writable. So an edge-triggered `epoll` reports it after any
    arrival, even if the data has been read meanwhile.
    """
    streams = {sockets.get(descriptor) for descriptor in _STANDARD_STREAMS}
    connections = [fd for fd, inode in sockets.items() if inode not in streams and _peer_of(fd)]
    if not connections or not hasattr(select, "epoll"):
        return None
    traffic = select.epoll()
    for descriptor in connections:
        with suppress(OSError):  # a real thread has just closed it
            traffic.register(descriptor, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
    traffic.poll(0, len(connections))
    return traffic


def _peer_of(descriptor: int) -> str:
    """Return the address to which a real socket is connected, or an empty string."""
    timeout_s = _socket.getdefaulttimeout()
    _socket.setdefaulttimeout(None)  # or Python would make the socket non-blocking
    try:
        socket = _socket.socket(fileno=descriptor)
        try:
            peer = socket.getpeername()
        finally:
            socket.detach()
    except OSError:  # it is not connected
        return ""
    finally:
        _socket.setdefaulttimeout(timeout_s)
    return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else os.fsdecode(peer)
