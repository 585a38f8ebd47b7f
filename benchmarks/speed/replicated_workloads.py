"""Three nodes in one process, for `replicated_comparison`, which runs this with each release.

For each name of a command on standard input, it prints the processor time of one call.
"""

# ruff: noqa: D101, T201 - the names say what is measured
import asyncio
import heapq
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass

from leto_adapters.replicated import Machine, command, replicate

SIZE = 1_000
CALLERS = 200
CALLS = 2_000
WORKLOADS = (
    "counter",
    "int_heap",
    "tuple_heap",
    "untyped_heap",
    "store_record",
    "change_record",
    "assign_list",
)


@dataclass(frozen=True)
class Cart:
    owner: str
    items: list[int]


class Workloads(Machine):
    count: int
    numbers: list[int]
    jobs: list[tuple[int, str]]
    untyped: list
    carts: dict[int, Cart]
    batch: list[int]

    @command
    def fill(self, workload: str) -> None:
        """Give the workload the same data in each round, and remove that of the others."""
        jobs = [(number, "job") for number in range(SIZE)]
        self.numbers = list(range(SIZE)) if workload == "int_heap" else []
        self.jobs = jobs if workload == "tuple_heap" else []
        self.untyped = jobs if workload == "untyped_heap" else []
        self.carts = dict.fromkeys(
            range(SIZE) if workload == "change_record" else (), Cart("ann", [1])
        )

    @command
    def counter(self, number: int) -> int:
        self.count += number
        return self.count

    @command
    def int_heap(self, number: int) -> None:
        _push_or_pop(self.numbers, number, number)

    @command
    def tuple_heap(self, number: int) -> None:
        _push_or_pop(self.jobs, number, (number, "job"))

    @command
    def untyped_heap(self, number: int) -> None:
        _push_or_pop(self.untyped, number, (number, "job"))

    @command
    def store_record(self, number: int) -> None:
        self.carts[number] = Cart("bob", [number, 2, 3])

    @command
    def change_record(self, number: int) -> None:
        self.carts[number % SIZE].items.append(number)

    @command
    def assign_list(self, number: int) -> None:
        self.batch = [number, 2, 3]


def _push_or_pop(heap: list, number: int, item: object) -> None:
    if number % 2:
        heapq.heappop(heap)
    else:
        heapq.heappush(heap, item)


async def _call_repeatedly(method: Callable, first: int) -> None:
    for number in range(first, CALLS, CALLERS):
        await method(number)


async def _serve(directory: str, *addresses: str) -> None:
    async with AsyncExitStack() as stack:
        hosts = []
        for name, address in zip("abc", addresses, strict=True):
            own = {"name": name, "directory": f"{directory}/{name}", "address": address}
            node = replicate(Workloads(), join=addresses[0] if hosts else None, **own)
            hosts.append(await stack.enter_async_context(node))
        while workload := (await asyncio.to_thread(sys.stdin.readline)).strip():
            leader = max(hosts, key=lambda host: host.node.is_leader)
            await leader.fill(workload)
            await _catch_up(hosts)
            method, began = getattr(leader, workload), time.process_time()
            await asyncio.gather(*(_call_repeatedly(method, first) for first in range(CALLERS)))
            await _catch_up(hosts)
            print((time.process_time() - began) / CALLS, flush=True)


async def _catch_up(hosts: list[Workloads]) -> None:
    for host in hosts:
        await host.read(lambda _: None)


if __name__ == "__main__":
    asyncio.run(_serve(*sys.argv[1:]))
