"""Stand-ins for large numbers, which show whether a call would loop over one of them.

A generated call may pass on a large id or a returned time, and `range(2**60)` never ends. What a
command does with the number depends on its other arguments and on the state. So each such call
first runs on a copy of the machine as it is then, with stand-ins that take the same branches as
their numbers.

A stand-in stops that run if it is used as a count, or after too many operations. So does a use that
it cannot follow, such as `int(number)`, because a hang is worse than a miss. But a command may
convert an id that it has found.
"""

import math
import operator
from collections.abc import Callable, Mapping, Sequence
from functools import partial, partialmethod
from typing import Any, Final, NoReturn

from leto_sim.workloads.slots import Slot, slots_of, with_value

# ruff: noqa: ANN401 - operands of any type

_HARMLESS_MAX: Final = 1_000  # as a count
_OPERATIONS_MAX: Final = 5_000  # more mean a loop such as `while at_ms < end_ms`


class MayLoop(BaseException):
    """The end of a dry run. A command's own `except Exception` does not catch it."""


def find_large_numbers(arguments: Mapping[str, object]) -> Sequence[Slot]:
    """Return the slots whose integers are too large to be counts."""
    slots = slots_of(arguments)
    return [each for each in slots if type(each.value) is int and abs(each.value) > _HARMLESS_MAX]


class LargeNumbers:
    """The stand-ins for the large numbers of one call.

    Attributes:
        arguments: The call's arguments, with these stand-ins.
    """

    def __init__(self, arguments: Mapping[str, object]) -> None:
        """Replace the numbers, or raise `InvalidArgument`."""
        self.arguments = dict(arguments)
        self.operations, self.is_over = 0, False
        self.not_found = set[object]()  # the paths of those that have not been equal to anything
        for path, _, number in find_large_numbers(arguments):
            self.not_found.add(path)
            stand_in = _Large(number, path, self)
            self.arguments = with_value(self.arguments, path, stand_in, validates=False)

    def run(self, call: Callable[[], object]) -> object:
        """Return the result or exception that `call` returns, or raise `MayLoop`."""
        try:
            outcome = call()
        finally:
            self.is_over = True
        if isinstance(outcome, TypeError) and self.not_found:  # a function needs a real integer
            raise MayLoop
        return outcome

    def count_operation(self) -> None:
        """Count an operation of a stand-in, and raise `MayLoop` after too many."""
        self.operations += 1
        if self.operations > _OPERATIONS_MAX:
            raise MayLoop


class _Large:
    """A stand-in for the number in the slot `path`, or for a large result of its arithmetic."""

    def __init__(self, value: Any, path: object, numbers: LargeNumbers) -> None:
        self._value, self._path, self._numbers = value, path, numbers

    @property  # type: ignore[misc]  # read-only is enough for `isinstance`
    def __class__(self) -> type:  # pyright: ignore[reportIncompatibleMethodOverride]
        return type(self._value)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._value, name)

    def __copy__(self) -> "_Large":
        return self

    def __deepcopy__(self, _memo: object) -> "_Large":
        return self

    def __repr__(self) -> str:
        return repr(self._value)

    def __format__(self, specification: str) -> str:
        return format(self._value, specification)

    def __hash__(self) -> int:
        return hash(self._value)

    def __eq__(self, other: object) -> bool:
        if self._numbers.is_over:  # a cache of the program has kept this object
            return self is other
        if isinstance(other, _Large) and other._numbers.is_over:
            return False
        is_equal = bool(self._operate(operator.eq, other))
        if is_equal and not isinstance(other, _Large):
            self._numbers.not_found.discard(self._path)
        return is_equal

    def __index__(self) -> NoReturn:
        raise MayLoop

    def _convert(self, cls: type) -> Any:
        if self._path in self._numbers.not_found:
            raise MayLoop
        return cls(self._value)

    __int__, __float__ = partialmethod(_convert, int), partialmethod(_convert, float)

    def _operate(self, operation: Callable[..., Any], *operands: object) -> Any:
        self._numbers.count_operation()
        values = [each._value if isinstance(each, _Large) else each for each in operands]  # noqa: SLF001 - of this class
        return self._follow(operation(self._value, *values))

    def _follow(self, result: Any) -> Any:
        if type(result) is tuple:  # of `divmod`
            return tuple(map(self._follow, result))
        is_large = type(result) in {int, float} and abs(result) > _HARMLESS_MAX
        return _Large(result, self._path, self._numbers) if is_large else result


def _multiply(number: Any, other: Any) -> Any:
    if isinstance(other, Sequence):
        raise MayLoop
    return number * other


def _with_small_exponent(operation: Callable[[Any, Any], Any], base: Any, exponent: Any) -> Any:
    if abs(exponent) > _HARMLESS_MAX:
        raise MayLoop
    return operation(base, exponent)


def _reflected(operation: Callable[[Any, Any], Any], right: object, left: object) -> Any:
    return operation(left, right)


_BINARY: Final[Mapping[str, Callable[[Any, Any], Any]]] = {
    "add": operator.add,
    "sub": operator.sub,
    "truediv": operator.truediv,
    "floordiv": operator.floordiv,
    "mod": operator.mod,
    "divmod": divmod,
    "and": operator.and_,
    "or": operator.or_,
    "xor": operator.xor,
    "rshift": operator.rshift,
    "lshift": partial(_with_small_exponent, operator.lshift),
    "pow": partial(_with_small_exponent, operator.pow),
}
_OPERATIONS: Final[Mapping[str, Callable[..., Any]]] = {
    **_BINARY,
    **{f"r{name}": partial(_reflected, operation) for name, operation in _BINARY.items()},
    **{name: getattr(operator, name) for name in ("lt", "le", "gt", "ge")},
    **{name: getattr(operator, name) for name in ("abs", "neg", "pos", "invert")},
    **{name: getattr(math, name) for name in ("ceil", "floor", "trunc")},
    "mul": _multiply,
    "rmul": _multiply,
    "round": round,
}

for _name, _operation in _OPERATIONS.items():
    setattr(_Large, f"__{_name}__", partialmethod(_Large._operate, _operation))  # noqa: SLF001 - of this module
