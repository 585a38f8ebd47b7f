"""A limit on the work of a call, because a script may lead a command into an endless loop.

For example, a command may catch up period by period, after a month with a period of 1 ms.
Work is counted in lines and calls, so the outcome does not depend on the speed of the computer. A
loop within one C function, such as `sum(range(count))`, is not seen.
"""

import gc
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

_LINES_MAX: Final = 50_000  # a test repeats a call thousands of times, and copies what it stores
# Their lines are many and slow to trace, and an interruption could damage their global state.
_LIBRARIES: Final = sys.stdlib_module_names | {"leto", "leto_sim"}


class TooMuchWork(BaseException):
    """The end of a call, whose machine must be discarded. `except Exception` does not catch it."""


def call_with_work_limit(
    function: Callable[..., object], /, *arguments: object, **keywords: object
) -> object:
    """Call `function`, or raise `TooMuchWork`. Another tracer, such as coverage's, misses it."""
    other, was_gc_enabled = sys.gettrace(), gc.isenabled()
    gc.disable()  # a finalizer would swallow the exception
    sys.settrace(_new_tracer())
    try:
        return function(*arguments, **keywords)
    finally:
        sys.settrace(other)
        if was_gc_enabled:
            gc.enable()


def _new_tracer() -> Callable[[FrameType, str, object], Any]:
    lines_left = _LINES_MAX
    is_importing = False  # only the first call in a process pays for an import

    def on_call(frame: FrameType, _event: str, _argument: object) -> object:
        nonlocal lines_left, is_importing
        if is_importing:
            return None
        if frame.f_code.co_name == "<module>":
            is_importing = True
            return on_import_event
        lines_left -= 1
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        return None if package in _LIBRARIES else on_event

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
