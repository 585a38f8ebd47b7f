"""Fakes for randomness, signals, and the calls that would affect the test's real process."""

import _thread
import atexit
import ctypes.util
import errno
import faulthandler
import gc
import os
import platform
import random
import signal
import sys
import uuid
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn

from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.errors import os_error
from leto_sim.hosts.fakes.fake import (
    Fake,
    Function,
    call_real,
    do_nothing,
    fake_method,
    fakes_of,
    wrappers_of,
)
from leto_sim.hosts.frames import package_of, system_caller
from leto_sim.hosts.isolation.marshalling import is_private_module
from leto_sim.hosts.process import FIRST_PID, Process
from leto_sim.hosts.signals import Handler
from leto_sim.hosts.stall_sites import ADAPTERS

_UUID_NODE: Final = 0x02_00_00_00_00_01  # a locally administered MAC address, for `uuid.uuid1`
_COLLECTIONS_MAX: Final = 10  # in one run
# These would change the priority or the group of pytest's process, perhaps permanently.
_IGNORED_CALLS: Final = (
    "sched_setparam",
    "sched_setscheduler",
    "setpgid",
    "setpgrp",
    "setpriority",
    "setsid",
)


def _seed_random(
    process: Process, real: Function, rng: random.Random, a: object = None, version: int = 2
) -> None:
    """Implement `Random.seed(a, version)`, whose original is `real`.

    Without a seed `a`, use the process's deterministic generator instead of the operating system's.
    """
    real(rng, process.rng.getrandbits(64) if a is None else a, version)


def _get_pid(process: Process, real: Function) -> Any:
    """Implement `os.getpid`. psutil gets the real ID, because it passes that to the real kernel."""
    return real() if package_of(system_caller()) == "psutil" else process.pid


def _kill(process: Process, pid: int, signal_number: int) -> None:
    """Implement `os.kill` within one host. Signal 0 just tests for existence."""
    for other in () if process.has_ended or pid == process.pid else process.kernel.processes:
        if (other.pid, other.name, other.has_ended) == (pid, process.name, False):
            if signal_number:
                other.receive_signal(signal_number)
            return
    if pid not in {process.pid, call_real(os.getpid)}:
        is_simulated = pid >= FIRST_PID
        if (signal_number == 0 or is_simulated) and process.disk is not None:
            raise ProcessLookupError(f"no process {pid}")  # as when checking a stale PID file
        process.reject("a signal for another process")
    if signal_number:
        process.signals.raise_signal(signal_number)


def _wait_for_child(_process: Process, *_arguments: object, **_options: object) -> NoReturn:
    """Implement `os.wait` and its variants. A program has no child, but pytest may have some."""
    raise os_error(errno.ECHILD)


def _interrupt_main(process: Process, signal_number: int = signal.SIGINT) -> None:
    process.signals.send(signal_number)


def _get_handler(process: Process, signal_number: int) -> Handler:
    return process.signals.handlers.get(signal_number, signal.SIG_DFL)


def _set_handler(process: Process, signal_number: int, handler: Handler) -> Handler:
    previous = _get_handler(process, signal_number)
    process.signals.handlers[signal_number] = handler
    return previous


def _set_wakeup_descriptor(process: Process, descriptor: int, **_options: Any) -> int:
    previous, process.signals.wakeup_descriptor = process.signals.wakeup_descriptor, descriptor
    return previous


def _set_timer(process: Process, which: int, *seconds: float) -> tuple[float, float]:
    """Implement `signal.setitimer`. A timer of processor time never expires: computing is free."""
    return process.signals.set_timer(*seconds) if which == signal.ITIMER_REAL else (0.0, 0.0)


def _get_timer(process: Process, which: int) -> tuple[float, float]:
    return process.signals.get_timer() if which == signal.ITIMER_REAL else (0.0, 0.0)


def _wait_for_signal(process: Process) -> None:
    handled_count = process.signals.handled_count
    CURRENT.thread.wait(lambda: process.signals.handled_count != handled_count)


def _ask_real_system(_process: Process, real: Function, *arguments: Any, **options: Any) -> Any:
    """Implement a query about the machine, for which the standard library starts a subprocess."""
    return call_real(real, *arguments, **options)


def _collect(process: Process, real: Function, generation: int = 2) -> Any:  # noqa: ARG001
    """Implement `gc.collect`. The heap is shared, so this would also finalize others' objects."""
    kernel = process.kernel if not process.has_ended else None
    if kernel is None or package_of(system_caller()) == ADAPTERS:
        return 0
    if sum(one.modules is not None for one in kernel.processes) > 1:
        kernel.notices["collect"] = (
            "gc.collect() frees nothing once a second program has started, because all programs"
            " share Python's heap"
        )
        return 0
    if kernel.collection_count >= _COLLECTIONS_MAX:
        kernel.notices["collect"] = (
            f"gc.collect() frees nothing after {_COLLECTIONS_MAX} calls in one run, because each"
            " searches all of Python's heap"
        )
        return 0
    kernel.collection_count += 1
    return real(0 if kernel.collection_count == 1 else 2)  # at first, the run's objects are young


def _register_at_exit(
    process: Process, function: Function, /, *arguments: Any, **options: Any
) -> Function:
    """Implement `atexit.register`: run the handler when the simulated process exits.

    A handler from a package that all simulated processes share goes to the real `atexit`.
    """
    caller = sys._getframe(2).f_globals.get("__name__", "")  # noqa: SLF001 - above `Fake.__call__`
    if is_private_module(caller) or caller.startswith("leto_adapters."):
        process.exit_handlers.append(partial(function, *arguments, **options))
    else:
        call_real(atexit.register, function, *arguments, **options)
    return function


def _unregister_at_exit(process: Process, function: Function) -> None:
    process.exit_handlers[:] = [
        handler for handler in process.exit_handlers if handler.func != function
    ]
    call_real(atexit.unregister, function)


@contextmanager
def simulated_uuids() -> Generator[None]:
    """Make `uuid.uuid1` use Python's clock and a fixed address, for the duration of the block."""
    uuid_globals = vars(uuid)
    originals = {name: uuid_globals[name] for name in ("_node", "_generate_time_safe")}
    uuid_globals.update(_node=_UUID_NODE, _generate_time_safe=None)
    try:
        yield
    finally:
        uuid_globals.update(originals)


FAKES: Final = [
    Fake(
        random.seed, lambda _process, *seed, **options: vars(random)["_inst"].seed(*seed, **options)
    ),
    *fakes_of(
        os,
        {
            "_exit": lambda process, status: process.exit_now(SystemExit(status)),
            "abort": lambda process: process.exit_now(SystemExit(-signal.SIGABRT)),
            "getrandom": lambda process, size, _flags=0: process.rng.randbytes(size),
            "kill": _kill,
            "nice": lambda _process, increment: increment,
            **dict.fromkeys(_IGNORED_CALLS, do_nothing),
            "urandom": lambda process, size: process.rng.randbytes(size),
        },
    ),
    *fakes_of(
        signal,
        {
            "alarm": lambda process, seconds: round(process.signals.set_timer(seconds)[0]),
            "getitimer": _get_timer,
            "getsignal": _get_handler,
            "pause": _wait_for_signal,
            "setitimer": _set_timer,
            "raise_signal": lambda process, number: process.signals.raise_signal(number),
            "set_wakeup_fd": _set_wakeup_descriptor,
            "siginterrupt": do_nothing,
            "signal": _set_handler,
        },
    ),
    *wrappers_of(ctypes.util, {"find_library": _ask_real_system}),
    *wrappers_of(platform, {"architecture": _ask_real_system}),
    *wrappers_of(vars(platform)["_Processor"], {"from_subprocess": _ask_real_system}),
    *fakes_of(
        os,
        dict.fromkeys(("wait", "wait3", "wait4", "waitid", "waitpid"), _wait_for_child),
        needs_disk=True,
    ),
    *wrappers_of(os, {"getpid": _get_pid}, needs_disk=True),
    *fakes_of(
        atexit, {"register": _register_at_exit, "unregister": _unregister_at_exit}, needs_disk=True
    ),
    *fakes_of(sys, {"setswitchinterval": do_nothing}, needs_disk=True),
    Fake(_thread.interrupt_main, _interrupt_main),
    *wrappers_of(gc, {"collect": _collect}, needs_disk=True),
    *fakes_of(
        gc,
        dict.fromkeys(("enable", "freeze", "set_threshold", "unfreeze"), do_nothing),
        needs_disk=True,
    ),
    *fakes_of(
        faulthandler,
        dict.fromkeys(
            (
                "cancel_dump_traceback_later",
                "dump_traceback_later",
                "enable",
                "register",
                "unregister",
            ),
            do_nothing,
        ),
        needs_disk=True,
    ),
]
METHODS: Final = [fake_method(random.Random, "seed", _seed_random)]
