"""Measure what the comparison of data and the description of types cost a replicated object.

One node holds 100,000 records and compares them, while a caller keeps changing them. The delay of a
call is the processor time of the node's thread until it returns, so other load hardly affects it.

With `--against PYTHON`, this installation and the other one also take turns to run each command of
`replicated_workloads` on three nodes. The result is the ratio of their processor times for a call.
"""

import asyncio
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import attrs

from benchmarks.speed import replicated_workloads
from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports
from leto_adapters.replicated import Machine, command, replicate

PER_COMMAND = 500
DELAY_MAX_S = 0.050
RATIO_MAX = 1.1


@attrs.frozen
class Order:
    """A small record."""

    customer: str
    cents: int


class Shop(Machine):
    """A large dict of records."""

    orders: dict[int, Order]

    @command
    def fill(self, start: int, count: int) -> None:
        """Replace `count` consecutive orders."""
        for number in range(start, start + count):
            self.orders[number] = Order(f"customer {number}", self.now_ms)


@attrs.frozen
class Costs:
    """The delays of the calls during a comparison, and the ratio of each round."""

    delays_s: tuple[float, float]  # the median and the longest
    ratios: dict[str, list[float]]  # by workload

    @property
    def violations(self) -> list[str]:
        """The limits that were exceeded."""
        slower = [
            f"{name} is slower"
            for name, ratios in self.ratios.items()
            if median(ratios) > RATIO_MAX
        ]
        return ["a call was held up"] * (self.delays_s[1] > DELAY_MAX_S) + slower

    def lines(self) -> list[str]:
        """Format the results as a table."""
        rows = [["call during a comparison", *map(report.seconds, self.delays_s)]]
        for name, ratios in self.ratios.items():
            rows.append([f"ratio for {name}", f"{median(ratios):.2f}", f"{max(ratios):.2f}"])
        return report.table(["", "median", "highest"], rows)


async def measure_delays(directory: str, record_count: int) -> tuple[float, float]:
    """Return the median and the longest delay of the calls during one comparison."""
    [port] = free_ports(1)
    async with replicate(Shop(), name="a", directory=directory, address=f"{HOST}:{port}") as shop:
        for start in range(0, record_count, PER_COMMAND):
            await shop.fill(start, PER_COMMAND)
        status, delays = shop.node._server.status, []  # noqa: SLF001 - polling INFO would add work
        _, writer = await asyncio.open_connection(HOST, port)
        previous = status.last_check_result
        writer.write(b"RAFT COMPARE\r\n")
        while status.last_check_result is previous:
            began = time.thread_time()
            await shop.fill(len(delays) % record_count, 1)
            delays.append(time.thread_time() - began)
        writer.close()
    return median(delays), max(delays)


@contextmanager
def start_worker(python: str, directory: Path | None) -> Iterator[Callable[[str], float]]:
    """Start three nodes of an installation, and yield a function that measures a workload."""

    def measure(workload: str) -> float:
        print(workload, file=worker.stdin, flush=True)
        return float(worker.stdout.readline())

    addresses, pipe = [f"{HOST}:{port}" for port in free_ports(3)], subprocess.PIPE
    with tempfile.TemporaryDirectory(dir=directory) as root:
        arguments = [python, "-I", replicated_workloads.__file__, root, *addresses]
        with subprocess.Popen(arguments, stdin=pipe, stdout=pipe, text=True) as worker:  # noqa: S603
            measure("counter")  # waits for the nodes, and warms them up
            yield measure


def measure_ratios(against: str, directory: Path | None, rounds: int) -> dict[str, list[float]]:
    """Return this installation's time for a call divided by the other's, in each round."""
    with start_worker(sys.executable, directory) as own, start_worker(against, directory) as other:
        return {
            name: [own(name) / other(name) for _ in range(rounds)]
            for name in replicated_workloads.WORKLOADS
        }


def main() -> int:
    """Measure as the flags say."""
    flags = report.parser(__doc__)
    flags.add_argument("--records", type=int, default=100_000, help="(default 100000)")
    flags.add_argument("--against", metavar="PYTHON", help="a Python with another release of Leto")
    flags.add_argument("--rounds", type=int, default=9, help="runs of each release (default 9)")
    chosen = flags.parse_args()

    def measure() -> Costs:
        with tempfile.TemporaryDirectory(dir=chosen.directory) as root:
            delays_s = asyncio.run(measure_delays(root, chosen.records))
        if chosen.against is None:
            return Costs(delays_s, {})
        return Costs(delays_s, measure_ratios(chosen.against, chosen.directory, chosen.rounds))

    return report.run(measure, as_json=chosen.json, within_s=900)


if __name__ == "__main__":
    sys.exit(main())
