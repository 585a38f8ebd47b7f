"""The limits that the client applies itself: its connections, its window and its timeouts."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

import pytest
import redis.asyncio

from leto.resp import RequestParser
from leto.sessions import COMMANDS_IN_FLIGHT_MAX
from leto_adapters.client import NoAnswer, connect
from leto_adapters.client.scripts import ACQUIRE_LOCK, FINISH_JOB, RELEASE_LOCK, TAKE_JOB

pytestmark = [pytest.mark.extended, pytest.mark.virtual_time]

GRANTS = {ACQUIRE_LOCK: b"*2\r\n:1\r\n:0\r\n", TAKE_JOB: b"$3\r\n1 7\r\n"}


class Node:
    """A server that grants each lease, and answers other commands with 1. It may lose one write.

    Attributes:
        numbers: The sequence number of each write that has arrived.
        scripts: The script of each write that has one.
    """

    def __init__(self, lost_number=None, delay_s=0):
        self.numbers, self.scripts, self.tasks, self.address = [], [], [], ""
        self._lost_number, self._delay_s = lost_number, delay_s

    async def serve(self, reader, writer):
        self.tasks.append(asyncio.current_task())
        parser = RequestParser()
        with suppress(ConnectionError, asyncio.CancelledError):
            while received := await reader.read(1024):
                parser.feed(received)
                await asyncio.sleep(self._delay_s)
                writer.write(b"".join(map(self._reply, parser.take(100))))
        writer.close()

    def _reply(self, request):
        if request[1] == b"PERFORM":
            self.numbers.append(int(request[3]))
            if self.numbers[-1] == self._lost_number:
                self._lost_number = None
                return b""
            if request[5] == b"EVAL":
                self.scripts.append(request[6].decode())
                return GRANTS.get(self.scripts[-1], b":1\r\n")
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


def lease_of(cluster, kind, ttl_s):
    if kind == "lock":
        return cluster.lock("stock", ttl_s=ttl_s)
    return cluster.queue("mails", int).job(ttl_s=ttl_s)


@pytest.mark.parametrize("kind", ["lock", "job"])
async def test_a_lease_is_renewed_ahead_of_the_commands_that_wait(kind):
    async with (
        serving(Node(delay_s=0.05)) as node,
        connect(node.address, protocol=2, max_connections=4) as cluster,
    ):
        add = cluster.counter("visits").add
        async with lease_of(cluster, kind, ttl_s=3):
            # They fill the window, and the node needs more than 16 s for them.
            writes = [asyncio.create_task(add()) for _ in range(COMMANDS_IN_FLIGHT_MAX + 300)]
            await asyncio.sleep(3.5)
        waiting_count = sum(write.cancel() for write in writes)
        await asyncio.wait(writes)

    assert waiting_count >= COMMANDS_IN_FLIGHT_MAX


@pytest.mark.parametrize(
    "kind, release", [("lock", RELEASE_LOCK), ("job", FINISH_JOB)], ids=["lock", "job"]
)
async def test_a_task_that_is_cancelled_after_its_block_still_releases_its_lease(kind, release):
    async with (
        serving(Node(delay_s=0.05)) as node,
        connect(node.address, protocol=2, max_connections=1) as cluster,
    ):
        has_finished, reads = asyncio.Event(), []

        async def handle_request():
            async with lease_of(cluster, kind, ttl_s=10):
                reads.append(asyncio.create_task(cluster.counter("visits").value()))
                await asyncio.sleep(0)  # now that read has the only connection
                has_finished.set()

        request = asyncio.create_task(handle_request())
        await has_finished.wait()
        for _ in range(10):  # Starlette cancels a request again at each of its awaits
            request.cancel()
            await asyncio.sleep(0)
        await asyncio.gather(*reads)

    assert request.cancelled()
    assert release == node.scripts[-1]
