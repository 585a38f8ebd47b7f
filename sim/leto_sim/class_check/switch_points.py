"""The points in a call at which another thread can run.

CPython with the GIL switches threads at the start of a function, at a backward jump, and in or
after a call, which includes every lock and system call. Installed packages and the standard library
may rely on that. The user's own code also has a point before each line and each assignment to a
shared variable, as it would in a free-threaded Python.

A long loop takes simulated time here, because it may be waiting for the other thread.

`hosts.tracing` cannot find these points: it reports only whole lines, to keep random runs fast.
"""

import dis
import sys
import time
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any, Final, TypeAlias

from leto_sim.hosts.current import outside
from leto_sim.hosts.frames import package_of
from leto_sim.hosts.isolation.marshalling import is_user_module
from leto_sim.hosts.points import is_called_by_c

_Tracer: TypeAlias = Callable[[FrameType, str, Any], Any]

_IS_PYTHON_3_12: Final = sys.version_info[:2] == (3, 12)
_VISITS_MAX: Final = 3  # of one point from one caller, so that loops stay cheap
_ROUNDS_PER_SLEEP: Final = 1_000
_SLEEP_STEP_S: Final = 0.0001  # by which each sleep of a loop is longer than the previous one
_OPAQUE_PACKAGES: Final = {"_frozen_importlib", "importlib", "leto_sim", "threading"}
_CALLS: Final = {"BEFORE_WITH", "CALL", "CALL_FUNCTION_EX", "CALL_KW", "RESUME"}
_STORES: Final = {"STORE_ATTR", "STORE_DEREF", "STORE_GLOBAL", "STORE_SLICE", "STORE_SUBSCR"}


class SwitchPoints:
    """The points of one call.

    Args:
        wanted: The number of the point at which to call `switch`, if any.
        switch: Lets the other thread run. It gets the interrupted frame.

    Attributes:
        with_gil: For each point so far, whether CPython with the GIL can switch there.
    """

    def __init__(self, wanted: int | None, switch: Callable[[FrameType], None]) -> None:
        self.with_gil: list[bool] = []
        self._wanted, self._switch = wanted, switch
        self._visits = Counter[tuple[object, ...]]()
        self._sleep_count = 0

    def trace(self, call: Callable[[], object]) -> object:
        """Make the call. Meanwhile, a coverage tool does not see this thread."""
        other = sys.gettrace()
        if _IS_PYTHON_3_12:  # it reports opcodes only if some frame has asked before `settrace`
            _finished_frame().f_trace_opcodes = True
        sys.settrace(_guarded(self._on_call))
        try:
            return call()
        finally:
            sys.settrace(other)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:  # noqa: ANN401
        caller = frame.f_back
        if caller is None or package_of(frame) in _OPAQUE_PACKAGES or is_called_by_c(frame):
            return None
        is_outermost = str(caller.f_globals.get("__name__")).startswith("leto_sim.class_check.")
        if caller.f_trace is None and not is_outermost:  # something opaque has called it
            return None
        module = str(frame.f_globals.get("__name__"))
        with outside():
            points = _points_of(frame.f_code, is_own=module == "__main__" or is_user_module(module))
        call_site = frame.f_code, caller.f_code, caller.f_lasti

        def on_event(frame: FrameType, event: str, _argument: object) -> None:
            if event == "opcode" and (offset := frame.f_lasti) in points:
                self._visits[call_site, offset] += 1
                if self._visits[call_site, offset] <= _VISITS_MAX:
                    self.with_gil.append(points[offset])
                    if len(self.with_gil) - 1 == self._wanted:
                        self._switch(frame)
                elif self._visits[call_site, offset] // _ROUNDS_PER_SLEEP > self._sleep_count:
                    self._sleep_count += 1
                    time.sleep(self._sleep_count * _SLEEP_STEP_S)

        frame.f_trace, frame.f_trace_opcodes = _guarded(on_event), True
        return frame.f_trace


def _guarded(tracer: _Tracer) -> _Tracer:
    """Return a tracer whose frames stop asking for opcodes before they can run without it.

    Python 3.12 crashes in such a frame if another thread is traced. A generator can move to
    another thread, and Python removes a thread's tracer once it has raised.
    """
    if not _IS_PYTHON_3_12:
        return tracer

    def on_event(frame: FrameType, event: str, argument: object) -> object:
        if event == "return":
            frame.f_trace_opcodes = False
        try:
            return tracer(frame, event, argument)
        except BaseException:
            caller: FrameType | None = frame
            while caller is not None:  # without calls, because the stack may be full
                caller.f_trace_opcodes = False
                caller = caller.f_back
            raise

    return on_event


def _finished_frame() -> FrameType:
    return sys._getframe()  # noqa: SLF001 - documented


@lru_cache(maxsize=4_096)
def _points_of(code: CodeType, *, is_own: bool) -> dict[int, bool]:
    """Return the offset of each point in some code, and whether the GIL allows a switch there."""
    points = dict.fromkeys((offset for offset, _ in dis.findlinestarts(code) if is_own), False)
    for previous, instruction in pairwise(dis.get_instructions(code)):
        name = instruction.opname
        if previous.opname in _CALLS or "JUMP_BACKWARD" in name:
            points[instruction.offset] = True
        elif is_own and name in _STORES:
            points[instruction.offset] = False
    return points
