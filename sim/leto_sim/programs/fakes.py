"""Deterministic replacements for the clock, randomness and signals of a simulated program.

Operations that cannot be simulated, such as threads and real sockets, raise `OutsideTheWorld`. Each
fake first checks whether a simulated program is running in the current thread, and calls the real
function otherwise.
"""

import datetime as dt
import os
import random
import signal
import socket
import sys
import time
import uuid
from _thread import get_ident, start_new_thread
from asyncio import Future, get_running_loop
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import copy_context
from functools import partial, update_wrapper
from random import Random
from types import BuiltinMethodType, ModuleType
from typing import Any, Final, NoReturn, Protocol, TypeAlias

from leto.raft.types import Micros
from leto_sim.programs.marshalling import C_EXTENSION_SUFFIXES, is_stdlib_module
from leto_sim.programs.patching import bound_methods, patch_everywhere, patch_method

_UNSUPPORTED_AUDIT_EVENTS: Final = {  # the interpreter's audit events, with descriptions
    "_thread.start_joinable_thread": "a thread of its own; asyncio.to_thread is simulated",
    "_thread.start_new_thread": "a thread of its own; asyncio.to_thread is simulated",
    "os.exec": "another process",
    "os.fork": "another process",
    "os.forkpty": "another process",
    "os.posix_spawn": "another process",
    "os.system": "another process",
    "socket.bind": "a real socket",
    "socket.connect": "a real socket",
    "socket.getaddrinfo": "a real name server",
    "socket.gethostbyname": "a real name server",
    "socket.sendto": "a real socket",
    "subprocess.Popen": "another process",
}
_NONDETERMINISTIC_NAMES: Final = {
    "now",
    "today",
    "utcnow",
    "uuid1",
    "uuid4",
    "uuid6",
    "uuid7",
}  # functions that read the clock or use randomness
_UUID_NODE: Final = 0x02_00_00_00_00_01  # a locally administered MAC address, for `uuid.uuid1`


Handler: TypeAlias = Callable[[int, None], object] | int | None  # as for `signal.signal`


class OutsideTheWorld(Exception):
    """A simulated program attempted an operation that the simulation cannot make deterministic."""


class RunningProgram(Protocol):
    """The interface through which the fakes reach the currently running simulated program."""

    name: str
    rng: Random

    @property
    def isolation(self) -> AbstractContextManager[object]: ...

    @property
    def now_us(self) -> Micros: ...

    @property
    def unix_us(self) -> Micros: ...

    def sleep(self, for_us: Micros) -> None: ...

    def fail_unsupported(self, description: str) -> NoReturn: ...

    def set_signal(self, signum: int, handler: Handler) -> Handler: ...

    def get_signal(self, signum: int) -> Handler: ...

    def raise_signal(self, signum: int) -> None: ...


class _Current:
    program: RunningProgram | None = None
    thread = 0


_current = _Current()


def current_program() -> RunningProgram | None:
    """Return the simulated program that is running in this thread, if any."""
    return _current.program if _current.thread == get_ident() else None


@contextmanager
def run_as(program: RunningProgram) -> Generator[None]:
    """Run the block as part of `program`, with its modules and its fake clock."""
    before = _current.program, _current.thread
    with program.isolation:
        _current.program, _current.thread = program, get_ident()
        try:
            yield
        finally:
            _current.program, _current.thread = before


class Fake:
    """A callable that runs `simulated` inside a simulated program, and `real` elsewhere.

    It is not a function, so that, like a builtin, it does not bind `self` as a class attribute.
    """

    def __init__(self, real: Callable[..., Any], simulated: Callable[..., Any]) -> None:
        update_wrapper(self, real)
        self.real = real
        self._simulated = simulated

    def __call__(self, *arguments: Any, **options: Any) -> Any:  # noqa: ANN401 - any signature
        program = _current.program
        if program is None or _current.thread != get_ident():
            return self.real(*arguments, **options)
        return self._simulated(program, *arguments, **options)

    def __reduce__(self) -> str:
        return self.real.__qualname__  # pickled by name, like the real function


def unsupported_function(description: str) -> Callable[..., NoReturn]:
    """Return a fake implementation that fails the program for using `description`."""

    def refuse(program: RunningProgram, *_arguments: object, **_options: object) -> NoReturn:
        program.fail_unsupported(description)

    return refuse


def _seconds_or_now(program: RunningProgram, seconds: float | None) -> float:
    return program.unix_us / 1e6 if seconds is None else seconds


def _fake_datetime_method(name: str) -> object:
    """Return a replacement for `datetime.now` or `datetime.utcnow` that uses simulated time."""
    real = vars(dt.datetime)[name]

    def now(cls: type[dt.datetime], *arguments: Any, **options: Any) -> object:  # noqa: ANN401
        program = current_program()
        if program is None:
            return real.__get__(None, cls)(*arguments, **options)
        if name == "utcnow":
            return cls.fromtimestamp(program.unix_us / 1e6, dt.UTC).replace(tzinfo=None)
        return cls.fromtimestamp(program.unix_us / 1e6, *arguments, **options)

    return classmethod(now)


def _fake_kill(program: RunningProgram, pid: int, signum: int) -> None:
    if pid != os.getpid():
        program.fail_unsupported("a signal for another process")
    program.raise_signal(signum)


def _fake_clock_gettime(program: RunningProgram, clock: int) -> float:
    return (program.unix_us if clock == time.CLOCK_REALTIME else program.now_us) / 1e6


_localtime, _gmtime, _asctime, _strftime = time.localtime, time.gmtime, time.asctime, time.strftime
_SIMULATED: Final[Sequence[tuple[Any, Callable[..., Any]]]] = (
    (time.time, lambda program: program.unix_us / 1e6),
    (time.time_ns, lambda program: program.unix_us * 1000),
    *(
        (real, lambda program: program.now_us / 1e6)
        for real in (time.monotonic, time.perf_counter, time.process_time, time.thread_time)
    ),
    *(
        (real, lambda program: program.now_us * 1000)
        for real in (
            time.monotonic_ns,
            time.perf_counter_ns,
            time.process_time_ns,
            time.thread_time_ns,
        )
    ),
    (time.localtime, lambda program, at=None: _localtime(_seconds_or_now(program, at))),
    (time.gmtime, lambda program, at=None: _gmtime(_seconds_or_now(program, at))),
    (time.ctime, lambda program, at=None: _asctime(_localtime(_seconds_or_now(program, at)))),
    (
        time.asctime,
        lambda program, t=None: _asctime(t or _localtime(_seconds_or_now(program, None))),
    ),
    (
        time.strftime,
        lambda program, form, t=None: _strftime(form, t or _localtime(_seconds_or_now(program, t))),
    ),
    (time.sleep, lambda program, seconds: program.sleep(round(seconds * 1e6))),
    (os.urandom, lambda program, size: program.rng.randbytes(size)),
    (os.kill, _fake_kill),
    (os._exit, unsupported_function("os._exit, which would end the test")),
    (os.abort, unsupported_function("os.abort, which would end the test")),
    (socket.gethostname, lambda program: program.name),
    (signal.signal, lambda program, number, handler: program.set_signal(number, handler)),
    (signal.getsignal, lambda program, number: program.get_signal(number)),
    (signal.raise_signal, lambda program, number: program.raise_signal(number)),
    # Python before 3.12 has no audit event for this.
    (start_new_thread, unsupported_function(_UNSUPPORTED_AUDIT_EVENTS["_thread.start_new_thread"])),
)
_UNIX_ONLY_FAKES: Final[
    Mapping[ModuleType, Mapping[str, Callable[..., Any]]]
] = {  # missing on Windows
    time: {
        "clock_gettime": _fake_clock_gettime,
        "clock_gettime_ns": lambda program, clock: (
            round(_fake_clock_gettime(program, clock) * 1e6) * 1000
        ),
    },
    signal: {
        name: unsupported_function(f"signal.{name}")
        for name in ("alarm", "pause", "pthread_kill", "setitimer", "sigtimedwait", "sigwait")
    },
}

_FAKES: Final = [
    Fake(real, simulated)
    for real, simulated in (
        *_SIMULATED,
        *(
            (getattr(module, name), simulated)
            for module, functions in _UNIX_ONLY_FAKES.items()
            for name, simulated in functions.items()
            if hasattr(module, name)
        ),
    )
]


def _all_fakes() -> Sequence[Fake]:
    """Return `_FAKES` plus the fakes that depend on which modules are loaded.

    These cover stored references to `datetime` methods, clock and UUID functions of C extensions,
    and AnyIO's worker threads.
    """
    fakes = list(_FAKES)
    for cls in (dt.datetime, dt.date):
        for method in bound_methods(cls, _NONDETERMINISTIC_NAMES):
            ask = partial(getattr, cls, method.__name__)
            fakes.append(Fake(method, lambda _program, *tz, ask=ask: ask()(*tz)))
    for module in list(sys.modules.values()):
        if not str(getattr(module, "__file__", "")).endswith(
            C_EXTENSION_SUFFIXES
        ) or is_stdlib_module(module):
            continue
        fakes += [
            Fake(value, unsupported_function(f"{module.__name__}.{name}, which is written in C"))
            for name, value in vars(module).items()
            if name in _NONDETERMINISTIC_NAMES and isinstance(value, BuiltinMethodType)
        ]
    if anyio := sys.modules.get("anyio.to_thread"):
        fakes.append(Fake(anyio.run_sync, _fake_run_sync))
    return fakes


def _fake_run_sync(
    _program: RunningProgram, function: Callable[..., Any], *arguments: object, **_options: object
) -> Future[Any]:
    return get_running_loop().run_in_executor(None, copy_context().run, function, *arguments)


def _audit(event: str, _arguments: object) -> None:
    """Fail the running simulated program if an audit event shows an unsupported operation."""
    if (
        _current.program is not None
        and event in _UNSUPPORTED_AUDIT_EVENTS
        and (program := current_program()) is not None
    ):
        program.fail_unsupported(_UNSUPPORTED_AUDIT_EVENTS[event])


class _Installed:
    depth = 0
    is_auditing = False


@contextmanager
def install_fakes() -> Generator[None]:
    """Replace the real functions with fakes in all loaded code, for the duration of the block."""
    if not _Installed.is_auditing:  # an audit hook cannot be removed
        _Installed.is_auditing = True
        sys.addaudithook(_audit)
    if _Installed.depth:  # a nested call: the fakes are already installed
        yield
        return
    uuid_globals = vars(uuid)
    node, generate = uuid_globals["_node"], uuid_globals["_generate_time_safe"]
    _Installed.depth += 1
    uuid_globals.update(_node=_UUID_NODE, _generate_time_safe=None)
    try:
        with patch_everywhere(_all_fakes, globals()), ExitStack() as methods:
            for name in ("now", "utcnow"):  # `today` calls `time.time`, which is already faked
                methods.enter_context(patch_method(dt.datetime, name, _fake_datetime_method(name)))
            yield
    finally:
        _Installed.depth -= 1
        uuid_globals.update(_node=node, _generate_time_safe=generate)


@contextmanager
def seeded_random(seed: int) -> Generator[None]:
    """Seed the `random` module for the duration of the block, then restore its state."""
    before = random.getstate()
    random.seed(seed)
    vars(uuid)["_last_timestamp"] = None
    try:
        yield
    finally:
        random.setstate(before)
