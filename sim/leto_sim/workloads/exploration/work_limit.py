"""A limit on the work of a call, because a script may lead a command into an endless loop.

For example, a command may catch up period by period, after a month with a period of 1 ms.
Work is counted in lines and calls, so the outcome does not depend on the speed of the computer. A
loop within one C function has neither. So during the call, the program's modules get another
`range`, from which nearly all such loops take their count.

Code outside the machine's methods may set itself up on first use, for example by filling a table.
An interruption could leave that table incomplete for all later tests. So such code may go far
beyond the limit, and a call that has finished late is repeated.
"""

import gc
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, TypeAlias, TypeVar

from leto.replicated import Machine
from leto_sim.workloads.exploration.limited_range import ITEMS_MAX, limit_range

_LINES_MAX: Final = 50_000  # a test repeats a call thousands of times, and copies what it stores
_SET_UP_LINES_MAX: Final = 2_000_000
# Their lines are many and slow to trace, and an interruption could damage their global state.
_LIBRARIES: Final = sys.stdlib_module_names | {"leto", "leto_sim"}

ResultT = TypeVar("ResultT")
_TraceFunction: TypeAlias = Callable[[FrameType, str, object], Any]


class TooMuchWork(BaseException):
    """The end of a call, whose machine must be discarded. `except Exception` does not catch it."""


class FinishedLate(TooMuchWork):
    """The error for a call that has exceeded the limit, but has run to its end."""


def repeat_if_late(attempt: Callable[[], ResultT]) -> ResultT:
    """Call `attempt`, and once more if its first work may have been a set-up."""
    try:
        return attempt()
    except FinishedLate:
        return attempt()


def call_with_work_limit(
    function: Callable[..., object], /, *arguments: object, **keywords: object
) -> object:
    """Call `function`, or raise `TooMuchWork`. Another tracer, such as coverage's, misses it."""
    other, was_gc_enabled, tracer = sys.gettrace(), gc.isenabled(), _Tracer()
    gc.disable()  # a finalizer would swallow the exception
    sys.settrace(tracer.on_call)
    try:
        result = function(*arguments, **keywords)
    except Exception:
        if tracer.lines <= _LINES_MAX:
            raise
    else:
        if tracer.lines <= _LINES_MAX:
            return result
    finally:
        sys.settrace(other)
        for names in tracer.patched_globals:
            del names["range"]
        if was_gc_enabled:
            gc.enable()
    raise FinishedLate


class _Tracer:
    """The counter of one call's work. Its methods `on_…` are trace functions."""

    def __init__(self) -> None:
        self.lines = 0
        self.patched_globals: list[dict[str, Any]] = []
        self._method_lines = 0  # of the machine's own methods
        self._is_importing = False  # only the first call in a process pays for an import

    def add_lines(self, count: int) -> None:
        self.lines += count
        if self.lines > _SET_UP_LINES_MAX:
            raise TooMuchWork

    def on_call(self, frame: FrameType, _event: str, _argument: object) -> _TraceFunction | None:
        if self._is_importing:
            return None
        if frame.f_code.co_name == "<module>":
            self._is_importing = True
            return self._on_import_event
        module = str(frame.f_globals.get("__name__"))
        if module != limit_range.__module__:  # the real `range` has no frames
            self.lines += 1
        if module.partition(".")[0] in _LIBRARIES:
            return None
        if "range" in frame.f_code.co_names and "range" not in frame.f_globals:
            frame.f_globals["range"] = _RANGE
            self.patched_globals.append(frame.f_globals)
        return self._on_method_event if _is_method_of_machine(frame) else self._on_event

    def _on_event(self, _frame: FrameType, event: str, _argument: object) -> object:
        if event == "line":
            self.add_lines(1)
        return self._on_event

    def _on_method_event(self, _frame: FrameType, event: str, _argument: object) -> object:
        if event == "line":
            self.add_lines(1)
            self._method_lines += 1
            if self._method_lines > _LINES_MAX:
                raise TooMuchWork
        return self._on_method_event

    def _on_import_event(self, _frame: FrameType, event: str, _argument: object) -> object:
        self._is_importing = event != "return"
        return self._on_import_event


def _is_method_of_machine(frame: FrameType) -> bool:
    code = frame.f_code
    first = frame.f_locals.get(code.co_varnames[0]) if code.co_argcount else None
    return issubclass(type(first), Machine)  # `isinstance` could run a proxy's `__class__`


def _count_items_of_range() -> None:
    # A cache of the program may have kept a range beyond its call.
    if isinstance(tracer := getattr(sys.gettrace(), "__self__", None), _Tracer):
        tracer.add_lines(ITEMS_MAX)


_RANGE: Final = limit_range(_count_items_of_range)
