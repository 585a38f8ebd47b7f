"""The `while` loops of a program, in which a thread may spin until another one sets a variable.

Python would switch threads there. Their rounds are therefore counted, and after many the thread
lets time pass; see `SimulatedThread.on_round`. How quickly depends on the kind of loop:

1. An *idle* loop only tests a condition. Time passes soon, in growing steps.
2. A loop that *works until stopped* does not touch what its condition tests, so it needs another
   thread too. Time passes later, in growing steps.
3. Any other loop may be a computation that ends by itself. Time passes at about the speed of real
   Python, because timeouts would otherwise expire that are long enough in reality.

Counting needs a tracer, which slows Python down. So threads that are not traced for their stalls
get one only if the source of the code that starts them seems able to spin.
"""

import ast
import dis
import linecache
import re
import warnings
from collections.abc import Mapping
from functools import cached_property, lru_cache
from itertools import pairwise
from types import CodeType
from typing import Final

from leto_sim.hosts.current import outside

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


class Loop:
    """A `while` loop whose rounds begin at a line of a file."""

    def __init__(self, path: str, line: int) -> None:
        self._path, self._line = path, line
        self.is_idle = True

    @cached_property
    def works_until_stopped(self) -> bool:
        """Whether only another thread seems able to end it. The first use parses the file."""
        with outside():
            loops = _parse_loops(self._path) or []
        around = [one for one in loops if one.lineno <= self._line <= (one.end_lineno or 0)]
        return bool(around) and _works_until_stopped(around[-1])


@lru_cache(maxsize=8_192)
def find_while_loops(code: CodeType) -> Mapping[int, Loop]:
    """Return the `while` loops of some code, by the line at which each round begins."""
    loops: dict[int, Loop] = {}
    if _BACKWARD_JUMPS.isdisjoint(code.co_code[::2]):  # disassembling is slow
        return loops
    instructions = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
    for jump in instructions:
        if jump.opcode in _BACKWARD_JUMPS:
            body = [one for one in instructions if jump.argval <= one.offset <= jump.offset]
            line = body[0].positions and body[0].positions.lineno
            if line and body[0].opname not in _OTHER_LOOPS:
                loop = loops.setdefault(line, Loop(code.co_filename, line))
                loop.is_idle &= _is_idle(body)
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
    loops = _parse_loops(path)
    if loops is None:
        return True
    return any(not any(map(_waits, ast.walk(loop))) and not _advances(loop) for loop in loops)


def _parse_loops(path: str) -> list[ast.While] | None:
    """Return the `while` loops of a file, the outer ones first, or None if it cannot be parsed."""
    lines = linecache.getlines(path)
    if not any(map(_WHILE.match, lines)):  # parsing is slow
        return []
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse("".join(lines))
    except RecursionError, SyntaxError, ValueError:
        return None
    return [node for node in ast.walk(tree) if isinstance(node, ast.While)]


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


def _works_until_stopped(loop: ast.While) -> bool:
    """Return whether a loop ends only by testing variables that its work does not mention."""
    conditions, work = list(ast.walk(loop.test)), list[ast.AST]()
    for statement in loop.body:
        match statement:
            case ast.If(test=test, body=[ast.Break() | ast.Return()], orelse=[]):
                conditions += ast.walk(test)
            case _:
                work += ast.walk(statement)
    if any(isinstance(node, ast.Break | ast.Raise | ast.Return) for node in work):
        return False
    if any(map(_may_change_state, conditions)):
        return False
    tested = {node.id for node in conditions if isinstance(node, ast.Name)}
    return bool(tested) and tested.isdisjoint(one.id for one in work if isinstance(one, ast.Name))


def _may_change_state(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(attr=name) | ast.Name(id=name)):
            return not _QUERY.fullmatch(name)
    return isinstance(node, ast.Call | ast.NamedExpr)


def _names_in(tree: ast.AST, use: type[ast.expr_context]) -> set[str]:
    names = (node for node in ast.walk(tree) if isinstance(node, ast.Name))
    return {name.id for name in names if isinstance(name.ctx, use)}
