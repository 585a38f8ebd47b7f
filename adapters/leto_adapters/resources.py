"""How much this process may have of its machine: memory, and open files.

Responsible for asking the system. Of memory it is the machine's own, or less if a container, a unit's
`MemoryMax=` or `ulimit -v` says so.
"""

import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

_CGROUPS: Final = Path("/sys/fs/cgroup")
_OWN_CGROUPS: Final = Path("/proc/self/cgroup")
_FILES_ON_MACOS: Final = 10_240  # OPEN_MAX: it refuses more, though its hard limit is none


def memory_bytes() -> int:
    """The least of what is said."""
    return min(_memory_limits())


def _memory_limits() -> Iterator[int]:
    yield os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    address_space, _ = resource.getrlimit(resource.RLIMIT_AS)
    if address_space != resource.RLIM_INFINITY:
        yield address_space - _reserved_bytes()
    for file in cgroup_limit_files(_OWN_CGROUPS, _CGROUPS):
        with suppress(OSError, ValueError):  # there is none, or it says "max"
            yield int(file.read_text())


def _reserved_bytes() -> int:
    """Addresses that the process has taken, and uses no memory for: stacks of threads, and libraries."""
    try:
        pages, resident_pages, *_ = map(int, Path("/proc/self/statm").read_text().split())
    except OSError:
        return 0
    return (pages - resident_pages) * resource.getpagesize()


def cgroup_limit_files(own_cgroups: Path, cgroups: Path) -> Iterator[Path]:
    """Where the limits of this process's control groups may stand, and of those around them.

    A line of `own_cgroups` is `0::/system.slice/leto.service` (version 2), or
    `7:memory:/docker/0123` (version 1). In a container the path may be that of the machine.
    """
    yield cgroups / "memory.max"
    yield cgroups / "memory" / "memory.limit_in_bytes"
    with suppress(OSError):
        for line in own_cgroups.read_text().splitlines():
            _, kinds, own = line.split(":", 2)
            place = PurePosixPath(own.strip("/"))
            for group in [place, *place.parents][:-1]:
                if not kinds:
                    yield cgroups / group / "memory.max"
                elif "memory" in kinds.split(","):
                    yield cgroups / "memory" / group / "memory.limit_in_bytes"


def raise_file_limit() -> None:
    """Let this process open as many files as the system lets it; a sandbox may forbid to ask."""
    now, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (most, _FILES_ON_MACOS):
        if now in (wanted, most):
            return
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, most))
            return
