"""Hosts of a replicated object and their clients, all in the test's own event loop."""

import asyncio

from leto_adapters.replicated import Machine, Queue, client_secret, command, connect, replicate
from tests.support.real_nodes import free_ports

SECRET = "s"


class Shop(Machine):
    orders: dict[int, str]
    sold: int = 0
    mails: Queue[str]

    @command
    def sell(self, item: str) -> int:
        if not item:
            raise ValueError("no item")
        self.sold += 1
        self.orders[self.sold] = item
        return self.sold


class Cluster:
    def __init__(self, directory, size=3):
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(size)]
        self._directory, self._stops, self.hosts = directory, {}, {}

    async def start(self, *numbers, machine=Shop, suffix="", **options):
        async def run(number, is_started):
            async with replicate(
                machine(),
                name=f"n{number}",
                directory=self._directory / f"{number}{suffix}",
                address=self.addresses[number],
                join=self.addresses,
                secret=SECRET,
                **options,
            ) as self.hosts[number]:
                is_started.set()
                await asyncio.Event().wait()

        events = {number: asyncio.Event() for number in numbers or range(len(self.addresses))}
        self._stops |= {each: asyncio.create_task(run(each, events[each])) for each in events}
        await asyncio.gather(*(event.wait() for event in events.values()))

    async def stop(self, *numbers):
        tasks = [self._stops.pop(number) for number in numbers or list(self._stops)]
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    def connect(self, machine=Shop, *, only=None, secret=client_secret(SECRET), **options):  # noqa: B008
        addresses = self.addresses if only is None else self.addresses[only]
        return connect(machine, addresses, secret=secret, **options)


async def started(stack, directory, machine=Shop, size=3):
    cluster = Cluster(directory, size)
    await cluster.start(machine=machine)
    stack.push_async_callback(cluster.stop)
    return cluster
