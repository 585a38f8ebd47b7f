"""Measure what `effects=True` costs the leader of a replicated object.

Two clusters of three nodes take turns to run each command of `replicated_workloads`: one with the
argument, and one without it. With `--against PYTHON`, the second runs another release of Leto. The
results are medians of the rounds.
"""

import json
import subprocess
import sys
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import attrs

from benchmarks.speed.replicated_workloads import WORKLOADS
from benchmarks.support import report
from benchmarks.support.processes import Failure, free_ports

WORKER = Path(__file__).with_name("replicated_effects_worker.py")
NODE_COUNT = 3
RATIO_MAX = 1.5


@attrs.frozen
class Costs:
    """For each workload: the ratio of the leaders' processor times, and both rates of calls."""

    results: dict[str, list[float]]

    @property
    def violations(self) -> list[str]:
        """The limits that were exceeded."""
        return [f"{name} is slower" for name, row in self.results.items() if row[0] > RATIO_MAX]

    def lines(self) -> list[str]:
        """Format the results as a table."""
        rows = [
            [name, f"{ratio:.2f}", *[f"{rate:.0f}" for rate in rates]]
            for name, (ratio, *rates) in self.results.items()
        ]
        return report.table(["", "leader's time", "calls/s without", "calls/s with"], rows)


@contextmanager
def start_cluster(
    python: str, chosen: Namespace, **class_arguments: bool
) -> Iterator[Callable[[str], list[float]]]:
    """Yield a function that runs a workload, and returns the leader's time and the rate."""

    def run_round(workload: str) -> list[float]:
        print(workload, file=worker.stdin, flush=True)
        if not (line := worker.stdout.readline()):
            raise Failure(f"the cluster of {python} has stopped")
        return list(map(float, line.split()))

    ports, pipe = free_ports(2 * NODE_COUNT), subprocess.PIPE
    with tempfile.TemporaryDirectory(dir=chosen.directory) as root:
        plan = {
            "root": root,
            "ports": list(zip(ports[::2], ports[1::2], strict=True)),
            "delay_s": chosen.round_trip_ms / 2_000,
            "callers": chosen.callers,
            "class_arguments": class_arguments,
        }
        command = [python, "-E", WORKER, json.dumps(plan)]
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as worker:  # noqa: S603
            run_round("counter")  # waits for the nodes, and warms them up
            yield run_round


def measure(chosen: Namespace) -> Costs:
    """Run all rounds of the chosen workloads."""
    results = {}
    with (
        start_cluster(chosen.against or sys.executable, chosen) as without_effects,
        start_cluster(sys.executable, chosen, effects=True) as with_effects,
    ):
        for name in chosen.only or WORKLOADS:
            rounds = []
            for _ in range(chosen.rounds):
                (old_s, old_rate), (new_s, new_rate) = without_effects(name), with_effects(name)
                rounds.append((new_s / old_s, old_rate, new_rate))
            results[name] = list(map(median, zip(*rounds, strict=True)))
    return Costs(results)


def main() -> int:
    """Measure as the flags say."""
    flags = report.parser(__doc__)
    flags.add_argument("--callers", type=int, default=100, help="(default 100)")
    flags.add_argument("--round-trip-ms", type=float, default=0, help="added (default 0)")
    flags.add_argument("--rounds", type=int, default=7, help="runs of each class (default 7)")
    flags.add_argument("--only", nargs="+", choices=WORKLOADS, help="the workloads (default all)")
    flags.add_argument("--against", metavar="PYTHON", help="a Python with another release of Leto")
    chosen = flags.parse_args()
    return report.run(lambda: measure(chosen), as_json=chosen.json, within_s=900)


if __name__ == "__main__":
    sys.exit(main())
