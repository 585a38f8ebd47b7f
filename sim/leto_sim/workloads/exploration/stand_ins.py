"""Stand-ins for arguments, which record what a command does with them in a dry run.

Each is equal to its value and has its hash, so that the command can look it up. The stand-in for a
number is ordered and printed like 1, and has no arithmetic. So it cannot cause much work, however
large the number is.
"""

import operator
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partialmethod
from typing import Any, Final, NoReturn
from uuid import UUID

from leto_sim.workloads.slots import record_fields

_COMPARISONS_MAX: Final = 5_000  # more mean a loop such as `while done != count`
_UNARY: Final = "abs ceil float floor int invert neg pos round trunc"
_BINARY: Final = "add and divmod floordiv lshift mod mul or pow rshift sub truediv xor"


class _Calculated(BaseException):
    """The end of a dry run. A command's own `except Exception` does not catch it."""


class StandIn:
    """The record of a stand-in.

    Attributes:
        has_met_equal: Whether it was found equal to something.
        is_calculated: Whether the command has tried to calculate with it.
        is_index: Whether it has tried to use it as a count or a position, as `range` does.
    """

    has_met_equal = is_calculated = is_index = False

    def retire(self) -> None:
        """End the dry run."""


class _Recording(StandIn):
    """A mixin for a subclass of the value's own class, whose operations are harmless."""

    def __eq__(self, other: object) -> bool:
        is_equal = super().__eq__(other)
        if is_equal is True and not isinstance(other, StandIn):
            vars(self)["has_met_equal"] = True  # a UUID rejects assignments
        return is_equal

    def __ne__(self, other: object) -> bool:
        return not self == other  # `str` has its own, which records nothing

    def __hash__(self) -> int:
        return super().__hash__()


class _Text(_Recording, str):  # noqa: SLOT000 - it has a record
    pass


class _Bytes(_Recording, bytes):
    pass


class _Uuid(_Recording, UUID):
    pass


class _Number(StandIn):
    """A stand-in for `number`."""

    def __init__(self, number: int) -> None:
        self._number: int | None = number
        self._hash, self._comparisons = hash(number), 0

    @property  # type: ignore[misc]  # read-only is enough for `isinstance`
    def __class__(self) -> type:  # pyright: ignore[reportIncompatibleMethodOverride]
        return int

    def retire(self) -> None:
        """Equal nothing from now on, because a cache of the program may have kept this object."""
        self._number = None

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        if self._number is None or isinstance(other, StandIn):
            return self is other
        self._comparisons += 1
        if self._comparisons > _COMPARISONS_MAX:
            self._calculate()
        is_equal = bool(self._number == other)
        self.has_met_equal |= is_equal
        return is_equal

    def __repr__(self) -> str:
        return "1"

    def __format__(self, specification: str) -> str:
        return format(1, specification)

    def __deepcopy__(self, _memo: object) -> "StandIn":
        return self

    def _order(self, compare: Callable[[Any, Any], bool], other: object) -> bool:
        return compare(1, other)

    __lt__, __le__ = partialmethod(_order, operator.lt), partialmethod(_order, operator.le)
    __gt__, __ge__ = partialmethod(_order, operator.gt), partialmethod(_order, operator.ge)

    def __index__(self) -> NoReturn:  # noqa: PLE0305 - it raises
        self.is_index = True
        self._calculate()

    def _calculate(self, *_: object) -> NoReturn:
        self.is_calculated = True
        raise _Calculated


for _name in (*_UNARY.split(), *_BINARY.split(), *(f"r{each}" for each in _BINARY.split())):
    setattr(_Number, f"__{_name}__", _Number._calculate)  # noqa: SLF001 - of this module


def stand_in_for(value: int | str | bytes | UUID) -> StandIn:
    """Return a stand-in for a value."""
    match value:
        case int():
            return _Number(value)
        case str():
            return _Text(value)
        case bytes():
            return _Bytes(value)
        case UUID():
            return _Uuid(int=value.int)


def run_with_stand_ins(call: Callable[[], object], stand_ins: Iterable[StandIn]) -> object:
    """Return what `call` returns, or None if it has calculated with one of the stand-ins."""
    try:
        return call()
    except _Calculated:
        return None
    finally:
        for stand_in in stand_ins:
            stand_in.retire()


def find_stand_ins(value: object) -> list[StandIn]:
    """Return the stand-ins for numbers that a value contains, at any depth."""
    pending: list[Any] = [value]
    seen: set[int] = set()
    found: list[StandIn] = []
    while pending:
        part = pending.pop()
        if type(part) is _Number:
            found.append(part)
        elif not isinstance(part, int | str | bytes) and id(part) not in seen:
            seen.add(id(part))
            if isinstance(part, Mapping):
                pending += [*part, *part.values()]
            elif isinstance(part, Collection):
                pending += part
            else:
                pending += [getattr(part, name, None) for name in record_fields(part)]
    return found
