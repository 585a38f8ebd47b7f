"""Compare replicated counters in Leto and PySyncObj: throughput, longest outage, and data loss.

Three processes on this machine, with ten callers each, count for a few seconds. Then each process
in turn is killed with SIGKILL and restarted. Finally all are killed at once.

`pip install pysyncobj==0.3.17`, then `python -m benchmarks.speed.replicated [--seconds 10]`
"""

import importlib.util
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

import attrs

from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import Failure, Program, free_ports

NODES = 3
LIBRARIES = ("leto", "pysyncobj", "pysyncobj-journal")
WITHIN_S = 600
STARTED_WITHIN_S = 60


@attrs.frozen
class Found:
    """The measurements of one library."""

    library: str
    calls_per_s: float
    longest_gap_s: float
    acknowledged: int  # the highest total that any call returned
    left: int  # the total after all processes were killed and restarted


@attrs.frozen
class Comparison:
    """The measurements of all libraries."""

    found: list[Found]

    @property
    def violations(self) -> list[str]:
        """A violation if Leto lost acknowledged increments."""
        leto = self.found[0]
        return [] if leto.left >= leto.acknowledged else [f"{leto.acknowledged} were acknowledged"]

    def lines(self) -> list[str]:
        """Format a row for each library."""
        rows = [
            [
                one.library,
                f"{one.calls_per_s:,.0f}",
                report.seconds(one.longest_gap_s),
                f"{one.acknowledged:,}",
                f"{one.left:,}",
            ]
            for one in self.found
        ]
        header = ["library", "calls/s", "longest gap", "acknowledged", "left after kill -9 of all"]
        return report.table(header, rows)


def measure(library: str, root: Path, seconds: float) -> Found:
    """Measure one library's throughput, its longest outage, and what survives a full crash."""
    addresses = [f"{HOST}:{port}" for port in free_ports(NODES)]
    programs = [
        Program(
            name=f"n{number}",
            command=[
                *(sys.executable, "-m", "benchmarks.speed.replicated_worker", library),
                *(str(root / f"n{number}"), address, *addresses),
            ],
            log=root / f"n{number}.log",
        )
        for number, address in enumerate(addresses)
    ]
    try:
        for program in programs:
            program.start()
        _until_all_count(programs, 1)
        began = time.monotonic()
        time.sleep(seconds)
        calls = [at for program in programs for at, _ in _calls(program) if at >= began]
        rate = len(calls) / (time.monotonic() - began)
        gap_s = max(_gap_without(programs, program) for program in programs)
        for program in programs:
            program.kill()
        acknowledged = max(total for program in programs for _, total in _calls(program))
        for program in programs:
            program.start()
        _until_all_count(programs, 3)  # each was started three times
        left = max(_totals(program)[-1] for program in programs)
    finally:
        for program in programs:
            program.kill()
    return Found(library, rate, gap_s, acknowledged, left)


def _gap_without(programs: list[Program], lost: Program) -> float:
    """Kill and restart one process, and return the longest time in which no call completed."""
    began = time.monotonic()
    lost.kill()
    time.sleep(5)
    lost.start()
    _until_all_count(programs, 2, of=lost)
    ends = sorted(
        at for program in programs if program is not lost for at, _ in _calls(program) if at > began
    )
    return max((later - earlier for earlier, later in pairwise([began, *ends])), default=0)


def _calls(program: Program) -> list[tuple[float, int]]:
    lines = program.log.read_text().splitlines()
    return [
        (float(at), int(total))
        for at, _, total in (line.partition(" ") for line in lines)
        if at.replace(".", "").isdigit() and total.isdigit()
    ]


def _totals(program: Program) -> list[int]:
    """Return the counter's value at each start of the program."""
    lines = program.log.read_text().splitlines()
    return [int(line.split()[1]) for line in lines if line.startswith("total ")]


def _until_all_count(programs: list[Program], starts: int, of: Program | None = None) -> None:
    give_up_at = time.monotonic() + STARTED_WITHIN_S
    for program in programs if of is None else [of]:
        while len(_totals(program)) < starts:
            program.check_alive()
            if time.monotonic() > give_up_at:
                raise Failure(f"{program.name} did not start counting:\n{program.last_lines()}")
            time.sleep(0.05)


def main() -> int:
    """Parse the flags, and measure each library."""
    flags = report.parser(__doc__)
    flags.add_argument(
        "--seconds", type=float, default=10, help="duration of the throughput measurement"
    )
    chosen = flags.parse_args()

    def compare() -> Comparison:
        if importlib.util.find_spec("pysyncobj") is None:
            raise Failure("PySyncObj is missing: pip install pysyncobj==0.3.17")
        found = []
        for library in LIBRARIES:
            with tempfile.TemporaryDirectory(dir=chosen.directory) as root:
                found.append(measure(library, Path(root), chosen.seconds))
        return Comparison(found)

    return report.run(compare, as_json=chosen.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
