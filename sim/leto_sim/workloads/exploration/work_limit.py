"""A limit on the work of a call, because a script may lead a command into an endless loop.

For example, a command may catch up period by period, after a month with a period of 1 ms.
Work is counted in lines and calls, so the outcome does not depend on the speed of the computer. A
loop within one C function has neither. So during the call, the program's modules get another
`range`, from which nearly all such loops take their count.
"""

import gc
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from leto_sim.workloads.exploration.limited_range import limit_range

_LINES_MAX: Final = 50_000  # a test repeats a call thousands of times, and copies what it stores
# Their lines are many and slow to trace, and an interruption could damage their global state.
_LIBRARIES: Final = sys.stdlib_module_names | {"leto", "leto_sim"}


class TooMuchWork(BaseException):
    """The end of a call, whose machine must be discarded. `except Exception` does not catch it."""


def _interrupt() -> None:
    # A cache of the program may have kept a range beyond its call.
    if getattr(sys.gettrace(), "__module__", None) == __name__:
        raise TooMuchWork


_RANGE: Final = limit_range(_interrupt)


def call_with_work_limit(
    function: Callable[..., object], /, *arguments: object, **keywords: object
) -> object:
    """Call `function`, or raise `TooMuchWork`. Another tracer, such as coverage's, misses it."""
    other, was_gc_enabled = sys.gettrace(), gc.isenabled()
    gc.disable()  # a finalizer would swallow the exception
    patched_globals: list[dict[str, Any]] = []
    sys.settrace(_new_tracer(patched_globals))
    try:
        return function(*arguments, **keywords)
    finally:
        sys.settrace(other)
        for names in patched_globals:
            del names["range"]
        if was_gc_enabled:
            gc.enable()


def _new_tracer(patched_globals: list[dict[str, Any]]) -> Callable[[FrameType, str, object], Any]:
    lines_left = _LINES_MAX
    is_importing = False  # only the first call in a process pays for an import

    def on_call(frame: FrameType, _event: str, _argument: object) -> object:
        nonlocal lines_left, is_importing
        if is_importing:
            return None
        if frame.f_code.co_name == "<module>":
            is_importing = True
            return on_import_event
        module = str(frame.f_globals.get("__name__"))
        if module != limit_range.__module__:  # the real `range` has no frames
            lines_left -= 1
        if module.partition(".")[0] in _LIBRARIES:
            return None
        if "range" in frame.f_code.co_names and "range" not in frame.f_globals:
            frame.f_globals["range"] = _RANGE
            patched_globals.append(frame.f_globals)
        return on_event

    def on_event(_frame: FrameType, event: str, _argument: object) -> object:
        nonlocal lines_left
        if event == "line" and (lines_left := lines_left - 1) < 0:
            raise TooMuchWork
        return on_event

    def on_import_event(_frame: FrameType, event: str, _argument: object) -> object:
        nonlocal is_importing
        is_importing = event != "return"
        return on_import_event

    return on_call
