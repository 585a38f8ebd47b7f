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
from leto_sim.programs.copies import IN_C, is_standard
from leto_sim.programs.places import bound_methods, everywhere, method_replaced

_REFUSED: Final = {  # by the interpreter's audit events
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
_CLOCKS: Final = {"now", "today", "utcnow", "uuid1", "uuid4", "uuid6", "uuid7"}  # and dice
_NODE: Final = 0x02_00_00_00_00_01  # the network card, for `uuid.uuid1`; a local address


Handler: TypeAlias = Callable[[int, None], object] | int | None  # as `signal.signal` has it


class OutsideTheWorld(Exception):
    """A simulated program wanted something that no seed decides."""


class Running(Protocol):
    """The program that runs just now."""

    name: str
    dice: Random

    @property
    def memory(self) -> AbstractContextManager[object]: ...

    @property
    def now_us(self) -> Micros: ...

    @property
    def unix_us(self) -> Micros: ...

    def sleep(self, for_us: Micros) -> None: ...

    def refuse(self, what: str) -> NoReturn: ...

    def set_signal(self, number: int, handler: Handler) -> Handler: ...

    def get_signal(self, number: int) -> Handler: ...

    def signal_itself(self, number: int) -> None: ...


class _Now:
    program: Running | None = None
    thread = 0


_now = _Now()


def running() -> Running | None:
    """The simulated program that runs in this thread, if one does."""
    return _now.program if _now.thread == get_ident() else None


@contextmanager
def run_as(program: Running) -> Generator[None]:
    """What is called in this block belongs to that program."""
    before = _now.program, _now.thread
    with program.memory:
        _now.program, _now.thread = program, get_ident()
        try:
            yield
        finally:
            _now.program, _now.thread = before


class StandIn:
    """Takes the place of a function. No function itself: as a class attribute it binds no object."""

    def __init__(self, real: Callable[..., Any], simulated: Callable[..., Any]) -> None:
        update_wrapper(self, real)
        self.real = real
        self._simulated = simulated

    def __call__(self, *arguments: Any, **options: Any) -> Any:  # noqa: ANN401 - as the real one
        program = _now.program
        if program is None or _now.thread != get_ident():
            return self.real(*arguments, **options)
        return self._simulated(program, *arguments, **options)

    def __reduce__(self) -> str:
        return self.real.__qualname__  # a pickle names it, as it does the real one


def refusing(what: str) -> Callable[..., NoReturn]:
    def refuse(program: Running, *_arguments: object, **_options: object) -> NoReturn:
        program.refuse(what)

    return refuse


def _at(program: Running, seconds: float | None) -> float:
    return program.unix_us / 1e6 if seconds is None else seconds


def _of_datetime(name: str) -> object:
    real = vars(dt.datetime)[name]

    def now(kind: type[dt.datetime], *arguments: Any, **options: Any) -> object:  # noqa: ANN401
        program = running()
        if program is None:
            return real.__get__(None, kind)(*arguments, **options)
        if name == "utcnow":
            return kind.fromtimestamp(program.unix_us / 1e6, dt.UTC).replace(tzinfo=None)
        return kind.fromtimestamp(program.unix_us / 1e6, *arguments, **options)

    return classmethod(now)


def _kill(program: Running, pid: int, number: int) -> None:
    if pid != os.getpid():
        program.refuse("a signal for another process")
    program.signal_itself(number)


def _clock(program: Running, clock: int) -> float:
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
    (time.localtime, lambda program, at=None: _localtime(_at(program, at))),
    (time.gmtime, lambda program, at=None: _gmtime(_at(program, at))),
    (time.ctime, lambda program, at=None: _asctime(_localtime(_at(program, at)))),
    (time.asctime, lambda program, t=None: _asctime(t or _localtime(_at(program, None)))),
    (
        time.strftime,
        lambda program, form, t=None: _strftime(form, t or _localtime(_at(program, t))),
    ),
    (time.sleep, lambda program, seconds: program.sleep(round(seconds * 1e6))),
    (os.urandom, lambda program, size: program.dice.randbytes(size)),
    (os.kill, _kill),
    (os._exit, refusing("os._exit, which would end the test")),
    (os.abort, refusing("os.abort, which would end the test")),
    (socket.gethostname, lambda program: program.name),
    (signal.signal, lambda program, number, handler: program.set_signal(number, handler)),
    (signal.getsignal, lambda program, number: program.get_signal(number)),
    (signal.raise_signal, lambda program, number: program.signal_itself(number)),
    # no audit event before Python 3.12
    (start_new_thread, refusing(_REFUSED["_thread.start_new_thread"])),
)
_ON_UNIX: Final[Mapping[ModuleType, Mapping[str, Callable[..., Any]]]] = {  # Windows lacks them
    time: {
        "clock_gettime": _clock,
        "clock_gettime_ns": lambda program, clock: round(_clock(program, clock) * 1e6) * 1000,
    },
    signal: {
        name: refusing(f"signal.{name}")
        for name in ("alarm", "pause", "pthread_kill", "setitimer", "sigtimedwait", "sigwait")
    },
}

_STAND_INS: Final = [
    StandIn(real, simulated)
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


def _all_stand_ins() -> Sequence[StandIn]:
    """Those above, and others for what loaded code holds of `datetime`, and for clocks in C."""
    found = list(_STAND_INS)
    for kind in (dt.datetime, dt.date):
        for now in bound_methods(kind, _CLOCKS):
            ask = partial(getattr, kind, now.__name__)
            found.append(StandIn(now, lambda _program, *tz, ask=ask: ask()(*tz)))
    for module in list(sys.modules.values()):
        if not str(getattr(module, "__file__", "")).endswith(IN_C) or is_standard(module):
            continue
        found += [
            StandIn(value, refusing(f"{module.__name__}.{name}, which is written in C"))
            for name, value in vars(module).items()
            if name in _CLOCKS and isinstance(value, BuiltinMethodType)
        ]
    if anyio := sys.modules.get("anyio.to_thread"):
        found.append(StandIn(anyio.run_sync, _in_executor))
    return found


def _in_executor(
    _program: Running, function: Callable[..., Any], *arguments: object, **_options: object
) -> Future[Any]:
    return get_running_loop().run_in_executor(None, copy_context().run, function, *arguments)


def _audit(event: str, _arguments: object) -> None:
    if _now.program is not None and event in _REFUSED and (program := running()) is not None:
        program.refuse(_REFUSED[event])


class _Installed:
    times = 0
    is_auditing = False


@contextmanager
def stand_ins() -> Generator[None]:
    """Has them stand wherever loaded code has the real ones, until the block ends."""
    if not _Installed.is_auditing:  # there is no way to take it back
        _Installed.is_auditing = True
        sys.addaudithook(_audit)
    if _Installed.times:  # within another such block
        yield
        return
    getters = vars(uuid)
    node, generate = getters["_node"], getters["_generate_time_safe"]
    _Installed.times += 1
    getters.update(_node=_NODE, _generate_time_safe=None)
    try:
        with everywhere(_all_stand_ins, globals()), ExitStack() as methods:
            for name in ("now", "utcnow"):  # `today` asks `time.time`
                methods.enter_context(method_replaced(dt.datetime, name, _of_datetime(name)))
            yield
    finally:
        _Installed.times -= 1
        getters.update(_node=node, _generate_time_safe=generate)


@contextmanager
def seeded_dice(seed: int) -> Generator[None]:
    """The functions of `random` follow the seed in this block, and go on as before behind it."""
    before = random.getstate()
    random.seed(seed)
    vars(uuid)["_last_timestamp"] = None
    try:
        yield
    finally:
        random.setstate(before)
