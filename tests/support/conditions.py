"""Condition and boundary coverage of a package that is already imported.

Line coverage misses a wrong bound on a line that is covered. This records the truth of every
condition, and whether the two sides of every comparison were equal or differed by one.
"""

import ast
import builtins
import gc
from itertools import count
from pathlib import Path
from types import CodeType, FunctionType

seen = set()
"""The pairs of a place in the source and what has happened there."""


def _record_truth(place, value):
    seen.add((place, bool(value)))
    return value


def _record_operand(place, value, is_left, left={}):  # noqa: B006 - the last left sides
    if is_left:
        left[place] = value
    elif isinstance(value, int | float) and isinstance(left[place], int | float):
        difference = left[place] - value
        seen.add(
            (place, "differs by", difference if difference in (-1, 0, 1) else difference > 0 and 2)
        )
    else:
        seen.add((place, "equal", left[place] == value))
    return value


class _Instrumenter(ast.NodeTransformer):
    def __init__(self):
        self._places = count()

    def _call(self, function, place, node, *arguments):
        name = ast.Name(function.__name__, ast.Load())
        call = ast.Call(name, [ast.Constant(place), node, *map(ast.Constant, arguments)], [])
        return ast.copy_location(call, node)

    def _truth_of(self, node):
        return self._call(_record_truth, next(self._places), node)

    def _compared(self, left, right):
        place = next(self._places)
        return [self._call(_record_operand, place, side, side is left) for side in (left, right)]

    def visit(self, node):
        self.generic_visit(node)
        match node:
            case ast.If() | ast.IfExp() | ast.While():
                node.test = self._truth_of(node.test)
            case ast.BoolOp():
                node.values = [*map(self._truth_of, node.values)]
            case ast.Compare(ops=[ast.Lt() | ast.LtE() | ast.Gt() | ast.GtE(), *_]):
                sides = [node.left, *node.comparators]
                for index in range(len(node.ops)):
                    sides[index : index + 2] = self._compared(*sides[index : index + 2])
                node.left, *node.comparators = sides
            case ast.Call(func=ast.Name(id="min" | "max"), args=[left, right]):
                if ast.Starred not in (type(left), type(right)):
                    node.args = self._compared(left, right)
            case ast.Raise(exc=ast.expr()):
                node.exc = self._truth_of(node.exc)
        return node


def _nested_code(code):
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)


def _identity(code):
    return code.co_filename, code.co_qualname, code.co_firstlineno, code.co_freevars


def instrument(package):
    """Make all functions of the package add to `seen`, for the rest of the process."""
    for function in (_record_truth, _record_operand):
        setattr(builtins, function.__name__, function)
    instrumenter, new_code = _Instrumenter(), {}
    for path in sorted(Path(package.__file__).parent.rglob("*.py")):
        tree = ast.fix_missing_locations(instrumenter.visit(ast.parse(path.read_text("utf-8"))))
        new_code |= {_identity(code): code for code in _nested_code(compile(tree, path, "exec"))}
    for function in gc.get_objects():
        if type(function) is FunctionType and function.__name__ != "<lambda>":
            function.__code__ = new_code.get(_identity(function.__code__), function.__code__)
