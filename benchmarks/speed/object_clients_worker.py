"""A host or a client for `benchmarks.speed.object_clients`. Each line of its input is an order."""

# ruff: noqa: T201 - it answers on its standard output
import asyncio
import resource
import sys
import time
from contextlib import AsyncExitStack

from leto_adapters.replicated import Machine, command, connect, replicate

VALUE = "x" * 100


class Store(Machine):
    """A dict, as etcd is one."""

    entries: dict[str, str]

    @command
    def put(self, key: str, value: str) -> None:
        """Set one entry."""
        self.entries[key] = value

    @command
    def fill(self, count: int) -> None:
        """Add entries."""
        first = len(self.entries)
        self.entries.update({f"key{number}": VALUE for number in range(first, first + count)})


async def _repeat(store: Store, operation: str, callers: int, count: int) -> float:
    """Return the operations per second."""

    async def work() -> None:
        for _ in range(count // callers):
            if operation == "call":
                await store.put("key0", VALUE)
            elif await store.read(lambda store: store.entries["key0"]) != VALUE:
                raise AssertionError("a wrong value")

    began = time.perf_counter()
    await asyncio.gather(*(work() for _ in range(callers)))
    return count / (time.perf_counter() - began)


async def _obey(store: Store, order: list[str], stack: AsyncExitStack) -> float:
    match order:
        case ["call" | "read" as operation, callers, count]:
            return await _repeat(store, operation, int(callers), int(count))
        case ["fill", count]:
            while missing := int(count) - len(store.entries):
                await store.fill(min(missing, 5_000))
        case ["connect", count, addresses]:
            for _ in range(int(count)):
                await stack.enter_async_context(connect(Store, addresses))
        case ["leads"]:
            return store.node.is_leader
        case ["time"]:
            return time.process_time()
        case ["memory"]:
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return 0


async def _run(addresses: str, address: str = "", directory: str = "") -> None:
    async with AsyncExitStack() as stack:
        store = await stack.enter_async_context(
            replicate(Store(), name=address, directory=directory, address=address, join=addresses)
            if address
            else connect(Store, addresses)
        )
        while order := (await asyncio.to_thread(sys.stdin.readline)).split():
            print(float(await _obey(store, order, stack)), flush=True)


if __name__ == "__main__":
    asyncio.run(_run(*sys.argv[1:]))
