"""Count the elections of a large replicated object, and measure the longest pauses of its hosts.

Three hosts with default settings are processes, and a follower makes the calls. A pause is the
processor time for which a host's event loop has run no timer, so it does not include the time for
which the hosts wait for each other's processors.
"""

import contextlib
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.cluster import scratch_directory
from benchmarks.support.processes import free_ports
from benchmarks.support.workers import Worker

COLLECTIONS = ("dict", "SortedDict")
_KILL = "killed leader"


@attrs.frozen
class Phase:
    """The measurements of one phase. `pause_s` excludes the garbage collector."""

    collection: str
    name: str
    duration_s: float
    elections: int
    pause_s: float
    collection_s: float


@attrs.frozen
class Phases:
    """The phases of all collections."""

    phases: Sequence[Phase]

    @property
    def violations(self) -> list[str]:
        """A message for each phase with a needless election."""
        return [
            f"{phase.collection}, {phase.name}: {phase.elections} elections"
            for phase in self.phases
            if phase.elections > (phase.name == _KILL)
        ]

    def lines(self) -> list[str]:
        """Format a row for each phase."""
        header = ["", "duration", "elections", "longest pause", "of the collector"]
        rows = [
            [
                f"{phase.collection}, {phase.name}",
                report.seconds(phase.duration_s),
                str(phase.elections),
                *map(report.seconds, (phase.pause_s, phase.collection_s)),
            ]
            for phase in self.phases
        ]
        return report.table(header, rows)


def _run_phases(collection: str, records: int, scratch: Path) -> Iterator[Phase]:
    *addresses, new_address = [f"{HOST}:{port}" for port in free_ports(4)]

    def start(address: str) -> Worker:
        arguments = collection, ",".join(addresses), address, str(scratch / address)
        worker = Worker("benchmarks.speed.object_pauses_worker", *arguments)
        return stack.enter_context(contextlib.closing(worker))

    def end_phase(name: str) -> Phase:
        nonlocal term, began
        terms, pauses_s, collections_s = zip(*(host.ask("report") for host in hosts), strict=True)
        elections, duration_s = max(terms) - term, time.monotonic() - began
        term, began = max(terms), time.monotonic()
        return Phase(collection, name, duration_s, elections, max(pauses_s), max(collections_s))

    with contextlib.ExitStack() as stack:
        hosts, term, began = list(map(start, addresses)), 0, 0.0
        caller = min(hosts, key=lambda host: host.ask("leads"))
        end_phase("start")
        caller.ask("load", records)
        yield end_phase("load")
        caller.ask("sell", 1_000)
        yield end_phase("1,000 calls at once")
        caller.ask("cancel")
        caller.ask("sell", 1)
        yield end_phase("a deletion that raises")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.ask("snapshot"), hosts))
        yield end_phase("snapshots")
        hosts.append(start(new_address))
        yield end_phase("a fourth host joins")
        hosts.sort(key=lambda host: host.ask("leads"))
        hosts.pop().close()
        hosts[0].ask("sell", 1)
        yield end_phase(_KILL)


def measure(directory: Path | None, collections: Sequence[str], records: int) -> Phases:
    """Run all phases for each of these `COLLECTIONS`."""
    phases: list[Phase] = []
    for collection in collections:
        with scratch_directory(directory) as scratch:
            phases += _run_phases(collection, records, scratch)
    return Phases(phases)


def main() -> int:
    """Measure as the flags say."""
    flags = report.parser(__doc__)
    flags.add_argument("--only", choices=COLLECTIONS, help="measure only this collection")
    flags.add_argument("--records", type=int, default=1_000_000, help="default: a million")
    chosen = flags.parse_args()
    collections = [chosen.only] if chosen.only else COLLECTIONS
    return report.run(
        lambda: measure(chosen.directory, collections, chosen.records),
        as_json=chosen.json,
        within_s=1800,
    )


if __name__ == "__main__":
    sys.exit(main())
