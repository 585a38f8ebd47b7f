"""One seed gives one order of a set, wherever its members lie in memory."""

import asyncio
import concurrent.futures
import dataclasses
import http.client
import queue
import socket
import threading
import time
import warnings

import pytest

from leto_sim.hosts import HostWorld

COUNT = 12
EARLIER = {queue.Queue(): "from before the run"}


def run(main, *arguments, seed=2):
    return HostWorld(1, seed=seed).run(lambda w: w.hosts[0].run(main, *arguments))


def orders_of(main, *arguments):
    """Return the results of three runs of one seed, each with other free addresses."""
    orders, ballast = set(), []
    for number in range(3):
        orders.add(tuple(run(main, *arguments)))
        ballast += [bytes(size) for size in range(600) for _ in range(number + 1)]
    return orders


class Connection(asyncio.Protocol):
    def __init__(self):
        self.unread = b""


async def order_of_sets():
    loop, orders = asyncio.get_running_loop(), []
    for create in (
        *(asyncio.Event, asyncio.Future, asyncio.Lock, asyncio.Queue, asyncio.StreamReader),
        *(threading.Condition, threading.Event, threading.Lock, threading.RLock, threading.Thread),
        *(concurrent.futures.Future, queue.Queue, queue.SimpleQueue, loop.create_future),
        *(Connection, asyncio.gather, lambda: http.client.HTTPConnection("n1")),
    ):
        members = [create() for _ in range(COUNT)]
        orders.append(tuple(map(members.index, set(members))))
    return orders


async def order_of_connections():
    streams = [await asyncio.open_connection(sock=socket.socketpair()[0]) for _ in range(COUNT)]
    writers = [writer for _, writer in streams]
    transports = [writer.transport for writer in writers]
    return [*map(writers.index, set(writers)), *map(transports.index, set(transports))]


def order_of_jobs():
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        jobs = [pool.submit(abs, number) for number in range(COUNT)]
        time.sleep(0.01)
        done = *concurrent.futures.as_completed(jobs), *concurrent.futures.wait(jobs).done
        return [job.result() for job in done]


async def order_of_coroutines():
    sleeps = [asyncio.sleep(1, number) for number in range(COUNT)]
    return [await each for each in asyncio.as_completed(sleeps)]


async def order_of_cancelling_eager_tasks():
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    order = []

    async def wait(number):
        try:
            await asyncio.sleep(10)
        finally:
            order.append(number)

    async with asyncio.TaskGroup() as group:
        for number in range(COUNT):
            group.create_task(wait(number))
        group.cancel()
    return order


async def order_of_closing_generators():
    order = []

    async def generate(number):
        try:
            yield
        finally:
            order.append(number)

    generators = [generate(number) for number in range(COUNT)]
    for generator in generators:
        await anext(generator)
    await asyncio.get_running_loop().shutdown_asyncgens()
    return order


@pytest.mark.extended
@pytest.mark.xfail(
    reason="AnyIO cancels nested scopes in the order of their addresses, so a rerun may differ; repeat the search",
    raises=AssertionError,
)
def test_one_seed_gives_one_order_of_cancelled_scopes():
    pytest.importorskip("anyio")

    async def main():
        import anyio  # noqa: PLC0415 - it is optional

        order = []

        async def wait(number):
            with anyio.CancelScope():
                try:
                    await anyio.sleep(10)
                finally:
                    order.append(number)

        async with anyio.create_task_group() as group:
            for number in range(COUNT):
                group.start_soon(wait, number)
            await anyio.sleep(1)
            group.cancel_scope.cancel()
        return order

    with warnings.catch_warnings(action="ignore"):  # about AnyIO's shared state
        assert 1 == len(orders_of(main))


@pytest.mark.parametrize(
    "main",
    [
        order_of_closing_generators,
        order_of_sets,
        order_of_connections,
        order_of_jobs,
        order_of_coroutines,
        order_of_cancelling_eager_tasks,
    ],
)
def test_one_seed_gives_one_order(main):
    (order,) = orders_of(main)

    assert COUNT <= len(order)


@pytest.mark.parametrize("main", [order_of_jobs, order_of_coroutines])
def test_another_seed_gives_another_order(main):
    assert run(main, seed=1) != run(main, seed=2)


def test_a_lock_that_only_the_first_run_creates_changes_no_order():
    def main(is_first):
        if is_first:
            threading.Lock()
        return order_of_jobs()

    assert run(main, True) == run(main, False)  # noqa: FBT003


def test_no_set_loses_a_member():
    class Registered(threading.Event):
        def __init__(self, registry):
            registry.add(self)
            super().__init__()

    def test(_):
        registry = set()
        return Registered(registry) in registry and all(key in EARLIER for key in list(EARLIER))

    assert HostWorld(1).run(test)


def test_a_subclass_keeps_the_hash_of_its_other_base_and_its_attributes():
    @dataclasses.dataclass(frozen=True)
    class Keyed: ...

    class Job(threading.Event, Keyed): ...

    def test(_):
        (connection,) = {Connection()}
        return len({Job(), Job()}), vars(connection)

    assert (1, {"unread": b""}) == HostWorld(1).run(test)


def test_tasks_and_futures_keep_their_classes_and_are_as_before_after_the_run():
    async def main():
        match asyncio.current_task(), type(asyncio.Future()):
            case asyncio.Task(), asyncio.Future:
                return True

    before = [dict(vars(cls)) for cls in (asyncio.Future, asyncio.Task)]

    assert run(main)

    assert before == [dict(vars(cls)) for cls in (asyncio.Future, asyncio.Task)]
    with pytest.raises(TypeError, match="immutable type"):
        asyncio.Future.__hash__ = None
