"""Long operations as generators that yield between *steps*, so that the event loop can run.

The server serves other clients between two steps. A command that runs in steps returns an
`Incremental`. Steps are bounded by element counts, never by a clock, so they are deterministic.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar

try:
    from ctypes import py_object, pythonapi
except ImportError:  # ctypes is optional
    _gc_untrack: Callable[[object], None] | None = None
else:
    _gc_untrack = pythonapi.PyObject_GC_UnTrack
    _gc_untrack.argtypes, _gc_untrack.restype = (py_object,), None

if TYPE_CHECKING:
    from _typeshed import SupportsRichComparison

ELEMENTS_AT_ONCE: Final = 2_000
"""The most arguments, keys or elements that an operation processes without yielding."""

ELEMENTS_PER_STEP: Final = 500
"""The step size for sets and sorted sets: adding or removing this many takes up to 5 ms."""

_SORTED_AT_ONCE: Final = 5_000  # the size of a sorted run; fewer runs are faster to merge

Result = TypeVar("Result")
Element = TypeVar("Element")
Value = TypeVar("Value")
Sortable = TypeVar("Sortable", bound="SupportsRichComparison")

Container = TypeVar("Container", bound=list[Any] | tuple[Any, ...])

Steps: TypeAlias = Generator[None, None, Result]
"""A generator that yields None between steps, and returns its result.

Evaluating `Steps[...]` takes microseconds, so nested functions in frequent commands quote the
annotation.
"""


class EarlyResult(Exception):
    """An exception that ends an `Incremental` operation early, with `result` as its result."""

    def __init__(self, result: Any) -> None:  # noqa: ANN401 - `except` loses the type anyway
        super().__init__(result)
        self.result = result


class Incremental(Generic[Result]):
    """A result that is not available yet: running `steps` to the end produces it."""

    __slots__ = ("steps",)

    def __init__(self, steps: Steps[Result]) -> None:
        self.steps = _with_early_result(steps)


def _with_early_result(steps: Steps[Result]) -> Steps[Result]:
    """Run `steps`, and turn an `EarlyResult` exception into a normal return value."""
    try:
        return (yield from steps)
    except EarlyResult as early:
        result: Result = early.result
        return result


def untrack_gc(container: Container) -> Container:
    """Exclude a container from Python's cyclic garbage collector, and return the container.

    Each collection would otherwise take up to 100 ms to scan a million elements. The container must
    not be part of a reference cycle.
    """
    if _gc_untrack is not None:
        _gc_untrack(container)
    return container


def run_steps(steps: Generator[object, None, Result]) -> Result:
    """Run all steps without pausing, and return the result."""
    # Catching `StopIteration` would be simpler, but takes microseconds in compiled code.
    results: list[Result] = []
    for _ in _collect_result(steps, results):
        pass
    return results[0]


def _collect_result(
    steps: Generator[object, None, Result], results: list[Result]
) -> Iterator[object]:
    """Yield what `steps` yields, and then append its result to `results`."""
    result = yield from steps
    results.append(result)


def run_to_end(result: Result | Incremental[Result]) -> Result:
    """Return the final result, running the remaining steps first if it is `Incremental`."""
    return run_steps(result.steps) if isinstance(result, Incremental) else result


def start_steps(steps: Steps[Result]) -> Result | Incremental[Result]:
    """Run the generator `steps` up to its first pause.

    Return its result if it finished without pausing. Otherwise return an `Incremental`, with which
    the caller runs the rest later.
    """
    try:
        next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result
    return Incremental(steps)


def run_or_defer(steps: Steps[Result], element_count: int) -> Result | Incremental[Result]:
    """Run the steps now if `element_count` is small; otherwise return them as an `Incremental`."""
    return run_steps(steps) if element_count <= ELEMENTS_AT_ONCE else Incremental(steps)


def sort_in_steps(elements: Iterable[Sortable]) -> Steps[list[Sortable]]:
    """Sort elements incrementally."""
    return (yield from sort_chunks(iter_chunks(elements)))


def sort_chunks(chunks: Iterable[list[Sortable]]) -> Steps[list[Sortable]]:
    """Sort the elements of all chunks, yielding after each chunk so that the event loop can run.

    This is a merge sort of sorted runs. `untrack_gc` hides each long list from the garbage
    collector, and `release` empties a run while it is merged.
    """
    runs: list[list[Sortable]] = [untrack_gc([])]
    for chunk in chunks:
        runs[-1] += chunk
        if len(runs[-1]) >= _SORTED_AT_ONCE:
            runs[-1].sort()
            runs.append(untrack_gc([]))
        yield
    runs[-1].sort()
    return (yield from collect(merge(*map(release, runs))))


def release(elements: list[Element]) -> Iterator[Element]:
    """Yield the elements in order while emptying the list, so that they are freed gradually."""
    elements.reverse()
    while elements:
        yield elements.pop()


def iter_result_chunks(steps: Steps[list[Element]]) -> Iterator[list[Element]]:
    """Run the generator `steps`, and yield the list that it returns in chunks.

    Until the list is ready, yield an empty chunk at each pause, so that the caller can pause too.
    """
    elements: list[Element] | None = None
    while elements is None:
        try:
            next(steps)
        except StopIteration as end:
            elements = end.value
        else:
            yield []
    yield from iter_chunks(release(elements))


def iter_chunks(
    elements: Iterable[Element], size: int = ELEMENTS_AT_ONCE
) -> Iterator[list[Element]]:
    """Split elements into lists of at most `size`, one for each step."""
    iterator = iter(elements)
    while chunk := list(islice(iterator, size)):
        yield chunk


def iter_small_chunks(elements: Iterable[Element]) -> Iterator[list[Element]]:
    """Split elements into the smaller chunks that a set or a sorted set handles in one step."""
    return iter_chunks(elements, ELEMENTS_PER_STEP)


def collect(elements: Iterable[Element]) -> Steps[list[Element]]:
    """Collect elements into a list incrementally, one chunk for each step."""
    collected: list[Element] = untrack_gc([])
    for chunk in iter_chunks(elements):
        collected += chunk
        yield
    return collected
