"""A host for `benchmarks.speed.object_pauses`. Each line of its input is an order."""

import asyncio
import gc
import json
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from uuid import UUID, uuid4

from sortedcontainers import SortedDict

from leto_adapters.replicated import Machine, command, replicate

_TICK_S = 0.005
_LOADING_TASKS, _ORDERS_PER_CALL = 50, 100


@dataclass(frozen=True)
class Order:
    """The record of the guide."""

    count: int
    cents: int


class Shop(Machine):
    """The object of the guide."""

    orders: dict[UUID, Order]

    @command
    def sell(self, order_count: int) -> None:
        """Add orders."""
        for _ in range(order_count):
            self.orders[uuid4()] = Order(2, cents=400)

    @command
    def cancel(self) -> None:
        """Delete an order, and then fail."""
        del self.orders[next(iter(self.orders))]
        raise PermissionError


class SortedShop(Shop):
    """A shop that keeps its orders in a `SortedDict`."""

    orders: SortedDict[UUID, Order]


class Pauses:
    """The longest pauses of the event loop since the last `take`, in seconds of its thread."""

    def __init__(self) -> None:
        self._longest_s = self._longest_collection_s = self._collections_s = 0.0
        self._collection_began_s = 0.0
        gc.callbacks.append(self._on_collection)
        # The current iteration of the loop is not measured, because `replicate` imports in it.
        asyncio.get_running_loop().call_soon(lambda: self._tick(time.thread_time()))

    def _on_collection(self, phase: str, _details: object) -> None:
        if phase == "start":
            self._collection_began_s = time.thread_time()
        else:
            duration_s = time.thread_time() - self._collection_began_s
            self._collections_s += duration_s
            self._longest_collection_s = max(self._longest_collection_s, duration_s)

    def _tick(self, last_s: float) -> None:
        now_s = time.thread_time()
        self._longest_s = max(self._longest_s, now_s - last_s - self._collections_s)
        self._collections_s = 0.0
        asyncio.get_running_loop().call_later(_TICK_S, self._tick, now_s)

    def take(self) -> tuple[float, float]:
        """Return the longest pause apart from the garbage collector, and its longest one."""
        longest = self._longest_s, self._longest_collection_s
        self._longest_s = self._longest_collection_s = 0.0
        return longest


async def _obey(shop: Shop, pauses: Pauses, order: list[str]) -> object:
    async def load(count: int) -> None:
        while len(shop.orders) < count:
            await shop.sell(_ORDERS_PER_CALL)

    match order:
        case ["load", count]:
            await asyncio.gather(*(load(int(count)) for _ in range(_LOADING_TASKS)))
        case ["sell", callers]:
            await asyncio.gather(*(shop.sell(1) for _ in range(int(callers))))
        case ["cancel"]:
            with suppress(PermissionError):
                await shop.cancel()
        case ["snapshot"]:
            snapshot = asyncio.create_task(shop.node.snapshot())
            while not snapshot.done():  # so that the frozen orders change
                await shop.sell(1)
                await asyncio.wait([snapshot], timeout=0.1)
            await snapshot
        case ["leads"]:
            return shop.node.is_leader
        case ["report"]:
            await shop.read(lambda _: None)
            await asyncio.sleep(2 * _TICK_S)
            return shop.node.status.current_term, *pauses.take()
    return None


async def _run(collection: str, addresses: str, address: str, directory: str) -> None:
    machine, pauses = {"dict": Shop, "SortedDict": SortedShop}[collection](), Pauses()
    options = {"directory": directory, "address": address, "join": addresses, "timeout_s": None}
    async with replicate(machine, name=address, **options) as shop:
        while order := (await asyncio.to_thread(sys.stdin.readline)).split():
            print(json.dumps(await _obey(shop, pauses, order)), flush=True)  # noqa: T201 - the answer


if __name__ == "__main__":
    asyncio.run(_run(*sys.argv[1:]))
