"""The `while` loops of a program, in which a thread may spin until another one sets a variable.

Python would switch threads there. Their rounds are therefore counted, and after many the thread
lets time pass; see `SimulatedThread.on_round`. A loop is *idle* if it only tests a condition.
"""

import dis
import linecache
import re
from collections.abc import Mapping
from functools import lru_cache
from itertools import pairwise
from types import CodeType
from typing import Final

_OTHER_LOOPS: Final = {"FOR_ITER", "GET_ANEXT", "SEND"}  # the starts of `for` and `await`
_CALLS: Final = {"CALL", "CALL_FUNCTION_EX", "CALL_KW"}
_BACKWARD_JUMPS: Final = {
    number
    for name, number in dis.opmap.items()
    if "JUMP_BACKWARD" in name and name != "JUMP_BACKWARD_NO_INTERRUPT"
}
_WHILE: Final = re.compile(r"\s*while\b")


@lru_cache(maxsize=8_192)
def find_while_loops(code: CodeType) -> Mapping[int, bool]:
    """Return the line at which each round of a `while` loop begins, and whether it is idle."""
    loops: dict[int, bool] = {}
    if _BACKWARD_JUMPS.isdisjoint(code.co_code[::2]):  # disassembling is slow
        return loops
    instructions = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
    for jump in instructions:
        if jump.opcode in _BACKWARD_JUMPS:
            body = [one for one in instructions if jump.argval <= one.offset <= jump.offset]
            line = body[0].positions and body[0].positions.lineno
            if line and body[0].opname not in _OTHER_LOOPS:
                loops[line] = loops.get(line, True) and _is_idle([one.opname for one in body])
    return loops


def _is_idle(names: list[str]) -> bool:
    """Return whether instructions neither assign anything, nor make a call only for its effect."""
    return not any(
        name.startswith(("STORE_", "DELETE_", "YIELD_")) or (name in _CALLS and after == "POP_TOP")
        for name, after in pairwise(names)
    )


@lru_cache(maxsize=1_024)
def has_while_statement(path: str) -> bool:
    return any(map(_WHILE.match, linecache.getlines(path)))
