"""Fakes for the clocks of `time` and `datetime`."""

import datetime as dt
import os
import time
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.fakes.fake import Fake, MethodPatch, call_real, fakes_of
from leto_sim.hosts.fakes.patching import bound_methods
from leto_sim.hosts.process import Process, current_process
from leto_sim.hosts.threads import current_thread

_MONOTONIC_CLOCKS: Final = ("monotonic", "perf_counter", "process_time", "thread_time")


def _monotonic_us(process: Process) -> int:
    CURRENT.thread.on_poll()
    return process.clock.now_us + process.clock.tick()


def _unix_us(process: Process) -> int:
    CURRENT.thread.on_poll()
    return process.clock.unix_us + process.clock.tick()


def _sleep(_process: Process, seconds: float) -> None:
    """Implement `time.sleep` in simulated time."""
    if seconds < 0:
        raise ValueError("sleep length must be non-negative")
    if thread := current_thread():
        thread.sleep(seconds)


def _times(process: Process) -> os.times_result:
    """Implement `os.times`. As for `process_time`, the process seems to compute all the time."""
    seconds = _monotonic_us(process) / 1e6
    return os.times_result((seconds, 0.0, 0.0, 0.0, seconds))


def _clock_us(process: Process, clock: int) -> int:
    """Return the process's simulated wall clock for `CLOCK_REALTIME`, else its monotonic clock."""
    return _unix_us(process) if clock == time.CLOCK_REALTIME else _monotonic_us(process)


def _localtime(process: Process, seconds: float | None = None) -> Any:
    return call_real(time.localtime, _unix_us(process) / 1e6 if seconds is None else seconds)


def _gmtime(process: Process, seconds: float | None = None) -> Any:
    return call_real(time.gmtime, _unix_us(process) / 1e6 if seconds is None else seconds)


def _asctime(process: Process, time_tuple: time.struct_time | None = None) -> Any:
    return call_real(time.asctime, time_tuple or _localtime(process))


def _strftime(
    process: Process, time_format: str, time_tuple: time.struct_time | None = None
) -> Any:
    """Implement `time.strftime`, which formats the simulated time if no time is given."""
    return call_real(time.strftime, time_format, time_tuple or _localtime(process))


def _patch_datetime(name: str) -> MethodPatch:
    """Return a patch for `datetime.now` or `datetime.utcnow` that uses simulated time."""
    real_method = vars(dt.datetime)[name]

    def now(cls: type[dt.datetime], *arguments: Any, **options: Any) -> object:
        process = current_process()
        if process is None:
            return real_method.__get__(None, cls)(*arguments, **options)
        if name == "utcnow":
            return cls.fromtimestamp(_unix_us(process) / 1e6, dt.UTC).replace(tzinfo=None)
        return cls.fromtimestamp(_unix_us(process) / 1e6, *arguments, **options)

    return dt.datetime, name, classmethod(now)


def stored_method_fakes() -> Iterator[Fake]:
    """Yield fakes for methods that were looked up earlier, as in `default_factory=datetime.now`."""
    for method in bound_methods((dt.datetime, dt.date), {"now", "today", "utcnow"}):
        look_up = partial(getattr, method.__self__, method.__name__)
        yield Fake(method, lambda _process, *zone, look_up=look_up: look_up()(*zone))


FAKES: Final = [
    *fakes_of(os, {"sched_yield": lambda process: _sleep(process, 0), "times": _times}),
    *fakes_of(
        time,
        {
            "time": lambda process: _unix_us(process) / 1e6,
            "time_ns": lambda process: _unix_us(process) * 1000,
            **dict.fromkeys(_MONOTONIC_CLOCKS, lambda process: _monotonic_us(process) / 1e6),
            **{
                f"{name}_ns": lambda process: _monotonic_us(process) * 1000
                for name in _MONOTONIC_CLOCKS
            },
            "clock_gettime": lambda process, clock: _clock_us(process, clock) / 1e6,
            "clock_gettime_ns": lambda process, clock: _clock_us(process, clock) * 1000,
            "localtime": _localtime,
            "gmtime": _gmtime,
            "ctime": lambda process, seconds=None: _asctime(process, _localtime(process, seconds)),
            "asctime": _asctime,
            "strftime": _strftime,
            "sleep": _sleep,
        },
    ),
]
METHODS: Final = [
    _patch_datetime("now"),
    _patch_datetime("utcnow"),
    (dt.date, "today", classmethod(lambda cls: cls.fromtimestamp(time.time()))),
]
