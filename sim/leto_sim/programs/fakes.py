"""What a simulated program finds in place of the clock and the dice, and what it is refused.

Everything here asks first whether a simulated program runs in this thread just now; for all other
code it does what it always does.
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

_UNSUPPORTED_AUDIT_EVENTS: Final = {  # by the interpreter's audit events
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
}  # and dice
_UUID_NODE: Final = 0x02_00_00_00_00_01  # the network card, for `uuid.uuid1`; a local address


Handler: TypeAlias = Callable[[int, None], object] | int | None  # as `signal.signal` has it


class OutsideTheWorld(Exception):
    """A simulated program wanted something that no seed decides."""


class RunningProgram(Protocol):
    """The program that runs just now."""

    name: str
    rng: Random

    @property
    def isolation(self) -> AbstractContextManager[object]: ...

    @property
    def now_us(self) -> Micros: ...

    @property
    def unix_us(self) -> Micros: ...

    def sleep(self, for_us: Micros) -> None: ...

    def fail_unsupported(self, what: str) -> NoReturn: ...

    def set_signal(self, number: int, handler: Handler) -> Handler: ...

    def get_signal(self, number: int) -> Handler: ...

    def raise_signal(self, number: int) -> None: ...


class _Current:
    program: RunningProgram | None = None
    thread = 0


_current = _Current()


def current_program() -> RunningProgram | None:
    """The simulated program that runs in this thread, if one does."""
    return _current.program if _current.thread == get_ident() else None


@contextmanager
def run_as(program: RunningProgram) -> Generator[None]:
    """What is called in this block belongs to that program."""
    before = _current.program, _current.thread
    with program.isolation:
        _current.program, _current.thread = program, get_ident()
        try:
            yield
        finally:
            _current.program, _current.thread = before


class Fake:
    """Takes the place of a function. No function itself: as a class attribute it binds no object."""

    def __init__(self, real: Callable[..., Any], simulated: Callable[..., Any]) -> None:
        update_wrapper(self, real)
        self.real = real
        self._simulated = simulated

    def __call__(self, *arguments: Any, **options: Any) -> Any:  # noqa: ANN401 - as the real one
        program = _current.program
        if program is None or _current.thread != get_ident():
            return self.real(*arguments, **options)
        return self._simulated(program, *arguments, **options)

    def __reduce__(self) -> str:
        return self.real.__qualname__  # a pickle names it, as it does the real one


def unsupported_function(what: str) -> Callable[..., NoReturn]:
    def refuse(program: RunningProgram, *_arguments: object, **_options: object) -> NoReturn:
        program.fail_unsupported(what)

    return refuse


def _seconds_or_now(program: RunningProgram, seconds: float | None) -> float:
    return program.unix_us / 1e6 if seconds is None else seconds


def _fake_datetime_method(name: str) -> object:
    real = vars(dt.datetime)[name]

    def now(kind: type[dt.datetime], *arguments: Any, **options: Any) -> object:  # noqa: ANN401
        program = current_program()
        if program is None:
            return real.__get__(None, kind)(*arguments, **options)
        if name == "utcnow":
            return kind.fromtimestamp(program.unix_us / 1e6, dt.UTC).replace(tzinfo=None)
        return kind.fromtimestamp(program.unix_us / 1e6, *arguments, **options)

    return classmethod(now)


def _fake_kill(program: RunningProgram, pid: int, number: int) -> None:
    if pid != os.getpid():
        program.fail_unsupported("a signal for another process")
    program.raise_signal(number)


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
    # no audit event before Python 3.12
    (start_new_thread, unsupported_function(_UNSUPPORTED_AUDIT_EVENTS["_thread.start_new_thread"])),
)
_ON_UNIX: Final[Mapping[ModuleType, Mapping[str, Callable[..., Any]]]] = {  # Windows lacks them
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
            for module, functions in _ON_UNIX.items()
            for name, simulated in functions.items()
            if hasattr(module, name)
        ),
    )
]


def _all_fakes() -> Sequence[Fake]:
    """Those above, and others for what loaded code holds of `datetime`, and for clocks in C."""
    found = list(_FAKES)
    for kind in (dt.datetime, dt.date):
        for now in bound_methods(kind, _NONDETERMINISTIC_NAMES):
            ask = partial(getattr, kind, now.__name__)
            found.append(Fake(now, lambda _program, *tz, ask=ask: ask()(*tz)))
    for module in list(sys.modules.values()):
        if not str(getattr(module, "__file__", "")).endswith(
            C_EXTENSION_SUFFIXES
        ) or is_stdlib_module(module):
            continue
        found += [
            Fake(value, unsupported_function(f"{module.__name__}.{name}, which is written in C"))
            for name, value in vars(module).items()
            if name in _NONDETERMINISTIC_NAMES and isinstance(value, BuiltinMethodType)
        ]
    if anyio := sys.modules.get("anyio.to_thread"):
        found.append(Fake(anyio.run_sync, _fake_run_sync))
    return found


def _fake_run_sync(
    _program: RunningProgram, function: Callable[..., Any], *arguments: object, **_options: object
) -> Future[Any]:
    return get_running_loop().run_in_executor(None, copy_context().run, function, *arguments)


def _audit(event: str, _arguments: object) -> None:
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
    """Has them stand wherever loaded code has the real ones, until the block ends."""
    if not _Installed.is_auditing:  # there is no way to take it back
        _Installed.is_auditing = True
        sys.addaudithook(_audit)
    if _Installed.depth:  # within another such block
        yield
        return
    getters = vars(uuid)
    node, generate = getters["_node"], getters["_generate_time_safe"]
    _Installed.depth += 1
    getters.update(_node=_UUID_NODE, _generate_time_safe=None)
    try:
        with patch_everywhere(_all_fakes, globals()), ExitStack() as methods:
            for name in ("now", "utcnow"):  # `today` asks `time.time`
                methods.enter_context(patch_method(dt.datetime, name, _fake_datetime_method(name)))
            yield
    finally:
        _Installed.depth -= 1
        getters.update(_node=node, _generate_time_safe=generate)


@contextmanager
def seeded_random(seed: int) -> Generator[None]:
    """The functions of `random` follow the seed in this block, and go on as before behind it."""
    before = random.getstate()
    random.seed(seed)
    vars(uuid)["_last_timestamp"] = None
    try:
        yield
    finally:
        random.setstate(before)
