"""The two ways in which a run ends without a verdict: an error of the simulator, and a signal.

Both are recorded here when they happen, and raised after the clean-up. So it does not matter which
code catches an exception meanwhile, or whether the run has already passed or failed.

1. An exception in a `simulator_step` ends the run with `SimulatorError`.
2. The exception of a real signal's handler, such as a test's timeout or Ctrl-C, waits until the
   simulator has restored the modules, the working directory and the real functions. It is raised
   at once only if the signal comes again, or if that takes too long.
"""

import signal
import threading
from _thread import start_new_thread
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from types import FrameType
from typing import Final

from leto_sim.hosts.current import outside
from leto_sim.hosts.errors import OutsideTheWorld, SimulatorError, Stuck, TookTooLong
from leto_sim.world.result import PropertyViolated, SimulationFailed

SIGNAL_DELAY_MAX_S = 20.0
_SIGNALS: Final = ("SIGALRM", "SIGINT", "SIGPROF", "SIGTERM", "SIGVTALRM")
_VERDICTS: Final = (OutsideTheWorld, PropertyViolated, SimulationFailed, Stuck, TookTooLong)


class Interrupted(BaseException):
    """The stand-in for a signal handler's exception, which no search mistakes for a failure."""


class _Run:
    stop: Callable[[], None] | None = None
    error: SimulatorError | None = None


class _Signals:
    are_deferred = False
    error: BaseException | None = None


@contextmanager
def abortable_run(stop: Callable[[], None]) -> Generator[None]:
    """Wrap a run with its set-up and clean-up. `stop` must keep any further event from running."""
    with deferring_signals():
        outer = _Run.stop, _Run.error
        _Run.stop, _Run.error = stop, None
        try:
            raise_if_interrupted()
            yield
        finally:
            error = _Run.error
            _Run.stop, _Run.error = outer
            if error is not None:
                raise error


# --- Errors of the simulator ---


def report_simulator_error(cause: BaseException, activity: str) -> SimulatorError:
    """Stop the current run because the simulator has failed, and return the run's error."""
    error = _Run.error
    if error is None:
        error = SimulatorError(
            f"Leto's simulator has failed while {activity}, so this run says nothing about your"
            f" code: {type(cause).__name__}: {cause}"
        )
        error.__cause__ = cause
    if _Run.stop is not None:
        _Run.error = error
        _Run.stop()
    return error


def is_simulator_error(error: BaseException) -> bool:
    """Return whether the simulator is to blame for an exception that its own code has raised."""
    return isinstance(error, Exception) and not isinstance(error, _VERDICTS)


class simulator_step:  # noqa: N801 - used like a function, but faster than `contextmanager`
    """A context manager for the simulator's own work, which no program's mistake can make fail.

    Args:
        activity: What the block does, such as "killing a process".
        passes: The exceptions that are the program's nevertheless.
    """

    __slots__ = ("_activity", "_passes")

    def __init__(self, activity: str, *passes: type[Exception]) -> None:
        self._activity, self._passes = activity, passes

    def __enter__(self) -> None: ...

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None and not isinstance(error, self._passes) and is_simulator_error(error):
            raise report_simulator_error(error, self._activity)


# --- Real signals ---


@contextmanager
def deferring_signals() -> Generator[None]:
    """Raise the exception of a signal's handler only at the end of the outermost such block."""
    if threading.current_thread() is not _real_main_thread():  # no handler runs in this thread
        yield
    elif _Signals.are_deferred:
        try:
            yield
        finally:
            raise_if_interrupted()
    else:
        try:
            with ExitStack() as stack:
                _Signals.are_deferred = True
                for name in _SIGNALS:
                    _wrap_handler(signal.Signals[name], stack)
                yield
        finally:
            error, _Signals.error, _Signals.are_deferred = _Signals.error, None, False
            if error is not None:
                raise error from None


def raise_if_interrupted() -> None:
    if _Signals.error is not None:
        raise Interrupted


def _real_main_thread() -> threading.Thread:
    with outside():
        return threading.main_thread()


def _wrap_handler(number: int, stack: ExitStack) -> None:
    if callable(handler := signal.getsignal(number)):
        stack.callback(signal.signal, number, handler)
        signal.signal(number, partial(_call_handler, handler, stack))


def _call_handler(
    handler: Callable[[int, FrameType | None], object],
    stack: ExitStack,
    number: int,
    frame: FrameType | None,
) -> None:
    raise_if_interrupted()
    with outside():
        try:
            handler(number, frame)
        except BaseException as error:  # noqa: BLE001 - `deferring_signals` raises it
            _Signals.error = error
            if _Run.stop is not None:
                _Run.stop()
            stack.callback(_repeat_later(number))


def _repeat_later(number: int) -> Callable[[], None]:
    """Send a signal to the calling thread after the delay; return a function that cancels that."""
    target, pending = threading.get_ident(), threading.Lock()

    def repeat() -> None:
        if not pending.acquire(timeout=SIGNAL_DELAY_MAX_S):
            signal.pthread_kill(target, number)

    pending.acquire()
    start_new_thread(repeat, ())  # the interrupted code may hold a lock of `threading`
    return pending.release
