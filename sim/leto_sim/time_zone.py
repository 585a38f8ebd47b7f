"""The origin of the variable `TZ`: the machine, or a test.

A test may set the very zone that the machine has, so the value does not tell. But `os.environb`
keeps the same object until the variable is assigned. The pytest plugin imports this module before
any code of the user runs.
"""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path


def _current_zone() -> bytes | None:
    return os.environb.get(b"TZ") if os.supports_bytes_environ else None


def _inherited_zone() -> bytes | None:
    """Return `TZ`, unless a script has set it before it imported Leto. Only Linux can tell that."""
    zone = _current_zone()
    try:
        inherited = Path("/proc/self/environ").read_bytes().split(b"\0")
    except OSError:
        return zone
    return zone if zone is not None and b"TZ=" + zone in inherited else None


class _Machine:
    zone = _inherited_zone()


def is_zone_set_by_test() -> bool:
    """Return whether code in this process has chosen the current time zone."""
    zone = _current_zone()
    return zone is not None and zone is not _Machine.zone


@contextmanager
def track_restored_zone() -> Generator[None]:
    """Run a test in the block. If it puts the machine's zone back, that is not a choice."""
    before = _current_zone()
    try:
        yield
    finally:
        if (zone := _current_zone()) is not before and zone == _Machine.zone:
            _Machine.zone = zone
