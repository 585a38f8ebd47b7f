"""Measure what `effects=True` costs the leader of a replicated object.

Two clusters of three nodes take turns to run each command of `replicated_workloads`: one with the
argument, and one without it. This process has both leaders and the callers, and another one has
the followers. The results are medians of the rounds.
"""

import asyncio
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from statistics import median

import attrs

from benchmarks.speed.replicated_workloads import WORKLOADS, Workloads
from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports
from leto_adapters.replicated import replicate

CALLS_PER_CALLER = 20
NODE_COUNT = 3
RATIO_MAX = 1.5


class WithEffects(Workloads, effects=True):
    """The commands of `Workloads`, which only the leader runs."""


CLASSES = Workloads, WithEffects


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


async def _relay(port: int, delay_s: float, *client: object) -> None:
    """Connect a client to a node's port, and delay the bytes in each direction."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        while data := await reader.read(1 << 20):
            loop.call_later(delay_s, writer.write, data)
        loop.call_later(delay_s, writer.close)

    with suppress(OSError):
        node = await asyncio.open_connection(HOST, port)
        await asyncio.gather(forward(client[0], node[1]), forward(node[0], client[1]))


def _node(root: str, ports: list[tuple[int, int]], number: int) -> object:
    """Return the context of a node. Each has its own port, and that of its relay."""
    cluster, place = divmod(number, NODE_COUNT)
    return replicate(
        CLASSES[cluster](),
        name=f"n{number}",
        directory=f"{root}/{number}",
        address=f"{HOST}:{ports[number][0]}",
        advertise=f"{HOST}:{ports[number][1]}",
        join=f"{HOST}:{ports[number - place][1]}" if place else None,
    )


def _follow(root: str, ports: list[tuple[int, int]], delay_s: float) -> None:
    async def serve() -> None:
        async with AsyncExitStack() as stack:
            for own, public in ports:
                await asyncio.start_server(partial(_relay, own, delay_s), HOST, public)
            for number in range(len(ports)):
                if number % NODE_COUNT:
                    await stack.enter_async_context(_node(root, ports, number))
            await asyncio.Event().wait()

    asyncio.run(serve())


async def _run(leader: Workloads, workload: str, callers: int) -> tuple[float, float]:
    """Return the processor time of a round, and its calls per second."""

    async def call_repeatedly(method: Callable, first: int) -> None:
        for number in range(first, callers * CALLS_PER_CALLER, callers):
            await method(number)

    await leader.node.transfer_leadership(leader.node.name)
    await leader.fill(workload)
    used, began = time.process_time(), time.monotonic()
    await asyncio.gather(*map(partial(call_repeatedly, getattr(leader, workload)), range(callers)))
    return time.process_time() - used, callers * CALLS_PER_CALLER / (time.monotonic() - began)


async def _lead(root: str, ports: list[tuple[int, int]], chosen: object) -> Costs:
    async with _node(root, ports, 0) as plain, _node(root, ports, NODE_COUNT) as with_effects:
        await with_effects.until(
            lambda host: len(host.node.status.configuration.voters) == NODE_COUNT
        )
        results = {}
        for name in chosen.only or WORKLOADS:
            rounds = []
            for _ in range(chosen.rounds):
                old_s, old_rate = await _run(plain, name, chosen.callers)
                new_s, new_rate = await _run(with_effects, name, chosen.callers)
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
    chosen = flags.parse_args()

    def measure() -> Costs:
        numbers = free_ports(2 * len(CLASSES) * NODE_COUNT)
        ports = list(zip(numbers[::2], numbers[1::2], strict=True))
        with tempfile.TemporaryDirectory(dir=chosen.directory) as root:
            followers = multiprocessing.Process(
                target=_follow, args=(root, ports, chosen.round_trip_ms / 2_000)
            )
            followers.start()
            try:
                return asyncio.run(_lead(root, ports, chosen))
            finally:
                followers.kill()
                followers.join()

    return report.run(measure, as_json=chosen.json, within_s=900)


if __name__ == "__main__":
    sys.exit(main())
