"""The observation of the source lines that threads execute, beside coverage tools and debuggers."""

import sys
from collections.abc import Callable, Collection
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final

from leto_sim.hosts.aborts import simulator_step

# A tracer runs on the program's stack, which the program may have exhausted.
TRACING: Final = simulator_step("tracing a thread", RecursionError)
_MONITORING: Final[Any] = getattr(sys, "monitoring", None)  # new in Python 3.12
_TOOL_IDS: Final = (4, 3)  # those that Python has not assigned to a kind of tool


class LineTracer:
    """A tracer that reports only selected lines, so that the others cost little.

    Args:
        select: Returns the lines to report in a frame's code, or None to ignore its whole module.
        on_line: Called before each such line.

    Attributes:
        is_blocked: Whether other tools have left no way to trace.
    """

    def __init__(
        self,
        select: Callable[[FrameType], Collection[int] | None],
        on_line: Callable[[FrameType], None],
    ) -> None:
        self.is_blocked = False
        self._select, self._on_line = select, on_line
        self._ignored_modules: set[str | None] = set()
        self._lines: dict[int, Collection[int]] = {}  # by the ID of the code
        self._codes: list[CodeType] = []  # keeps these IDs valid
        self._tool_id: int | None = None

    def watch_current_thread(self) -> None:
        """Report the lines of the calling thread. Since Python 3.12, this affects all threads."""
        if _MONITORING is not None:
            self._start_monitoring()
            return
        other = sys.gettrace()
        if other == self._on_call or isinstance(other, _TwoTracers):
            return
        for frame, _ in walk_stack(sys._getframe()):  # noqa: SLF001 - documented
            frame.f_trace = _combine(frame.f_trace, self._on_call(frame, "call", None))
        sys.settrace(self._on_call if other is None else _TwoTracers(other, self._on_call))

    def close(self) -> None:
        if self._tool_id is not None:
            _MONITORING.set_events(self._tool_id, 0)
            _MONITORING.register_callback(self._tool_id, _MONITORING.events.LINE, None)
            _MONITORING.free_tool_id(self._tool_id)
        self._lines.clear()
        self._codes.clear()

    def _lines_of(self, frame: FrameType) -> Collection[int]:
        code = frame.f_code
        lines = self._lines.get(id(code))
        if lines is None:
            with TRACING:
                selected = self._select(frame)
            if selected is None:
                self._ignored_modules.add(frame.f_globals.get("__name__"))
            lines = self._lines[id(code)] = selected or ()
            self._codes.append(code)
        return lines

    # --- With `sys.monitoring`, which switches each unselected line off ---

    def _start_monitoring(self) -> None:
        if self._tool_id is not None:
            return
        self._tool_id = next((n for n in _TOOL_IDS if _MONITORING.get_tool(n) is None), None)
        if self._tool_id is None:
            self.is_blocked = True
            return
        _MONITORING.use_tool_id(self._tool_id, "leto_sim")
        _MONITORING.register_callback(self._tool_id, _MONITORING.events.LINE, self._on_line_event)
        _MONITORING.restart_events()  # the previous seed has switched other lines off
        _MONITORING.set_events(self._tool_id, _MONITORING.events.LINE)

    def _on_line_event(self, _code: CodeType, line: int) -> object:
        frame = sys._getframe(1)  # noqa: SLF001 - documented
        if line not in self._lines_of(frame):
            return _MONITORING.DISABLE
        with TRACING:
            self._on_line(frame)
        return None

    # --- With `sys.settrace`, on Python 3.11 ---

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:  # noqa: ANN401
        # `id` and `f_code` are slow, because each raises an audit event.
        if frame.f_globals.get("__name__") in self._ignored_modules:
            return None
        if not (lines := self._lines_of(frame)):
            return None

        def on_event(frame: FrameType, event: str, _argument: object) -> None:
            if event == "line" and frame.f_lineno in lines:
                with TRACING:
                    self._on_line(frame)

        return on_event


class _TwoTracers:
    """A function for `sys.settrace` that also serves the tool which was there first."""

    def __init__(self, other: Callable[..., Any], own: Callable[..., Any]) -> None:
        self._other, self._own = other, own

    def __call__(self, frame: FrameType, event: str, argument: object) -> Any:  # noqa: ANN401
        other = self._other(frame, event, argument)
        if (installed := sys.gettrace()) is not self:  # coverage installs itself at each call
            self._other = installed or self._other
            sys.settrace(self)
        return _combine(other, self._own(frame, event, argument))


def _combine(other: Callable[..., Any] | None, own: Callable[..., Any] | None) -> Any:  # noqa: ANN401
    """Return a trace function for one frame that calls both of these."""
    if other is None or own is None:
        return other or own
    current = other

    def on_event(frame: FrameType, event: str, argument: object) -> None:
        nonlocal current
        current = current(frame, event, argument) or current
        own(frame, event, argument)

    return on_event
