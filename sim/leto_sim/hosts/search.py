"""The shrinking of a failed run: first to the faults that it needs, then to the lost data."""

import time
from collections.abc import Callable, Iterator
from traceback import walk_tb
from typing import TYPE_CHECKING

import attrs

from leto_sim.hosts.storm import Selection
from leto_sim.world.result import PropertyViolated

if TYPE_CHECKING:
    from leto_sim.hosts.world import HostWorld


@attrs.frozen
class Outcome:
    """A world that has run, and the error with which it failed, if any."""

    world: "HostWorld"
    error: BaseException | None

    @property
    def signature(self) -> object:
        """A value that is equal for equal failures: the violated property, or the raising line."""
        if self.error is None or isinstance(self.error, PropertyViolated):
            return self.error and self.error.property_name
        frames = walk_tb(self.error.__traceback__)
        lines = [(frame.f_code.co_filename, line) for frame, line in frames]
        return type(self.error).__qualname__, lines[-1:]

    @property
    def damaged_paths(self) -> list[tuple[str, str]]:
        """The hosts and paths at which a power loss has lost something."""
        entries = self.world.journal.entries
        return [(entry.source, loss.path) for entry in entries for loss in entry.losses]


class Shrinker:
    """A search for a smaller run that fails in the same way.

    Args:
        failed: The failed run.
        run: Repeats the run with a part of its faults.
        attempts_max: The largest number of runs.
        limit_s: The real time after which no further run starts.

    Attributes:
        best: The smallest failed run so far.
        is_complete: False if a limit has ended the search early.
    """

    def __init__(
        self,
        failed: Outcome,
        run: Callable[[Selection], Outcome],
        attempts_max: int,
        limit_s: float,
    ) -> None:
        self.best = failed
        self.is_complete = True
        self._run = run
        self._attempts_left, self._deadline_s = attempts_max, time.monotonic() + limit_s
        self._tried: set[Selection] = set()

    def shrink(self) -> None:
        """Remove faults, then data losses, for as long as the run still fails in the same way."""
        while any(map(self._try_selection, self._with_fewer_faults())):
            pass
        while any(map(self._try_selection, self._with_fewer_losses())):
            pass

    def _with_fewer_faults(self) -> Iterator[Selection]:
        """Yield subsets of the injected faults to try, as in delta debugging.

        These are no faults, only the last one, and then all but one chunk, for halving chunk sizes.
        """
        fault_ids = sorted(self.best.world.storms.injected)
        for kept in ([], fault_ids[-1:]):
            if len(kept) < len(fault_ids):
                yield Selection(frozenset(kept))
        chunk_size = len(fault_ids) // 2
        while chunk_size:
            for start in range(0, len(fault_ids), chunk_size):
                yield Selection(frozenset(fault_ids[:start] + fault_ids[start + chunk_size :]))
            chunk_size //= 2

    def _with_fewer_losses(self) -> Iterator[Selection]:
        """Yield variants of the smallest failing run in which power losses damage fewer files.

        The first variant protects (spares) all damaged files, and each later one a single file.
        """
        best_selection, paths = self.best.world.selection, self.best.damaged_paths
        for spared in (paths, *([path] for path in paths)) if paths else ():
            yield attrs.evolve(best_selection, spared=best_selection.spared | frozenset(spared))

    def _try_selection(self, selection: Selection) -> bool:
        """Run the selected faults; on the same failure, update `best` and return True.

        Return False without running if the selection was tried before, or a limit is reached.
        """
        if selection in self._tried:
            return False
        if self._attempts_left <= 0 or time.monotonic() >= self._deadline_s:
            self.is_complete = False
            return False
        self._attempts_left -= 1
        self._tried.add(selection)
        outcome = self._run(selection)
        is_same_failure = outcome.signature == self.best.signature
        if is_same_failure:
            self.best = outcome
        return is_same_failure
