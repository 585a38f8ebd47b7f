"""Busy workers share log entries, and those that wait write almost none."""

import asyncio
import time

import pytest

from leto_adapters.client import scripts
from leto_adapters.client.session import Session
from leto_adapters.leases import LeaseUnavailable
from tests.support.leases import CLIENT, OBJECT

pytestmark = pytest.mark.extended


def run(library, test):
    """Return the result of `test(owner, queue)` at the first host. The others only stay open."""

    async def main():
        async with library.open() as (owner, _, queue):
            return await test(owner, queue)

    async def stay():
        async with library.open():
            await asyncio.Event().wait()

    def on_hosts(world):
        for host in world.hosts[1:] if library is OBJECT else ():
            host.start(lambda: asyncio.run(stay()))
        return world.hosts[0].run(lambda: asyncio.run(main()))

    return library.new_world(seed=1, stalls=False, long_delays=False).run(on_hosts)


async def count_entries(owner, awaitable):
    async def read_index():
        if hasattr(owner, "node"):
            return owner.node.last_applied
        return (await owner._session.read("INFO", "replication"))["master_repl_offset"]

    first_index = await read_index()
    await awaitable
    return await read_index() - first_index


async def enter(context):
    async with context as value:
        return value


@pytest.mark.parametrize("library", [OBJECT, CLIENT], ids=["object", "client"])
def test_workers_with_a_backlog_share_log_entries(library):
    done = []

    async def test(owner, queue):
        async def work():
            for _ in range(3):
                done.append((await enter(queue.job())).number)  # noqa: PERF401

        await asyncio.gather(*(queue.put("mail") for _ in range(60)))
        return await count_entries(owner, asyncio.gather(*(work() for _ in range(20))))

    assert run(library, test) < 30  # workers that took turns would need one for each job
    assert list(range(1, 61)) == sorted(done)


@pytest.mark.parametrize("library", [OBJECT, CLIENT], ids=["object", "client"])
def test_idle_workers_write_nothing_and_all_get_a_job_from_a_burst(library):
    async def test(owner, queue):
        workers = asyncio.gather(*(enter(queue.job()) for _ in range(10)))
        await asyncio.sleep(3)
        entry_count = await count_entries(owner, asyncio.sleep(2))
        await asyncio.gather(*(queue.put("mail") for _ in range(10)))
        started_s = time.monotonic()
        return entry_count, len(await workers), time.monotonic() - started_s

    entry_count, job_count, virtual_s = run(library, test)

    assert (0, 10) == (entry_count, job_count)
    assert virtual_s < 0.9  # a poll's delay for each worker would add up to more


def test_an_idle_client_gets_the_job_of_a_dead_worker_although_nobody_writes():
    async def test(cluster, queue):
        await queue.put("mail")
        keys = "jobs", "jobs:until", "jobs:taken"
        await cluster._session.write("EVAL", scripts.TAKE_JOB, 3, *keys, "dead worker", 2_000)
        return (await enter(queue.job(timeout_s=4))).item

    assert "mail" == run(CLIENT, test)


def test_a_client_pauses_between_attempts_if_its_node_counts_a_job_that_is_gone():
    async def test(cluster, queue):
        async def read(*command):
            return 1 if command[0] == "EVAL_RO" else await Session.read(cluster._session, *command)

        async def wait_in_vain():
            with pytest.raises(LeaseUnavailable):
                await enter(queue.job(timeout_s=1))

        await cluster.counter("session").add()
        cluster._session.read = read
        return await count_entries(cluster, wait_in_vain())

    assert run(CLIENT, test) <= 12


def test_a_standby_writes_only_to_keep_its_place_and_gets_the_lock_in_its_turn():
    async def test(cluster, _queue):
        async with CLIENT.open() as (second, *_), CLIENT.open() as (third, *_):
            async with cluster.lock("stock", ttl_s=60):
                waiters = [asyncio.create_task(enter(second.lock("stock")))]
                await asyncio.sleep(2)
                entry_count = await count_entries(cluster, asyncio.sleep(3))
                waiters.append(asyncio.create_task(enter(third.lock("stock"))))
                await asyncio.sleep(0.5)
            return entry_count, await asyncio.gather(*waiters)

    entry_count, tokens = run(CLIENT, test)

    assert entry_count <= 6  # two a second, and a poll would write ten
    assert sorted(tokens) == tokens
