"""The limits on this process's memory and open files.

The memory limit is the physical memory, or less if a container, systemd's `MemoryMax=` or
`MemoryHigh=`, or `ulimit -v` restricts it.
"""

import ctypes
import os
import resource
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

from leto.raft.types import Micros
from leto.server.world import ProcessUsage

_CGROUPS: Final = Path("/sys/fs/cgroup")
_OWN_CGROUPS: Final = Path("/proc/self/cgroup")
# Above memory.high, the kernel throttles a process so much that a node is as good as dead.
_V2_LIMIT_FILES: Final = ("memory.max", "memory.high")
_FILES_ON_MACOS: Final = 10_240  # OPEN_MAX; macOS rejects more despite an unlimited hard limit
_TRIMMED_SHARE: Final = 0.8  # of the memory limit
_TRIM_INTERVAL_US: Final = 1_000_000


def memory_bytes() -> int:
    """Return the memory that this process may use: the lowest of all limits."""
    return min(_memory_limits())


def available_memory_bytes() -> int:
    """Return how much more memory this process can use, beside the others on its host or cgroup."""
    amounts = [memory_bytes()]
    with suppress(OSError, ValueError):
        words = Path("/proc/meminfo").read_text().split()
        amounts.append(1024 * int(words[words.index("MemAvailable:") + 1]))
    for file in cgroup_limit_files(_OWN_CGROUPS, _CGROUPS):
        with suppress(OSError, ValueError):
            words = file.with_name("memory.stat").read_text().split()
            used_bytes = int(words[words.index("anon" if "anon" in words else "total_rss") + 1])
            amounts.append(int(file.read_text()) - used_bytes)
    return min(amounts)


def _memory_limits() -> Iterator[int]:
    """Yield each memory limit in bytes: physical memory, address space, and cgroups."""
    yield os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    address_space, _ = resource.getrlimit(resource.RLIMIT_AS)
    if address_space != resource.RLIM_INFINITY:
        yield address_space - _reserved_bytes()
    for file in cgroup_limit_files(_OWN_CGROUPS, _CGROUPS):
        with suppress(OSError, ValueError):  # the file is missing, or contains "max"
            yield int(file.read_text())


def _reserved_bytes() -> int:
    """Return the size of mapped but non-resident memory, such as thread stacks and libraries."""
    try:
        pages, resident_pages, *_ = map(int, Path("/proc/self/statm").read_text().split())
    except OSError:
        return 0
    return (pages - resident_pages) * resource.getpagesize()


def cgroup_limit_files(own_cgroups: Path, cgroups: Path) -> Iterator[Path]:
    """Yield the possible paths of memory limit files for this process's cgroups and their parents.

    A line of `own_cgroups` looks like `0::/system.slice/leto.service` (cgroup v2) or
    `7:memory:/docker/0123` (v1). Inside a container, the path may be the host's.
    """
    yield from [cgroups / name for name in _V2_LIMIT_FILES]
    yield cgroups / "memory" / "memory.limit_in_bytes"
    with suppress(OSError):
        for line in own_cgroups.read_text().splitlines():
            _, controllers, path_text = line.split(":", 2)
            cgroup_path = PurePosixPath(path_text.strip("/"))
            for cgroup in [cgroup_path, *cgroup_path.parents][:-1]:
                if not controllers:
                    yield from [cgroups / cgroup / name for name in _V2_LIMIT_FILES]
                elif "memory" in controllers.split(","):
                    yield cgroups / "memory" / cgroup / "memory.limit_in_bytes"


class HeapTrimmer:
    """A measurement of the process that first returns free memory to the system, if it is scarce.

    The C library keeps freed memory for later use, but Python's small objects cannot use it. The
    node would take it for memory that is lost, and lower its automatic `maxmemory` for good.

    Args:
        measure: Measures the process.
        clock: Returns the monotonic time.
    """

    def __init__(self, measure: Callable[[], ProcessUsage], clock: Callable[[], Micros]) -> None:
        self._measure = measure
        self._clock = clock
        self._next_trim_at: Micros = 0

    def measure(self) -> ProcessUsage:
        """Return the usage of the process, after trimming its heap if that is due."""
        usage = self._measure()
        is_scarce = usage.resident_bytes > _TRIMMED_SHARE * usage.memory_max_bytes > 0
        if not is_scarce or self._clock() < self._next_trim_at:
            return usage
        self._next_trim_at = self._clock() + _TRIM_INTERVAL_US
        # Trimming frees no address space, so it would not help under a limit on that.
        if resource.getrlimit(resource.RLIMIT_AS)[0] == resource.RLIM_INFINITY:
            with suppress(AttributeError):  # only the GNU C library has this function
                ctypes.CDLL(None).malloc_trim(0)
        return self._measure()


def raise_file_limit() -> None:
    """Raise the soft limit on open files as far as the system or sandbox allows."""
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard_limit, _FILES_ON_MACOS):
        if soft_limit in (limit, hard_limit):
            return
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard_limit))
            return
