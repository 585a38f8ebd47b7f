"""One run of `benchmarks.speed.object_costs`. It prints the time of each case as JSON."""

import asyncio
import json
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from leto_adapters.replicated import Machine, command, replicate, replicate_blocking

REQUESTS_PER_CALLER = {1: 100, 10: 50, 100: 40}
ORDERS = 5_000
SCANS = 10

times_s: dict[str, float] = {}


@dataclass(frozen=True)
class Order:
    """A record with a mutable part, so a command gets a copy of it."""

    customer: str
    items: list[str]
    cents: int


class Shop(Machine):
    """The replicated class."""

    orders: dict[int, Order]
    total: int = 0

    @command
    def add(self, cents: int) -> int:
        """Change only a number."""
        self.total += cents
        return self.total

    @command
    def fill(self) -> None:
        """Create the orders."""
        self.orders = {number: Order(f"c{number}", ["a", "b"], 100) for number in range(ORDERS)}

    @command
    def scan(self) -> None:
        """Read all orders before a change."""
        self.total += sum(order.cents for order in self.orders.values() if order.customer == "c1")


REQUESTS: dict[str, Callable[[Any], Any]] = {
    "call": lambda shop: shop.add(1),
    "read": lambda shop: shop.read(lambda shop: shop.total),
}


@contextmanager
def timed(case: str, count: int) -> Iterator[None]:
    """Record the processor time of the block, divided by `count`."""
    began = time.process_time()
    yield
    times_s[case] = (time.process_time() - began) / count


def node_options(directory: str, addresses: list[str]) -> list[dict[str, Any]]:
    """Return the arguments of `replicate` for each node of a cluster."""
    return [
        {"name": f"n{n}", "directory": f"{directory}/{n}", "address": address, "join": addresses}
        for n, address in enumerate(addresses)
    ]


async def measure_tasks(nodes: list[dict[str, Any]]) -> None:
    """Measure `replicate`, with a task for each caller."""

    async def host(options: dict[str, Any], started: asyncio.Future) -> None:
        async with replicate(Shop(), **options) as shop:
            started.set_result(shop)
            await done.wait()

    async def repeat(request: Callable[[Any], Any], count: int) -> None:
        for _ in range(count):
            await request(leader)

    started, done = [asyncio.Future() for _ in nodes], asyncio.Event()
    async with asyncio.TaskGroup() as hosts:
        for options, future in zip(nodes, started, strict=True):
            hosts.create_task(host(options, future))
        shops = await asyncio.gather(*started)
        await shops[0].add(1)
        leader = next(shop for shop in shops if shop.node.is_leader)
        await leader.fill()
        for name, request in REQUESTS.items():
            await repeat(request, 20)
            for callers, count in REQUESTS_PER_CALLER.items():
                with timed(f"{name}, tasks: {callers}", callers * count):
                    await asyncio.gather(*(repeat(request, count) for _ in range(callers)))
        with timed("a record in a command's loop", SCANS * ORDERS):
            await repeat(lambda shop: shop.scan(), SCANS)
        done.set()


def measure_threads(nodes: list[dict[str, Any]]) -> None:
    """Measure `replicate_blocking`, with a thread for each caller."""

    def repeat(request: Callable[[Any], Any], count: int) -> None:
        for _ in range(count):
            request(leader)

    thread_count = max(REQUESTS_PER_CALLER)
    with ThreadPoolExecutor(thread_count) as pool, ExitStack() as running:
        all_started = threading.Barrier(thread_count)
        list(pool.map(lambda _: all_started.wait(), range(thread_count)))
        started = pool.map(lambda options: replicate_blocking(Shop(), **options), nodes)
        shops = list(map(running.enter_context, started))
        shops[0].add(1)
        leader = next(shop for shop in shops if shop.node.is_leader)
        leader.fill()
        for name, request in REQUESTS.items():
            repeat(request, 20)
            for callers, count in REQUESTS_PER_CALLER.items():
                with timed(f"{name}, threads: {callers}", callers * count):
                    list(pool.map(repeat, [request] * callers, [count] * callers))


if __name__ == "__main__":
    root, *all_addresses = sys.argv[1:]
    asyncio.run(measure_tasks(node_options(f"{root}/tasks", all_addresses[:3])))
    measure_threads(node_options(f"{root}/threads", all_addresses[3:]))
    print(json.dumps(times_s))  # noqa: T201 - the result
