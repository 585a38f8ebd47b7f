"""Work that takes long, done in steps: what else has happened is looked at between two of them.

Responsible for what a step is. Steps are cut by counts of elements, never by a clock: so the same
work has the same steps wherever it is done.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar

try:
    from ctypes import py_object, pythonapi
except ImportError:  # not every Python has it
    _gc_untrack: Callable[[object], None] | None = None
else:
    _gc_untrack = pythonapi.PyObject_GC_UnTrack
    _gc_untrack.argtypes, _gc_untrack.restype = (py_object,), None

if TYPE_CHECKING:
    from _typeshed import SupportsRichComparison

ELEMENTS_AT_ONCE: Final = 2_000
"""Arguments, keys, or elements of a value or of a reply: with more of them, work is done in steps."""

ELEMENTS_PER_STEP: Final = 500
"""As many as go into a set or a sorted set, or out of it, in up to 5 ms."""

_SORTED_AT_ONCE: Final = 5_000  # the fewer runs there are, the less it takes to merge them

Result = TypeVar("Result")
Element = TypeVar("Element")
Value = TypeVar("Value")
Sortable = TypeVar("Sortable", bound="SupportsRichComparison")

Container = TypeVar("Container", bound=list[Any] | tuple[Any, ...])

Steps: TypeAlias = Generator[None, None, Result]
"""Ends with the result; what it yields in between means nothing.

Python needs microseconds to evaluate `Steps[...]`, so inner functions of frequent commands put it in quotes.
"""


class EarlyResult(Exception):
    """Raised in steps, or by what they call: ends them with this result."""

    def __init__(self, result: Any) -> None:  # noqa: ANN401 - `except` cannot tell which type
        super().__init__(result)
        self.result = result


class Incremental(Generic[Result]):
    """Stands for a result that takes several steps more."""

    __slots__ = ("steps",)

    def __init__(self, steps: Steps[Result]) -> None:
        self.steps = _with_early_result(steps)


def _with_early_result(steps: Steps[Result]) -> Steps[Result]:
    try:
        return (yield from steps)
    except EarlyResult as early:
        result: Result = early.result
        return result


def untrack_gc(container: Container) -> Container:
    """Hide a container from Python's garbage collector, and return the container.

    That takes up to 100 ms for a million elements, each time. None of them may lead back to it.
    """
    if _gc_untrack is not None:
        _gc_untrack(container)
    return container


def run_steps(steps: Generator[object, None, Result]) -> Result:
    """Take all steps at once."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result


def run_to_end(result: Result | Incremental[Result]) -> Result:
    """Take all steps at once, if there are any."""
    return run_steps(result.steps) if isinstance(result, Incremental) else result


def start_steps(steps: Steps[Result]) -> Result | Incremental[Result]:
    """The result, if it takes a single step."""
    try:
        next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result
    return Incremental(steps)


def run_or_defer(steps: Steps[Result], count: int) -> Result | Incremental[Result]:
    """The result of steps that go through so many elements, unless that would take long."""
    return run_steps(steps) if count <= ELEMENTS_AT_ONCE else Incremental(steps)


def sort_in_steps(elements: Iterable[Sortable]) -> Steps[list[Sortable]]:
    """Bring elements into their order."""
    return (yield from sort_chunks(iter_chunks(elements)))


def sort_chunks(parts: Iterable[list[Sortable]]) -> Steps[list[Sortable]]:
    """Bring the elements of all parts into their order."""
    runs: list[list[Sortable]] = [untrack_gc([])]
    for part in parts:
        runs[-1] += part
        if len(runs[-1]) >= _SORTED_AT_ONCE:
            runs[-1].sort()
            runs.append(untrack_gc([]))
        yield
    runs[-1].sort()
    return (yield from collect(merge(*map(release, runs))))


def release(elements: list[Element]) -> Iterator[Element]:
    """List elements, and forget each: to free a million of them at once takes long."""
    elements.reverse()
    while elements:
        yield elements.pop()


def iter_result_chunks(steps: Steps[list[Element]]) -> Iterator[list[Element]]:
    """List what steps result in, so many elements at a time; before that, nothing in each step."""
    found: list[Element] | None = None
    while found is None:
        try:
            next(steps)
        except StopIteration as end:
            found = end.value
        else:
            yield []
    yield from iter_chunks(release(found))


def iter_chunks(
    elements: Iterable[Element], size: int = ELEMENTS_AT_ONCE
) -> Iterator[list[Element]]:
    """Cut elements, so many for a step."""
    rest = iter(elements)
    while piece := list(islice(rest, size)):
        yield piece


def iter_small_chunks(elements: Iterable[Element]) -> Iterator[list[Element]]:
    """Cut elements into the smaller pieces that a set or a sorted set handles in one step."""
    return iter_chunks(elements, ELEMENTS_PER_STEP)


def collect(elements: Iterable[Element]) -> Steps[list[Element]]:
    """List elements each of which takes a moment to be made."""
    collected: list[Element] = untrack_gc([])
    for piece in iter_chunks(elements):
        collected += piece
        yield
    return collected
