"""Fakes that give every host the same processors, limit of open files and time zone.

No host has a terminal, so a program behaves the same with and without `pytest -s`.
"""

import errno
import io
import os
import resource
import time
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any, Final

from leto_sim.hosts.aborts import report_simulator_error
from leto_sim.hosts.fakes.fake import Function, call_real, fake_method, fakes_of, wrappers_of
from leto_sim.hosts.process import Process
from leto_sim.time_zone import is_zone_set_by_test

_PROCESSORS: Final = 4
_OPEN_FILES_MAX: Final = 10_240  # the highest soft limit that every macOS accepts
_PROCESSOR_SETTINGS: Final = {
    spelling
    for name in ("SC_NPROCESSORS_CONF", "SC_NPROCESSORS_ONLN")
    for spelling in (name, os.sysconf_names.get(name))
}


def _sysconf(_process: Process, real: Function, name: str | int) -> Any:
    return _PROCESSORS if name in _PROCESSOR_SETTINGS else real(name)


def _get_limit(process: Process, real: Function, kind: int) -> Any:
    if kind != resource.RLIMIT_NOFILE:
        return real(kind)
    return process.open_file_limits or (_OPEN_FILES_MAX, _OPEN_FILES_MAX)


def _set_limit(process: Process, real: Function, kind: int, limits: tuple[int, int]) -> None:
    """Implement `setrlimit`. The real hard limit of files stays, as only root could restore it."""
    if kind == resource.RLIMIT_NOFILE:
        soft, hard = limits
        if _lower_of(soft, hard) != soft:
            raise ValueError("current limit exceeds maximum limit")
        process.open_file_limits = soft, hard
        _, real_hard = call_real(resource.getrlimit, kind)
        limits = _lower_of(soft, real_hard, _OPEN_FILES_MAX), real_hard
    real(kind, limits)


def _lower_of(*limits: int) -> int:
    return min(limits, key=lambda limit: (limit == resource.RLIM_INFINITY, limit))


def open_real(process: Process, real: Function, /, *arguments: Any, **options: Any) -> Any:
    """Make a call that needs a real descriptor. The machine's limit is not a program's bug."""
    try:
        return real(*arguments, **options)
    except OSError as error:
        if error.errno == errno.EMFILE and not process.has_ended:
            soft, hard = call_real(resource.getrlimit, resource.RLIMIT_NOFILE)
            if soft == hard < _OPEN_FILES_MAX:
                activity = f"opening more than the {hard} files that `ulimit -Hn` allows"
                raise report_simulator_error(error, activity) from error
        raise


@contextmanager
def raise_open_file_limit() -> Generator[None]:
    """Raise the real soft limit within the block, because all hosts share one real process."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if _lower_of(soft, _OPEN_FILES_MAX) == soft:
        resource.setrlimit(resource.RLIMIT_NOFILE, (_lower_of(hard, _OPEN_FILES_MAX), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@contextmanager
def restore_umask() -> Generator[None]:
    """Keep a program's umask from affecting later runs, and the files of pytest."""
    umask = os.umask(0o077)
    os.umask(umask)
    try:
        yield
    finally:
        os.umask(umask)


@contextmanager
def default_to_utc() -> Generator[None]:
    """Use UTC within the block, unless the test has set a time zone."""
    original = os.environb.get(b"TZ")
    _set_zone(original if is_zone_set_by_test() else b"UTC")
    try:
        yield
    finally:
        _set_zone(original)


def _set_zone(zone: bytes | None) -> None:
    if zone is None:
        os.environb.pop(b"TZ", None)
    else:
        os.environb[b"TZ"] = zone
    time.tzset()


FAKES: Final = [
    *fakes_of(
        os,
        {
            **dict.fromkeys(("cpu_count", "process_cpu_count"), lambda _process: _PROCESSORS),
            "getloadavg": lambda _process: (0.0, 0.0, 0.0),
            "isatty": lambda _process, _descriptor: False,
            "sched_getaffinity": lambda _process, _pid: set(range(_PROCESSORS)),
            "sched_setaffinity": lambda _process, _pid, _processors: None,
        },
    ),
    *wrappers_of(os, {"sysconf": _sysconf}),
    *wrappers_of(resource, {"getrlimit": _get_limit, "setrlimit": _set_limit}),
]
METHODS: Final = [fake_method(io.FileIO, "isatty", lambda _process, _real, _file: False)]
