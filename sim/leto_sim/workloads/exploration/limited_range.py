"""A replacement for `range`, through which the work limit reaches a loop such as `sum(range(n))`.

Only iteration is limited, so a command may still index a long range, or leave its loop
early. A short range is a real one.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, SupportsIndex

ITEMS_MAX: Final = 500_000  # of a short range; a loop in C is ten times as fast as one of lines


def limit_range(on_too_many: Callable[[], None]) -> type:
    """Return a `range` that calls `on_too_many` each time that an iteration passes `ITEMS_MAX`."""

    class Constructor(type):
        def __call__(cls, *bounds: SupportsIndex) -> Sequence[int]:
            return _limit(range(*bounds), on_too_many)

        def __instancecheck__(cls, value: object) -> bool:
            return isinstance(value, range | _LongRange)

    return Constructor("range", (), {})


def _limit(numbers: range, on_too_many: Callable[[], None]) -> Sequence[int]:
    return _LongRange(numbers, on_too_many) if numbers[ITEMS_MAX:] else numbers


class _LongRange(Sequence[int]):
    def __init__(self, numbers: range, on_too_many: Callable[[], None]) -> None:
        self._numbers, self._on_too_many = numbers, on_too_many
        self.start, self.stop, self.step = numbers.start, numbers.stop, numbers.step
        vars(self).update(index=numbers.index, count=numbers.count)  # the inherited ones iterate

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self._split())

    def _split(self) -> Iterator[range]:
        rest = self._numbers
        yield rest[:ITEMS_MAX]
        while rest := rest[ITEMS_MAX:]:
            self._on_too_many()
            yield rest[:ITEMS_MAX]

    def __reversed__(self) -> Iterator[int]:
        return iter(self[::-1])

    def __getitem__(self, index: int | slice) -> Any:  # noqa: ANN401 - a number or a range
        part = self._numbers[index]
        return _limit(part, self._on_too_many) if isinstance(part, range) else part

    def __len__(self) -> int:
        return len(self._numbers)

    def __bool__(self) -> bool:
        return True  # `len` may overflow

    def __contains__(self, value: object) -> bool:
        # A range compares anything but an integer, such as a stand-in, with each of its items.
        return value in (self._numbers if type(value) is int else iter(self))

    def __eq__(self, other: object) -> bool:
        return other == self._numbers

    def __hash__(self) -> int:
        return hash(self._numbers)

    def __repr__(self) -> str:
        return repr(self._numbers)
