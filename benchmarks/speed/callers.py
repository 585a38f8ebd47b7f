"""Measure the processor time of `@world.replicas` with its default settings.

Each caller has one mistake. A find includes shrinking, and a pass is that of the caller's repair.
"""

import statistics
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

import attrs

from benchmarks.support.report import parser, run, seconds, table
from tests.leto_sim.programs.replicas.callers import CALLERS

WITHIN_S = 3_600


@attrs.frozen(kw_only=True)
class Times:
    """The processor seconds of each caller's find and pass, and the wrong verdicts."""

    by_caller: dict[str, tuple[float, float]]
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Return the lines of a table."""
        medians = map(statistics.median, zip(*self.by_caller.values(), strict=True))
        rows = [*self.by_caller.items(), ("median", medians)]
        return table(("", "find", "pass"), [(name, *map(seconds, times)) for name, times in rows])


def time_test(test: Callable[[], None]) -> tuple[float, bool]:
    """Return the processor seconds of a test, and whether it has passed."""
    started_s = time.process_time()
    try:
        test()
    except AssertionError:
        return time.process_time() - started_s, False
    return time.process_time() - started_s, True


def measure(names: Sequence[str]) -> Times:
    """Run each caller with its mistake, and with its repair."""
    by_caller, violations = {}, []
    for name in names:
        find_s, is_missed = time_test(CALLERS[name](is_repaired=False))
        pass_s, has_passed = time_test(CALLERS[name](is_repaired=True))
        by_caller[name] = find_s, pass_s
        violations += [f"{name}: the mistake was missed"] * is_missed
        violations += [f"{name}: the repair has failed"] * (not has_passed)
    return Times(by_caller=by_caller, violations=tuple(violations))


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--only", nargs="+", choices=CALLERS, help="the callers (default all)")
    given = flags.parse_args(arguments)
    return run(partial(measure, given.only or [*CALLERS]), as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
