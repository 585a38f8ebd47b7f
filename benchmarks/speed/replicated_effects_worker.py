"""One cluster of `replicated_effects`, which runs this script with the Python of each release.

This process has the leader and the callers, and a child has the followers. For each name of a
command on standard input, it prints the processor time of a round, and its calls per second.
"""

import asyncio
import json
import multiprocessing
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from types import SimpleNamespace

from replicated_workloads import Workloads  # the package would bring the checkout's `leto` along

from leto_adapters.replicated import replicate

HOST = "127.0.0.1"
CALLS_PER_CALLER = 20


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


def _node(plan: SimpleNamespace, number: int) -> object:
    """Return the context of a node. Each has its own port, and that of its relay."""

    class Measured(Workloads, **plan.class_arguments):
        pass

    return replicate(
        Measured(),
        name=f"n{number}",
        directory=f"{plan.root}/{number}",
        address=f"{HOST}:{plan.ports[number][0]}",
        advertise=f"{HOST}:{plan.ports[number][1]}",
        join=f"{HOST}:{plan.ports[0][1]}" if number else None,
    )


def _follow(plan: SimpleNamespace) -> None:
    async def serve() -> None:
        async with AsyncExitStack() as stack:
            for own, public in plan.ports:
                await asyncio.start_server(partial(_relay, own, plan.delay_s), HOST, public)
            for number in range(1, len(plan.ports)):
                await stack.enter_async_context(_node(plan, number))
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


async def _lead(plan: SimpleNamespace) -> None:
    async with _node(plan, 0) as leader:
        await leader.until(
            lambda _: len(leader.node.status.configuration.voters) == len(plan.ports)
        )
        while workload := (await asyncio.to_thread(sys.stdin.readline)).strip():
            print(*await _run(leader, workload, plan.callers), flush=True)  # noqa: T201


def main() -> None:
    """Run the cluster that the JSON argument describes, until standard input ends."""
    plan = SimpleNamespace(**json.loads(sys.argv[1]))
    followers = multiprocessing.Process(target=_follow, args=(plan,))
    followers.start()
    try:
        asyncio.run(_lead(plan))
    finally:
        followers.kill()
        followers.join()


if __name__ == "__main__":
    main()
