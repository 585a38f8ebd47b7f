"""The forms in which a user gives the calls of a class, and their names in reports."""

import ast
import linecache
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from operator import attrgetter
from types import CodeType
from typing import Any, Final

import attrs

from leto_sim.lincheck.values import describe_value

_ARGUMENT_COLUMNS_MAX: Final = 30


@attrs.frozen
class Call:
    """A call on the object under test.

    Attributes:
        name: The name of the method or function, or the body of a lambda.
        label: The name with the arguments.
        function: Makes the call on an object.
    """

    name: str
    label: str
    function: Callable[[Any], object]

    @property
    def title(self) -> str:
        """The label for a headline, without the arguments if they are long."""
        is_short = len(self.label) - len(self.name) <= _ARGUMENT_COLUMNS_MAX
        return self.label if is_short else f"{self.name}(…)"


def to_call(given: object, name: str | None = None) -> Call:
    """Convert a function or a method's name, or a tuple of that and its arguments.

    Raises:
        TypeError: It is none of these.
    """
    target, *arguments = given if isinstance(given, tuple) and given else (given,)
    if not isinstance(target, str) and not callable(target):
        raise TypeError(
            "a call is the name of a method, a function of the object, or a tuple of either and its"
            f" arguments, but not {given!r}"
        )
    name = name or name_of(target)
    has_parentheses = arguments or isinstance(target, str)
    label = f"{name}({', '.join(map(describe_value, arguments))})" if has_parentheses else name
    return Call(name, label, partial(_apply, target, arguments))


def _apply(target: str | Callable[..., object], arguments: list[object], subject: object) -> object:
    if not isinstance(target, str):
        return target(subject, *arguments)
    return attrgetter(target)(subject)(*arguments)


def is_strategy(value: object) -> bool:
    strategies = sys.modules.get("hypothesis.strategies")
    return strategies is not None and isinstance(value, strategies.SearchStrategy)


def has_strategy(given: object) -> bool:
    """Return whether Hypothesis has to generate a call, or one of its arguments."""
    return any(map(is_strategy, given if isinstance(given, tuple) else [given]))


def name_of(target: Any) -> str:  # noqa: ANN401 - a call in any form
    """Return the name of a method or function, or the body of a lambda."""
    if isinstance(target, str):
        return target
    if isinstance(target, tuple | partial):
        return name_of(target[0] if isinstance(target, tuple) else target.func)
    name: str = getattr(target, "__name__", None) or describe_value(target)
    return _body_of(target.__code__) if name == "<lambda>" else name


def _body_of(code: CodeType) -> str:
    positions = [(line, column) for line, _, column, _ in code.co_positions() if line and column]

    def rank(node: ast.Lambda) -> tuple[int, int]:
        """Prefer the innermost lambda that contains the instructions; a line may have several."""
        start = (node.lineno, node.col_offset)
        end = (node.end_lineno or 0, node.end_col_offset or 0)
        return sum(start <= position < end for position in positions), node.col_offset

    with suppress(SyntaxError, ValueError):  # its source is not available
        lambdas = _find_lambdas("".join(linecache.getlines(code.co_filename)))
        found = max((node for node in lambdas if node.lineno == code.co_firstlineno), key=rank)
        return ast.unparse(found.body)
    return f"lambda at {max(positions, default=code.co_firstlineno)}"


@lru_cache(maxsize=4)
def _find_lambdas(source: str) -> list[ast.Lambda]:
    return [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Lambda)]
