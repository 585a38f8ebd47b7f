"""The order in which the search tries holds at the steps of its censuses.

A hold matters if it lets a conflicting step of another thread overtake a step of the held one. So
the steps with a *race* come first: a conflict that no pair of locks protects. A census may miss a
conflict, for example with a thread that has not woken up, so all other steps follow. Further
visits of a line move back, so that a loop does not use up the search.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias
from zlib import crc32

from leto_sim.hosts.accesses import Location
from leto_sim.hosts.census import Step, ThreadId
from leto_sim.hosts.threads import PointKind

_CONSTRUCTOR_PENALTY: Final = 2

PointName: TypeAlias = tuple[str, str]
"""The `site` and `name` of a step, which are the same in every census."""


class Rank(IntEnum):
    """The kinds of steps, in the order in which they are tried."""

    NESTED_LOCK = 0
    RACE = 1  # with a later step
    AFTER_RACE = 2
    BETWEEN_LOCKS = 3  # the thread has had a conflict, and takes a lock for the next
    RACE_ELSEWHERE = 4  # with an earlier step, or in another census
    CALL = 6  # any other lock or system call
    CHANGE = 7  # a write, the step after it, or a conflict that locks protect
    OTHER = 10


class Candidate(NamedTuple):
    """A step at which to hold its thread, in the run with this seed. Lower scores come first."""

    score: int
    seed: int
    step: Step


class _Conflict(IntEnum):
    NONE = 0
    PROTECTED = 1  # both threads hold locks, which are assumed to be the same
    RACE = 2


class _Use(NamedTuple):
    thread: ThreadId
    is_write: bool
    is_locked: bool
    is_awaited: bool


class Conflicts:
    """The conflicts between the steps of one census.

    Attributes:
        racing_points: The points that have a race.
        involves_main_thread: Whether a main thread has a conflict, so that its order matters.
    """

    def __init__(self, steps: Sequence[Step]) -> None:
        self.steps = steps
        written = {at for step in steps for at, is_write in step.accesses.items() if is_write}
        self._later = [*_find_conflicts(reversed(steps), written, are_reversed=True)][::-1]
        earlier = _find_conflicts(steps, written, are_reversed=False)
        self._worst = [*map(max, self._later, earlier)]
        found = [(step, worst) for step, worst in zip(steps, self._worst, strict=True) if worst]
        self.racing_points = {
            (one.site, one.name) for one, worst in found if worst is _Conflict.RACE
        }
        self.involves_main_thread = any(not step.thread[1] for step, _ in found)

    def rank_steps(self, racing_points: Collection[PointName]) -> Iterator[tuple[Rank, Step]]:
        """Yield the steps at which a hold lets anything happen, given the races of all censuses."""
        by_thread = defaultdict[ThreadId, list[int]](list)
        for position, step in enumerate(self.steps):
            by_thread[step.thread].append(position)
        for thread, positions in by_thread.items():
            ends = {other: own[-1] for other, own in by_thread.items() if other != thread}
            end = max(ends.values(), default=0)
            ends.pop((thread[0], 0), None)
            end_without_main = max(ends.values(), default=0)
            ranks = self._rank_thread(positions, racing_points)
            for position, rank in zip(positions, ranks, strict=True):
                step = self.steps[position]
                if position < (end_without_main if step.is_awaited else end) or step.precedes_timer:
                    yield rank, step

    def _rank_thread(
        self, positions: Iterable[int], racing_points: Collection[PointName]
    ) -> Iterator[Rank]:
        follows_race = follows_write = has_had_conflict = False
        for position in positions:
            step, has_conflict = self.steps[position], bool(self._worst[position])
            is_known = (step.site, step.name) in racing_points
            is_race = self._later[position] is _Conflict.RACE or (is_known and step.precedes_timer)
            is_write, is_lock = any(step.accesses.values()), step.kind is PointKind.LOCK
            if is_lock and step.is_locked:
                yield Rank.NESTED_LOCK
            elif is_race or follows_race:
                yield Rank.RACE if is_race else Rank.AFTER_RACE
            elif is_lock and has_had_conflict:
                yield Rank.BETWEEN_LOCKS
            elif is_known or step.kind is not PointKind.CODE:
                yield Rank.RACE_ELSEWHERE if is_known else Rank.CALL
            else:
                yield Rank.CHANGE if any((is_write, follows_write, has_conflict)) else Rank.OTHER
            if step.accesses or not step.name:  # a point within a line belongs to that line's step
                follows_race, follows_write = is_race, is_write
            has_had_conflict |= has_conflict


def choose_candidates(
    censuses: Mapping[int, Conflicts], racing_points: Collection[PointName]
) -> list[Candidate]:
    """Return the steps of the census of each seed, the most promising first."""
    ranked = [
        (rank, seed, step)
        for seed, conflicts in censuses.items()
        for rank, step in conflicts.rank_steps(racing_points)
    ]
    candidates, repeats = [], Counter[object]()
    for rank, seed, step in sorted(ranked, key=lambda one: one[0]):
        point, call = (step.site, step.name), (step.site, step.name, step.caller)
        # The same point in another thread is more likely to differ than a further round of a loop.
        groups = point, call, (call, seed, step.thread)
        penalty = sum(map(repeats.__getitem__, groups))
        if step.line.code.co_name == "__init__":  # other threads can rarely see the object yet
            penalty += _CONSTRUCTOR_PENALTY
        candidates.append(Candidate(rank + penalty, seed, step))
        for group in groups:
            repeats[group] += 1
    # A hash spreads the search over the program, if it cannot try all steps with the same score.
    return sorted(candidates, key=lambda one: (one.score, crc32(one.step.site.encode())))


def _find_conflicts(
    steps: Iterable[Step], written: set[Location], *, are_reversed: bool
) -> Iterator[_Conflict]:
    """Yield the worst conflict of each step with those that precede it in `steps`."""
    uses = defaultdict[Location, set[_Use]](set)
    for step in steps:
        worst = _Conflict.NONE
        for location in written.intersection(step.accesses):
            use = _Use(step.thread, step.accesses[location], step.is_locked, step.is_awaited)
            for other in uses[location]:
                if other.thread != use.thread:
                    worst = max(worst, _compare(*((use, other) if are_reversed else (other, use))))
            uses[location].add(use)
        yield worst


def _compare(first: _Use, second: _Use) -> _Conflict:
    is_ordered = first.is_awaited and second.thread == (first.thread[0], 0)
    if is_ordered or not (first.is_write or second.is_write):
        return _Conflict.NONE
    return _Conflict.PROTECTED if first.is_locked and second.is_locked else _Conflict.RACE
