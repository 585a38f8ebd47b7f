"""Measure the processor time of a replicated object's calls and reads, from tasks and from threads.

Tasks also call beside waiting feeds and conditions, and take locks and jobs.

Three nodes run in one process, and the callers use the leader. So each time includes the work of
all nodes. With `replicate`, they share one event loop, and with `replicate_blocking`, each has its
own thread. The installations take turns, each time in a new process, and the table has the medians.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from operator import truediv
from pathlib import Path
from statistics import median

import attrs

from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import Failure, free_ports

_WORKER = Path(__file__).with_name("object_costs_worker.py")
_RATIOS = (
    ("call, threads: 100", "call, tasks: 100"),
    ("read, tasks: 100", "call, tasks: 100"),
    ("call, feeds: 1000", "call, tasks: 1"),
    ("call, conditions: 1000", "call, tasks: 1"),
    ("job, workers: 50", "call, tasks: 1"),
)


@attrs.frozen
class Costs:
    """For each installation and round, each case's processor time in seconds, or its entries."""

    rounds: Mapping[str, Sequence[Mapping[str, float]]]
    violations: tuple[str, ...] = ()

    def lines(self) -> list[str]:
        """Format a column for each installation, and a row for each case and ratio."""
        cases = next(iter(self.rounds.values()))[0]
        rows = [[case, *(self._median(name, case) for name in self.rounds)] for case in cases]
        rows += [
            [f"{case} / {base}", *(self._ratio(name, case, base) for name in self.rounds)]
            for case, base in _RATIOS
        ]
        return report.table(["", *self.rounds], rows)

    def _times(self, name: str, case: str) -> list[float]:
        return [times[case] for times in self.rounds[name]]

    def _median(self, name: str, case: str) -> str:
        figure = median(self._times(name, case))
        return f"{figure:.2f}" if case.startswith("log entries") else f"{figure * 1e6:.1f} µs"

    def _ratio(self, name: str, case: str, base: str) -> str:
        return report.with_range([*map(truediv, self._times(name, case), self._times(name, base))])


def _run_worker(python: Path | None, directory: Path | None) -> dict[str, float]:
    with tempfile.TemporaryDirectory(dir=directory) as root:
        addresses = [f"{HOST}:{port}" for port in free_ports(6)]
        # Not with `-m`, which would import the checkout's `leto` instead of the installed one.
        command = [python or sys.executable, "-P", _WORKER, root, *addresses]
        try:
            done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
        except OSError as error:
            raise Failure(f"{python}: {error.strerror}") from error
    if done.returncode:
        raise Failure(done.stderr[-2000:])
    return json.loads(done.stdout)


def measure(pythons: Mapping[str, Path | None], directory: Path | None, rounds: int) -> Costs:
    """Run each installation `rounds` times."""
    results = {name: [] for name in pythons}
    for name in [*pythons] * rounds:
        results[name].append(_run_worker(pythons[name], directory))
    return Costs(results)


def main() -> int:
    """Measure as the flags say."""
    flags = report.parser(__doc__)
    flags.add_argument(
        "--python",
        action="append",
        default=[],
        metavar="[NAME=]PATH",
        help="measure the Leto that is installed for this interpreter; can be repeated",
    )
    flags.add_argument("--rounds", type=int, default=5, help="runs of each Leto (default 5)")
    chosen = flags.parse_args()
    pythons = report.installations_by_name(chosen.python)
    return report.run(
        lambda: measure(pythons, chosen.directory, chosen.rounds),
        as_json=chosen.json,
        within_s=120 * chosen.rounds * len(pythons),
    )


if __name__ == "__main__":
    sys.exit(main())
