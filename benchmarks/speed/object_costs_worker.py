"""One run of `benchmarks.speed.object_costs`. It prints the figure of each case as JSON."""

import asyncio
import json
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any

from leto_adapters.replicated import Machine, Queue, command, replicate, replicate_blocking

REQUESTS_PER_CALLER = {1: 100, 10: 50, 100: 40}
ORDERS = 5_000
SCANS = 10
WAITERS = (100, 1_000)
JOBS = 500
WORKERS = 50

figures: dict[str, float] = {}


@dataclass(frozen=True)
class Order:
    """A record with a mutable part, so a command gets a copy of it."""

    customer: str
    items: list[str]
    cents: int


class Shop(Machine):
    """The replicated class."""

    orders: dict[int, Order]
    mails: Queue[int]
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
    figures[case] = (time.process_time() - began) / count


def node_options(directory: str, addresses: list[str]) -> list[dict[str, Any]]:
    """Return the arguments of `replicate` for each node of a cluster."""
    return [
        {"name": f"n{n}", "directory": f"{directory}/{n}", "address": address, "join": addresses}
        for n, address in enumerate(addresses)
    ]


@asynccontextmanager
async def beside(coroutines: Iterable[Coroutine]) -> AsyncIterator[None]:
    """Let tasks wait during the block."""
    tasks = list(map(asyncio.create_task, coroutines))
    await asyncio.sleep(0.2)
    yield
    if not all([task.cancel() for task in tasks]):  # noqa: C419 - it cancels all
        sys.exit("a task has stopped waiting")
    await asyncio.wait(tasks)


async def measure_case(case: str, request: Callable[[Any], Any], shops: list, count: int) -> None:
    """Let one task for each of `shops` make `count` requests."""

    async def repeat(shop: Any) -> None:
        for _ in range(count):
            await request(shop)

    with timed(case, len(shops) * count):
        await asyncio.gather(*map(repeat, shops))


async def measure_waiters(leader: Any, shops: list) -> None:
    """Measure calls beside feeds and conditions, and locks and jobs."""

    async def follow() -> None:
        async for _ in leader.changes():
            pass

    async def lock(shop: Any) -> None:
        async with shop.lock("stock"):
            pass

    async def job(shop: Any) -> None:
        async with shop.mails.job():
            pass

    async def work(shop: Any) -> None:
        while True:
            await job(shop)

    async def put_and_wait(shop: Any) -> None:
        await shop.mails.put(0)
        await shop.until(lambda shop: not shop.mails.waiting and not shop.mails.taken)

    for count in WAITERS:
        async with beside(follow() for _ in range(count)):
            await measure_case(f"call, feeds: {count}", REQUESTS["call"], [leader], 20)
        async with beside(leader.until(lambda shop, n=n: shop.total < -n) for n in range(count)):
            await measure_case(f"call, conditions: {count}", REQUESTS["call"], [leader], 20)
    await measure_case("lock, hosts: 1", lock, [leader], 20)
    await measure_case("lock, hosts: 3", lock, shops, 10)
    async with beside(map(work, shops * 30)):
        await measure_case("put and job, idle workers: 90", put_and_wait, [leader], 20)
    await asyncio.gather(*map(leader.mails.put, range(20 + JOBS)))
    await measure_case("job, workers: 1", job, [leader], 20)
    first_index = leader.node.last_applied
    await measure_case(f"job, workers: {WORKERS}", job, [leader] * WORKERS, JOBS // WORKERS)
    entry_count = leader.node.last_applied - first_index
    figures[f"log entries per job, workers: {WORKERS}"] = entry_count / JOBS


async def measure_tasks(nodes: list[dict[str, Any]]) -> None:
    """Measure `replicate`, with a task for each caller."""

    async def host(options: dict[str, Any], started: asyncio.Future) -> None:
        async with replicate(Shop(), **options) as shop:
            started.set_result(shop)
            await done.wait()

    started, done = [asyncio.Future() for _ in nodes], asyncio.Event()
    async with asyncio.TaskGroup() as hosts:
        for options, future in zip(nodes, started, strict=True):
            hosts.create_task(host(options, future))
        shops = await asyncio.gather(*started)
        await shops[0].add(1)
        leader = next(shop for shop in shops if shop.node.is_leader)
        await leader.fill()
        for name, request in REQUESTS.items():
            for _ in range(20):
                await request(leader)
            for callers, count in REQUESTS_PER_CALLER.items():
                await measure_case(f"{name}, tasks: {callers}", request, [leader] * callers, count)
        follower = next(shop for shop in shops if shop is not leader)
        await measure_case("read at a follower, tasks: 1", REQUESTS["read"], [follower], 100)
        with timed("a record in a command's loop", SCANS * ORDERS):
            for _ in range(SCANS):
                await leader.scan()
        await measure_waiters(leader, shops)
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
    print(json.dumps(figures))  # noqa: T201 - the result
