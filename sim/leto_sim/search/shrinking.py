"""Shrinking: the search for the smallest case that fails in the same way as a given one.

The search is greedy and deterministic. It takes the first simpler case that still fails, and starts
again from there. It does not use Hypothesis, because each kind of test knows its effective steps.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Final

import attrs

from leto_sim.reports.text import pluralize
from leto_sim.search.interface import Outcome, ShrinkableTest

ATTEMPTS_MAX: Final = 100


@attrs.frozen
class Budget:
    """The limits of shrinking: a number of runs, and the real time after which none starts."""

    attempts_max: float = ATTEMPTS_MAX
    time_s: float = inf


@attrs.frozen(kw_only=True)
class Shrunk[CaseT, RunT]:
    """The result of shrinking.

    Attributes:
        smallest: The smallest failed run that was found.
        reductions: The sizes before and after, by their unit, for those that have changed.
        attempts: The number of runs that were tried.
        is_done: True if no simpler case fails.
        ended_by: The Ctrl-C or the test's timeout that ended the search, if any.
    """

    smallest: Outcome[CaseT, RunT]
    reductions: dict[str, tuple[int, int]]
    attempts: int
    is_done: bool
    ended_by: BaseException | None = None

    def with_smallest[ItemT, OtherT](
        self, smallest: Outcome[ItemT, OtherT]
    ) -> Shrunk[ItemT, OtherT]:
        """Return the same account of the search, for a report that shows another run."""
        return Shrunk(
            smallest=smallest,
            reductions=self.reductions,
            attempts=self.attempts,
            is_done=self.is_done,
            ended_by=self.ended_by,
        )

    @property
    def summary(self) -> str:
        """One line with the number of attempts, the reductions, and why the search ended."""
        if self.is_done and not self.attempts:
            return "0 attempts: it is already as small as it can be"
        parts = [
            f"{before:,} to {after:,} {unit.removesuffix('s') if after == 1 else unit}"
            for unit, (before, after) in self.reductions.items()
        ]
        if isinstance(self.ended_by, KeyboardInterrupt):
            parts.append("stopped with Ctrl-C")
        elif self.ended_by is not None:
            parts.append(f"ended by {type(self.ended_by).__name__}: {self.ended_by}")
        elif self.is_done:
            parts.append("it cannot be shrunk further")
        else:
            parts.append("more attempts may shrink it further")
        return f"{pluralize(self.attempts, 'attempt')}: {', '.join(parts)}"


def shrink[CaseT, RunT](
    test: ShrinkableTest[CaseT, RunT],
    failed: Outcome[CaseT, RunT],
    budget: Budget = Budget(),
    on_attempt: Callable[[CaseT], object] = lambda _: None,
) -> Shrunk[CaseT, RunT]:
    """Search for the smallest case that fails like `failed`.

    `on_attempt` gets the smallest case so far after each run. Ctrl-C and a test's timeout end the
    search without losing its result: see `Shrunk.ended_by`.
    """
    deadline_s, signature = time.monotonic() + budget.time_s, failed.signature
    smallest, tried, attempts = failed, [failed.case], 0  # a case need not be hashable
    is_done, ended_by = False, None
    try:
        candidates = iter(test.simpler_cases(failed))
        while (case := next((case for case in candidates if case not in tried), None)) is not None:
            if attempts >= budget.attempts_max or time.monotonic() >= deadline_s:
                break
            tried.append(case)
            attempts += 1
            outcome = test.run(case)
            if outcome.signature == signature and test.is_acceptable(outcome, failed):
                smallest, candidates = outcome, iter(test.simpler_cases(outcome))
            on_attempt(smallest.case)
        else:
            is_done = True
    except BaseException as interrupt:
        if isinstance(interrupt, Exception):
            raise
        ended_by = interrupt
    before, after = test.measure(failed), test.measure(smallest)
    return Shrunk(
        smallest=smallest,
        reductions={
            unit: (size, after[unit]) for unit, size in before.items() if size != after[unit]
        },
        attempts=attempts,
        is_done=is_done,
        ended_by=ended_by,
    )


def without_chunks[ItemT](items: Sequence[ItemT]) -> Iterator[tuple[ItemT, ...]]:
    """Yield `items` without all of them, each half, each quarter, ..., and each single one.

    These are the candidates of delta debugging.
    """
    chunk_size = len(items)
    while chunk_size:
        for start in range(0, len(items), chunk_size):
            yield (*items[:start], *items[start + chunk_size :])
        chunk_size //= 2
