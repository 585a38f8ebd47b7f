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
from typing import Any, Final

from leto_sim.hosts.current import outside
from leto_sim.hosts.frames import package_of
from leto_sim.hosts.isolation.marshalling import is_user_module
from leto_sim.hosts.points import is_called_by_c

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
        sys._getframe().f_trace_opcodes = True  # noqa: SLF001 - or Python 3.12 reports none
        sys.settrace(self._on_call)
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

        frame.f_trace, frame.f_trace_opcodes = on_event, True
        return on_event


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
