"""The `while` loops of a program, in which a thread may spin until another one sets a variable.

Python would switch threads there. Their rounds are therefore counted, and after many the thread
lets time pass; see `SimulatedThread.on_round`. A loop is *idle* if it only tests a condition.

Counting needs a tracer, which makes Python 3.11 about twice as slow. So threads that are not traced
for their stalls get one only if the source of the code that starts them seems able to spin.
"""

import ast
import dis
import linecache
import re
import warnings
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
# The usual names of functions that block, or that read the clock, in which time passes anyway.
_WAITING: Final = re.compile(
    r"accept|join|monotonic|perf_counter|readline|recv\w*|result|select|sleep|time|wait\w*"
)
# The usual names of functions without an effect. Any other may do the work of `while step(): pass`.
_QUERY: Final = re.compile(r"_?(is|has)_\w+|all|any|done|empty|full|len|locked|qsize|running")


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
                loops[line] = loops.get(line, True) and _is_idle(body)
    return loops


def _has_effect(names: list[str]) -> bool:
    """Return whether instructions assign anything, or make a call only for its effect."""
    return any(
        name.startswith(("STORE_", "DELETE_", "YIELD_")) or (name in _CALLS and after == "POP_TOP")
        for name, after in pairwise(names)
    )


def _is_idle(body: list[dis.Instruction]) -> bool:
    """Return whether instructions have no visible effect, and seem to call nothing but queries."""
    operations = [one.opname for one in body]
    names = [one.argval for one in body if one.opcode in dis.hasname]
    call_count = sum(operation in _CALLS for operation in operations)
    query_count = sum(bool(_QUERY.fullmatch(name)) for name in names)
    return call_count <= query_count and not _has_effect(operations)


@lru_cache(maxsize=1_024)
def may_have_spin(path: str) -> bool:
    """Return whether a file has a `while` loop that seems neither to wait nor to end by itself."""
    lines = linecache.getlines(path)
    if not any(map(_WHILE.match, lines)):  # parsing is slow
        return False
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse("".join(lines))
    except (RecursionError, SyntaxError, ValueError):
        return True
    loops = (node for node in ast.walk(tree) if isinstance(node, ast.While))
    return any(not any(map(_waits, ast.walk(loop))) and not _advances(loop) for loop in loops)


def _waits(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(attr="get"), args=[]):  # of a queue, not of a dictionary
            return True
        case ast.Call(func=ast.Attribute(attr=name) | ast.Name(id=name)):
            return bool(_WAITING.fullmatch(name))
    return isinstance(node, ast.Await)


def _advances(loop: ast.While) -> bool:
    """Return whether each round computes a variable of the condition from its previous value."""
    if any(isinstance(node, ast.Continue) for node in ast.walk(loop)):
        return False
    for statement in loop.body:
        if isinstance(statement, ast.Assign | ast.AugAssign):
            updated = _names_in(statement, ast.Store)
            if isinstance(statement, ast.Assign):
                updated &= _names_in(statement, ast.Load)
            if updated & _names_in(loop.test, ast.Load):
                return True
    return False


def _names_in(tree: ast.AST, use: type[ast.expr_context]) -> set[str]:
    names = (node for node in ast.walk(tree) if isinstance(node, ast.Name))
    return {name.id for name in names if isinstance(name.ctx, use)}
