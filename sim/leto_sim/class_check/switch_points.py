"""The points at which a thread or task can be stopped, so that the other call runs.

A point is an instruction, an `await`, a lock, a system call or a SQL statement. One run lists them,
and each later run stops at one. A point is identified by its place and the number of its visit, and
not by counting all points, so that a later run has to look only at that place.
"""

import asyncio
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from enum import IntEnum
from itertools import filterfalse, takewhile
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final

import attrs

from leto_sim.class_check.instructions import is_user_code
from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.frames import is_internal, package_of
from leto_sim.hosts.hangs import stack_of_task
from leto_sim.hosts.points import Point
from leto_sim.hosts.threads import PointKind
from leto_sim.world.randomness import stream

_VISITS_MAX: Final = 3  # of one place from one caller, so that loops stay cheap
# In the object's own threads, these only pass jobs on.
_WORKER_PACKAGES: Final = {"asyncio", "concurrent", "queue", "selectors"}


class Rank(IntEnum):
    """The kinds of points, in the order in which they are tried."""

    OWN_CODE = 0  # the user's, or that of the checked class's package
    AWAIT = 1
    STATEMENT = 2
    SYSTEM_CALL = 3  # or a lock
    WITHOUT_GIL = 4  # in the user's code
    LIBRARY = 5


@attrs.frozen
class SwitchPoint:
    """A point of a run.

    Attributes:
        function: For an instruction, the file and first line of its code.
        place: What tells it from the other points of its rank and function.
        is_after_return: Whether the first call has already returned.
        library: The package against whose limit it counts, if any.
    """

    rank: Rank
    function: tuple[str, int] | None
    place: tuple[object, ...]
    is_after_return: bool
    visit: int
    library: str = attrs.field(default="", eq=False)


@attrs.define(eq=False)
class SwitchPoints:
    """The points of one run.

    Args:
        wanted: The point at which to stop; None to list them all.
        stop_thread: Lets the other call run. It gets the stack of the calling thread.
        of_workers: Whether the points are those of the object's own threads and tasks.

    Attributes:
        is_active: Whether the run is in the part that has points.
        is_over: Whether that part has ended, so that no instruction needs to be traced.
        class_package: The package of the checked class.
    """

    _wanted: SwitchPoint | None
    _stop_thread: Callable[[Sequence[FrameType]], None]
    _of_workers: bool
    found: list[SwitchPoint] = attrs.Factory(list)
    is_active: bool = False
    is_over: bool = False
    is_after_return: bool = False
    class_package: str = ""
    _visits: Counter[object] = attrs.Factory(Counter)

    def wants_instructions(self, code: CodeType) -> bool:
        return not self.is_over and (
            self._wanted is None or self._wanted.function == _identify(code)
        )

    def on_instruction(self, frame: FrameType, *, with_gil: bool) -> None:
        if not self.is_active or CURRENT.thread is None or frame.f_back is None:
            return
        if self._wanted is not None and self._wanted.place[1] != frame.f_lasti:
            return  # a shortcut, because a polling thread comes here very often
        if self._is_own(frame):
            rank = Rank.OWN_CODE if with_gil else Rank.WITHOUT_GIL
        elif self._of_workers and package_of(frame) in _WORKER_PACKAGES:
            return
        else:
            rank = Rank.LIBRARY
        place = CURRENT.thread.number, frame.f_lasti, _position(frame.f_back)
        if self._visit(rank, place, frame):
            self._stop_thread(_stack(frame))

    def on_system_call(self, point: Point) -> None:
        """Offer a lock, a system call or a SQL statement as a place to switch to the other call.

        Only those inside libraries count. In the user's code and in the checked class's package,
        each instruction is such a place already.
        """
        rank = Rank.STATEMENT if point.kind is PointKind.STATEMENT else Rank.SYSTEM_CALL
        cannot_switch = point.thread.import_depth or point.is_inside_c
        if cannot_switch or not self._looks_for(rank):
            return
        stack = _stack(sys._getframe())  # noqa: SLF001 - documented
        if not stack or self._is_own(stack[0]) or package_of(stack[0]) in _WORKER_PACKAGES:
            return
        # The same line of a library is another place for each line of the user's that leads to it.
        frames = stack[0], *filter(self._is_own, stack)
        place = point.thread.number, point.name, *map(_position, frames)
        is_wanted = self._visit(rank, place)
        if is_wanted:
            self._stop_thread(stack)

    def stops_task(self, task: asyncio.Task[Any]) -> bool:
        """Return whether a task that is about to continue has reached the wanted point."""
        # A first step is no point, because asyncio starts tasks in the order of their creation.
        if not getattr(task.get_coro(), "cr_suspended", False):
            return False
        return self._looks_for(Rank.AWAIT) and self._visit(
            Rank.AWAIT, tuple(map(_position, stack_of_task(task)))
        )

    def _looks_for(self, rank: Rank) -> bool:
        return self.is_active and (self._wanted is None or self._wanted.rank is rank)

    def _is_own(self, frame: FrameType) -> bool:
        return package_of(frame) == self.class_package or is_user_code(frame)

    def _library_of(self, frame: FrameType) -> str:
        """Return the library that own code has called, and on whose behalf `frame` runs."""
        frames = [*takewhile(lambda caller: not self._is_own(caller), _stack(frame))]
        return package_of(([*filterfalse(is_internal, frames)] or frames)[-1])

    def _visit(self, rank: Rank, place: tuple[object, ...], frame: FrameType | None = None) -> bool:
        """Count a visit, and return whether it is the wanted point."""
        function = None if frame is None else _identify(frame.f_code)
        site = rank, function, place, self.is_after_return
        visit = self._visits[site] = self._visits[site] + 1
        if self._wanted is not None:
            if visit == self._wanted.visit and SwitchPoint(*site, visit) == self._wanted:
                self.is_active, self.is_over = False, True
        elif visit <= _VISITS_MAX:
            library = self._library_of(frame) if frame and rank is Rank.LIBRARY else ""
            self.found.append(SwitchPoint(*site, visit, library))
        return not self.is_active


def choose_points(
    points: Sequence[SwitchPoint], limit: int | None, case_count: int, case_name: str
) -> tuple[list[int], list[str]]:
    """Return the positions of the points to try, and the libraries of which some are left out.

    Args:
        points: The points of a case.
        limit: The number of points of one library that a call may use; None for all.
        case_count: The number of cases that interrupt the same call. If a library exceeds the
            limit, each tries its share of it.
        case_name: Decides the sample, so that those cases try different points.
    """
    by_package = defaultdict[str, list[int]](list)
    for number, point in enumerate(points):
        if point.rank is Rank.LIBRARY:
            by_package[point.library].append(number)
    skipped, sampled = set[int](), []
    for package, numbers in by_package.items():
        if limit is not None and len(numbers) > limit:
            sample = stream(0, case_name).sample(numbers, -(-limit // case_count))
            skipped |= set(numbers) - set(sample)
            sampled.append(package)
    if not sampled:  # an instruction just before each system call is tried
        skipped = {number for number, point in enumerate(points) if point.rank is Rank.SYSTEM_CALL}
    return [number for number in range(len(points)) if number not in skipped], sampled


def _identify(code: CodeType) -> tuple[str, int]:
    """Return what stays the same when the code's module is imported again."""
    return code.co_filename, code.co_firstlineno


def _position(frame: FrameType) -> tuple[object, ...]:
    """Return where a frame waits. Its offset would change when Python specializes the call."""
    return frame.f_code.co_filename, frame.f_lineno


def _stack(innermost: FrameType) -> list[FrameType]:
    frames = (frame for frame, _ in walk_stack(innermost))
    return [frame for frame in frames if package_of(frame) not in {"leto_sim", "threading"}]
