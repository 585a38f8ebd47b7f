"""The limits that the client applies itself: its connections, its window and its timeouts."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

import pytest
import redis.asyncio

from leto.resp import RequestParser
from leto.sessions import COMMANDS_IN_FLIGHT_MAX
from leto_adapters.client import NoAnswer, connect

pytestmark = [pytest.mark.extended, pytest.mark.virtual_time]


class Node:
    """A server that answers each command with 1, except for one write, which it may lose.

    Attributes:
        numbers: The sequence number of each write that has arrived.
    """

    def __init__(self, lost_number=None):
        self.numbers, self.tasks, self.address = [], [], ""
        self._lost_number = lost_number

    async def serve(self, reader, writer):
        self.tasks.append(asyncio.current_task())
        parser = RequestParser()
        with suppress(ConnectionError, asyncio.CancelledError):
            while received := await reader.read(1024):
                parser.feed(received)
                writer.write(b"".join(map(self._reply, parser.take(100))))
        writer.close()

    def _reply(self, request):
        if request[1] == b"PERFORM":
            self.numbers.append(int(request[3]))
            if self.numbers[-1] == self._lost_number:
                self._lost_number = None
                return b""
        return b":1\r\n"


@asynccontextmanager
async def serving(node):
    server = await asyncio.start_server(node.serve, "127.0.0.1", family=socket.AF_INET)
    node.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield node
    finally:
        server.close()
        for task in node.tasks:
            task.cancel()
        await asyncio.gather(*node.tasks)


@pytest.mark.parametrize("options, connections", [({}, 64), ({"max_connections": 3}, 3)])
async def test_a_burst_waits_for_connections_and_stays_at_its_node(options, connections):
    async with (
        serving(Node()) as first,
        serving(Node()) as second,
        connect([first.address, second.address], protocol=2, **options) as cluster,
    ):
        await asyncio.gather(*(cluster.counter("visits").add() for _ in range(150)))

    assert list(range(1, 151)) == sorted(first.numbers)
    assert len(first.tasks) <= connections
    assert [] == second.tasks


async def test_a_burst_waits_for_the_connections_of_the_programs_own_pool():
    async with serving(Node()) as node:
        pool = redis.asyncio.ConnectionPool.from_url(
            f"redis://{node.address}", protocol=2, max_connections=2
        )
        # Retries after a full pool would serve only two commands in 50 ms.
        async with connect(node.address, connection_pool=pool, patience_s=3) as cluster:
            await asyncio.gather(*(cluster.counter("visits").value() for _ in range(200)))
        await pool.disconnect()

    assert 2 == len(node.tasks)


async def test_a_lost_write_is_repeated_before_the_cluster_runs_out_of_room_for_results():
    async with serving(Node(lost_number=1)) as node, connect(node.address, protocol=2) as cluster:
        add = cluster.counter("visits").add
        await asyncio.gather(*(add() for _ in range(COMMANDS_IN_FLIGHT_MAX + 10)))

    repeated_at = node.numbers.index(1, node.numbers.index(1) + 1)
    assert max(node.numbers[:repeated_at]) <= COMMANDS_IN_FLIGHT_MAX
    assert COMMANDS_IN_FLIGHT_MAX + 10 == max(node.numbers)


async def test_first_writes_that_get_no_answer_give_up_together():
    async with serving(Node()) as node:
        pass
    async with connect(node.address, patience_s=1) as cluster, asyncio.timeout(10):
        add = cluster.counter("visits").add
        errors = await asyncio.gather(*(add() for _ in range(20)), return_exceptions=True)

    assert {NoAnswer} == set(map(type, errors))
    assert all(node.address in str(error) for error in errors)


@pytest.mark.parametrize("has_own_pool", [False, True])
async def test_no_cancellation_is_lost(has_own_pool):
    async with serving(Node()) as node:
        pool = redis.asyncio.ConnectionPool.from_url(
            f"redis://{node.address}", protocol=2, socket_timeout=5
        )
        options = {"connection_pool": pool} if has_own_pool else {"protocol": 2}
        async with connect(node.address, **options) as cluster:
            for steps in range(1, 12):
                await cluster.counter("visits").add()
                task = asyncio.create_task(cluster.counter("visits").add())
                for _ in range(steps):
                    await asyncio.sleep(0)

                was_running = task.cancel()
                await asyncio.wait([task])

                assert was_running == task.cancelled()
        await pool.disconnect()
