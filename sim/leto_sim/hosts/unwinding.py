"""The ending of a thread after the run, even if its program catches every exception."""

import sys
from collections import Counter
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from leto_sim.hosts.errors import Killed
from leto_sim.hosts.frames import is_internal

_REPEATS_BEFORE_FORCE: Final = 5
_REPEATS_MAX: Final = 20
_ATTEMPTS_MAX: Final = 1_000


class Unwinding:
    """The attempts to end one thread, by raising `Killed` whenever it waits."""

    def __init__(self) -> None:
        self._attempts = Counter[object]()  # by the stack of the wait

    def prepare_attempt(self) -> bool:
        """Count an attempt of the calling thread, and return False if more are of no use.

        A thread that returns to the same wait is in a loop that catches `Killed`. Each further line
        of its program then raises `Killed` too, which includes the lines of that handler.
        """
        frames = [frame for frame, _ in walk_stack(sys._getframe())]  # noqa: SLF001 - documented
        stack = tuple([frame.f_lasti for frame in frames])
        self._attempts[stack] += 1
        if self._attempts[stack] > _REPEATS_MAX or self._attempts.total() > _ATTEMPTS_MAX:
            return False
        if self._attempts[stack] > _REPEATS_BEFORE_FORCE:
            sys.setprofile(_keep_raising)
        return True


def _keep_raising(frame: FrameType, event: str, _argument: object) -> None:
    """Trace the frame to which a function returns. Python removes a tracer once it has raised."""
    if event == "return" and frame.f_back is not None and not is_internal(frame.f_back):
        frame.f_back.f_trace = _raise_at_line
        sys.settrace(lambda *_: None)


def _raise_at_line(_frame: FrameType, event: str, _argument: object) -> Any:  # noqa: ANN401
    if event == "line":
        raise Killed
