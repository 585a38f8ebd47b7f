"""The observation of the source lines that threads execute, beside coverage tools and debuggers."""

import dis
import sys
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from itertools import pairwise
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from leto_sim.hosts.aborts import simulator_step
from leto_sim.hosts.loops import Loop

# A tracer runs on the program's stack, which the program may have exhausted.
TRACING: Final = simulator_step("tracing a thread", RecursionError)
_MONITORING: Final[Any] = getattr(sys, "monitoring", None)  # new in Python 3.12
_TOOL_IDS: Final = (4, 3)  # those that Python has not assigned to a kind of tool
_STORES: Final = {"STORE_ATTR", "STORE_DEREF", "STORE_GLOBAL", "STORE_SUBSCR"}
_BACKWARD_JUMPS: Final = {number for name, number in dis.opmap.items() if "JUMP_BACKWARD" in name}


class Selected(NamedTuple):
    """The lines to report in some code, the offsets of single instructions, and its `loops`."""

    lines: Collection[int] = ()
    offsets: Collection[int] = ()
    loops: Mapping[int, Loop] = {}


@lru_cache(maxsize=8_192)
def find_updates(code: CodeType) -> Collection[int]:
    """Return the offset after the call in each statement like `d[key] = d.get(key) + 1`.

    CPython can switch threads there, between reading a shared value and writing it.
    """
    offsets, after_call, has_operator = set[int](), None, False
    if dis.opmap["BINARY_OP"] not in code.co_code[::2]:  # disassembling is slow
        return offsets
    for instruction, following in pairwise(dis.get_instructions(code)):
        name = instruction.opname
        if name in {"CALL", "CALL_KW"}:
            after_call = following.offset
        elif name == "BINARY_OP" and instruction.argrepr != "[]":
            has_operator = True
        elif name.startswith(("STORE_", "POP_")):  # the end of a statement or condition
            if name in _STORES and has_operator and after_call is not None:
                offsets.add(after_call)
            after_call, has_operator = None, False
    return offsets


@lru_cache(maxsize=4_096)
def contains_loop(bytecode: bytes) -> bool:
    return not _BACKWARD_JUMPS.isdisjoint(bytecode[::2])


@lru_cache(maxsize=8_192)
def _line_at(code: CodeType, offset: int) -> int | None:
    return next((line for start, end, line in code.co_lines() if start <= offset < end), None)


class LineTracer:
    """A tracer that reports only selected lines, so that the others cost little.

    Args:
        select: Returns what to report in a frame's code, or None to ignore its whole module.
        on_line: Called before each such line.
        on_instruction: Called before each such instruction.
        on_round: Called before each round of such a loop.

    Attributes:
        is_blocked: Whether other tools have left no way to trace.
    """

    def __init__(
        self,
        select: Callable[[FrameType], Selected | None],
        on_line: Callable[[FrameType], None],
        on_instruction: Callable[[FrameType], None],
        on_round: Callable[[Loop], None],
    ) -> None:
        self.is_blocked = False
        self._select, self._on_line, self._on_instruction = select, on_line, on_instruction
        self._on_round = on_round
        self._ignored_modules: set[str | None] = set()
        self._selected: dict[int, Selected] = {}  # by the ID of the code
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
            for code in self._codes:
                if self._selected[id(code)].offsets:
                    _MONITORING.set_local_events(self._tool_id, code, 0)
            events = _MONITORING.events
            for event in (events.LINE, events.JUMP, events.INSTRUCTION, events.PY_START):
                _MONITORING.register_callback(self._tool_id, event, None)
            _MONITORING.free_tool_id(self._tool_id)
        self._selected.clear()
        self._codes.clear()

    def _selected_in(self, frame: FrameType) -> Selected:
        code = frame.f_code
        selected = self._selected.get(id(code))
        if selected is None:
            with TRACING:
                selected = self._select(frame)
            if selected is None:
                self._ignored_modules.add(frame.f_globals.get("__name__"))
            selected = self._selected[id(code)] = selected or Selected()
            self._codes.append(code)
            if selected.offsets and self._tool_id is not None:
                _MONITORING.set_local_events(self._tool_id, code, _MONITORING.events.INSTRUCTION)
        return selected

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
        _MONITORING.register_callback(
            self._tool_id, _MONITORING.events.INSTRUCTION, self._on_instruction_event
        )
        _MONITORING.register_callback(self._tool_id, _MONITORING.events.JUMP, self._on_jump_event)
        events = _MONITORING.events
        _MONITORING.register_callback(self._tool_id, events.PY_START, self._on_start_event)
        _MONITORING.restart_events()  # the previous seed has switched other lines off
        _MONITORING.set_events(self._tool_id, events.LINE | events.JUMP | events.PY_START)

    def _on_start_event(self, code: CodeType, offset: int) -> object:
        """Stay on for a one-line function. Otherwise Python 3.13 and later omit its line."""
        lines = self._selected_in(sys._getframe(1)).lines  # noqa: SLF001 - documented
        first = code.co_firstlineno
        return (
            None if first in lines and _line_at(code, offset + 2) == first else _MONITORING.DISABLE
        )

    def _on_line_event(self, _code: CodeType, line: int) -> object:
        return self._report_line(sys._getframe(1), line)  # noqa: SLF001 - documented

    def _report_line(self, frame: FrameType, line: int) -> object:
        lines, _, loops = self._selected_in(frame)
        if line in loops:
            self._on_round(loops[line])
        if line not in lines:
            return None if line in loops else _MONITORING.DISABLE
        with TRACING:
            self._on_line(frame)
        return None

    def _on_jump_event(self, code: CodeType, source: int, target: int) -> object:
        """Report each round of a loop within one line, such as a comprehension, like `settrace`."""
        line = _line_at(code, source)  # in Python 3.12, the frame already has the target's line
        if target > source or line is None or _line_at(code, target) != line:
            return _MONITORING.DISABLE
        return self._report_line(sys._getframe(1), line)  # noqa: SLF001 - documented

    def _on_instruction_event(self, code: CodeType, offset: int) -> object:
        if offset not in self._selected[id(code)].offsets:
            return _MONITORING.DISABLE
        with TRACING:
            self._on_instruction(sys._getframe(1))  # noqa: SLF001 - documented
        return None

    # --- With `sys.settrace`, on Python 3.11 ---

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:  # noqa: ANN401
        # `id` and `f_code` are slow, because each raises an audit event.
        if frame.f_globals.get("__name__") in self._ignored_modules:
            return None
        lines, offsets, loops = self._selected_in(frame)
        if offsets:
            frame.f_trace_opcodes = True
        elif not lines and not loops:
            return None

        def on_event(frame: FrameType, event: str, _argument: object) -> None:
            if loops and event == "line" and frame.f_lineno in loops:
                self._on_round(loops[frame.f_lineno])
            if event == "line" and frame.f_lineno in lines:
                with TRACING:
                    self._on_line(frame)
            elif event == "opcode" and frame.f_lasti in offsets:
                with TRACING:
                    self._on_instruction(frame)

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


def call_without_settrace(function: Callable[[], None]) -> None:
    """Call a function during which another thread may install a tracer, such as coverage's.

    Python 3.11 raises an error if two threads are in `sys.settrace` at once, and `_TwoTracers` may
    call it for each frame.
    """
    tracer = sys.gettrace()
    if not isinstance(tracer, _TwoTracers):
        function()
        return
    sys.settrace(None)
    try:
        function()
    finally:
        sys.settrace(tracer)


def _combine(other: Callable[..., Any] | None, own: Callable[..., Any] | None) -> Any:  # noqa: ANN401
    """Return a trace function for one frame that calls both of these."""
    if other is None or own is None:
        return other or own
    current = other

    def on_event(frame: FrameType, event: str, argument: object) -> None:
        nonlocal current
        if event != "opcode":  # the other tool has not asked for these
            current = current(frame, event, argument) or current
        own(frame, event, argument)

    return on_event
