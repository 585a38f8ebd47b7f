"""A client's choice of a node, if one of them accepts connections but never answers.

The tests with `in_virtual_time` leave at most 0.2 s to spare, so `--real-time` does not apply.
"""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from leto_adapters.client import NoAnswer, connect
from tests.support.leases import in_virtual_time

pytestmark = [pytest.mark.extended, pytest.mark.virtual_time]


class Node:
    """A server that answers each command with its number, after `delay_s`."""

    def __init__(self, number, delay_s):
        self.number, self.delay_s = number, delay_s
        self.tasks = []

    def freeze(self):
        self.delay_s = 1_000

    async def serve(self, reader, writer):
        self.tasks.append(asyncio.current_task())
        with suppress(ConnectionError, asyncio.CancelledError):
            while words := await reader.readline():
                for _ in range(2 * int(words[1:])):
                    await reader.readline()
                await asyncio.sleep(self.delay_s)
                writer.write(b":%d\r\n" % self.number)
        writer.close()

    async def stop(self):
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks)


@asynccontextmanager
async def connected(other_delays_s=(0,), **options):
    """Yield the first node, and a function that returns the number of the one in use.

    Another node whose delay is None refuses connections.
    """
    async with AsyncExitStack() as stack:
        nodes, addresses = [Node(*each) for each in enumerate([0, *other_delays_s], 1)], []
        for node in nodes:
            server = await asyncio.start_server(node.serve, "127.0.0.1", family=socket.AF_INET)
            stack.push_async_callback(node.stop)
            stack.callback(server.close)
            addresses.append(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
            if node.delay_s is None:
                server.close()
        cluster = await stack.enter_async_context(connect(addresses, protocol=2, **options))
        yield nodes[0], cluster.counter("node").value


async def try_for(timeout_s, call):
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await call()


@pytest.mark.parametrize("timeout_s, failures", [(3, 1), (0.2, 3), (0.03, 17)])
async def test_a_client_leaves_a_silent_node_however_short_its_timeouts_are(timeout_s, failures):
    async with connected() as (first, ask):
        await ask()
        first.freeze()

        for _ in range(failures):  # together, they take half a second
            await try_for(timeout_s, ask)

        assert 2 == await try_for(1, ask)


async def test_a_client_whose_patience_ends_leaves_a_silent_node():
    async with connected(patience_s=2) as (first, ask):
        await ask()
        first.freeze()

        with pytest.raises(NoAnswer):
            await ask()

        assert 2 == await ask()


@pytest.mark.parametrize("other_delays_s, number", [([0], 2), ([None, 0], 3)])
@in_virtual_time
async def test_the_first_try_of_a_new_client_passes_a_silent_node(other_delays_s, number):
    async with connected(other_delays_s) as (first, ask):
        first.freeze()

        assert number == await try_for(2, ask)  # the time that a lock's single try has
        assert number == await try_for(0.1, ask)


@pytest.mark.parametrize("other_delays_s", [[0.6, 0.6], [None], [1_000]])
@in_virtual_time
async def test_a_new_client_keeps_a_slow_handshake_if_no_other_node_is_faster(other_delays_s):
    async with connected(other_delays_s) as (first, ask):
        first.delay_s = 0.6  # for each of the handshake's two commands, and for the request

        assert 1 == await try_for(2, ask)


@in_virtual_time
async def test_a_client_stays_at_a_slow_node_that_answers_between_its_timeouts():
    async with connected() as (first, ask):
        await ask()

        for _ in range(3):
            first.delay_s = 2
            assert await try_for(0.3, ask) is None
            first.delay_s = 0.8

            assert 1 == await ask()
