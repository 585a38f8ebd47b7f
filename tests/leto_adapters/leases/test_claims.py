"""Turns of a lock and retries of a job, with both libraries, on simulated hosts."""

import asyncio
import socket
import time
from collections import Counter as Tally
from contextlib import suppress
from itertools import pairwise

import pytest

from leto_adapters.replicated import LeaseUnavailable
from tests.support.leases import CLIENT, OBJECT, wait_for

pytestmark = [
    pytest.mark.extended,
    pytest.mark.parametrize("library", [OBJECT, CLIENT], ids=["object", "client"]),
]


def run(library, test):
    return library.new_world(seed=1, stalls=False, long_delays=False).run(test)


def start_all(world, library, *programs):
    """Let the hosts call their programs with the library's objects, within 0.1 s of each other."""
    started = []

    async def main(program):
        async with library.open() as (app, counter, queue):
            await counter.add()
            while await counter.add(0) < 3:  # noqa: ASYNC110 - a client cannot wait for a change
                await asyncio.sleep(0.1)
            started.append(None)
            await program(app, counter, queue)
            await asyncio.Event().wait()

    for host, program in zip(world.hosts, programs, strict=True):
        host.start(main, program)
    wait_for(lambda: len(started) == 3, "a host does not start", interval_s=0.01)


async def idle(*_objects):
    pass


@pytest.mark.parametrize("count", [24, pytest.param(300, marks=pytest.mark.thorough)])
def test_hosts_that_contend_for_a_lock_take_turns(library, count):
    turns = []

    async def contend(app, _counter, _queue):
        while True:
            async with app.lock("stock"):
                turns.append(socket.gethostname())
                await asyncio.sleep(0.01)

    def test(w):
        start_all(w, library, contend, contend, contend)
        first = len(turns)
        wait_for(lambda: len(turns) >= first + count, "the lock is stuck", interval_s=0.01)
        return Tally(turns[first : first + count])

    shares = run(library, test)

    assert min(shares[host] for host in ("n1", "n2", "n3")) >= count / 5


def test_a_dead_waiter_delays_the_others_only_briefly(library):
    events = []

    async def hold(app, _counter, _queue):
        async with app.lock("stock", ttl_s=3_600):
            events.append("held")
            await asyncio.sleep(1.5)

    async def wait(app, _counter, _queue):
        await asyncio.sleep(0.5)
        async with app.lock("stock", ttl_s=3_600):
            events.append("the dead host holds it")

    async def try_and_wait(app, _counter, _queue):
        await asyncio.sleep(1)
        for timeout_s in (0, 10, 0):
            try:
                async with app.lock("stock", timeout_s=timeout_s):
                    events.append("acquired")
            except LeaseUnavailable:
                events.append("unavailable")

    def test(w):
        start_all(w, library, hold, wait, try_and_wait)
        wait_for(lambda: "unavailable" in events, "one try does not end")
        w.hosts[1].kill()
        wait_for(lambda: len(events) == 4, "a wait does not end")

    run(library, test)

    assert ["held", "unavailable", "acquired", "acquired"] == events


def test_a_waiter_that_dies_after_a_long_wait_delays_repeated_tries_once(library):
    events = []

    async def hold(app, _counter, _queue):
        async with app.lock("stock", ttl_s=3_600):
            await asyncio.sleep(2.5)
        events.append("released")

    async def wait(app, _counter, _queue):
        await asyncio.sleep(0.3)
        await app.lock("stock", ttl_s=3_600).__aenter__()

    async def keep_trying(app, _counter, _queue):
        await asyncio.sleep(0.6)
        while True:
            with suppress(LeaseUnavailable):
                async with app.lock("stock", timeout_s=0):
                    events.append("acquired")
            await asyncio.sleep(0.25)

    def test(w):
        start_all(w, library, hold, wait, keep_trying)
        time.sleep(2.2)
        w.hosts[1].kill()
        wait_for(lambda: events, "the lock is not released", interval_s=0.05)
        wait_for(lambda: len(events) >= 2, "the lock stays unused", within_s=3, interval_s=0.05)
        wait_for(lambda: len(events) >= 3, "it does so again", within_s=0.5, interval_s=0.05)

    run(library, test)

    assert ["released", "acquired", "acquired"] == events


def test_a_failing_job_lets_later_jobs_run_and_is_retried_less_and_less(library):
    attempts = []

    async def work(_app, _counter, queue):
        for item in ("1", "two", "3", "4"):
            await queue.put(item)
        while True:
            with suppress(ValueError):
                async with queue.job() as job:
                    attempts.append((job.item, time.monotonic()))
                    int(job.item)

    def test(w):
        start_all(w, library, work, idle, idle)
        wait_for(lambda: len(attempts) >= 8, "the job is not retried")

    run(library, test)

    assert ["1", "two", "two", "3", "4", "two", "two", "two"] == [item for item, _ in attempts]
    times_s = [time_s for item, time_s in attempts if item == "two"]
    assert pytest.approx([0, 0.5, 1, 2], abs=0.2) == [b - a for a, b in pairwise(times_s)]


async def length_of(queue):
    return await queue.length() if hasattr(queue, "length") else len(queue)


def test_a_worker_that_drains_the_queue_waits_for_its_delayed_job(library):
    attempts, ended = [], []

    async def drain(_app, _counter, queue):
        await queue.put("mail")
        while await length_of(queue):
            with suppress(OSError):
                async with queue.job() as job:
                    attempts.append(job.item)
                    assert 0 == await length_of(queue)
                    if len(attempts) < 4:
                        raise OSError
        ended.append(True)

    def test(w):
        start_all(w, library, drain, idle, idle)
        wait_for(lambda: ended, "the queue never becomes empty")

    run(library, test)

    assert 4 * ["mail"] == attempts


def test_the_length_includes_the_job_of_a_dead_worker(library):
    workers, lengths = [], [None]

    async def work(_app, _counter, queue):
        await queue.put("mail")
        async with queue.job(ttl_s=1):
            workers.append(socket.gethostname())
            await asyncio.Event().wait()

    async def poll(_app, _counter, queue):
        while True:
            lengths.append(await length_of(queue))
            await asyncio.sleep(0.25)

    def test(w):
        start_all(w, library, work, poll, idle)
        wait_for(lambda: workers and lengths[-1] == 0, "no worker gets the job")
        w.host(workers[0]).kill()
        wait_for(lambda: lengths[-1] == 1, "a worker that polls never sees the job", within_s=10)

    run(library, test)


def test_an_idle_worker_gets_the_job_of_a_dead_one_that_it_never_saw_waiting(library):
    workers = []

    async def work(_app, _counter, queue):
        async with queue.job(ttl_s=1):
            workers.append(socket.gethostname())
            await asyncio.Event().wait()

    async def put_and_work(app, counter, queue):
        await asyncio.sleep(0.5)
        await asyncio.gather(queue.put("mail"), work(app, counter, queue))

    def test(w):
        start_all(w, library, put_and_work, work, idle)
        wait_for(lambda: workers, "no worker gets the job")
        w.host(workers[0]).kill()
        wait_for(lambda: len(workers) == 2, "the job is stranded", within_s=10)

    run(library, test)

    assert ["n1", "n2"] == workers


def test_a_job_that_takes_longer_than_its_ttl_is_done_once(library):
    events = []

    async def work(_app, _counter, queue):
        async with queue.job(ttl_s=1):
            events.append("started")
            await asyncio.sleep(2.5)
        events.append("done")

    async def put_and_work(app, counter, queue):
        await queue.put("mail")
        await work(app, counter, queue)

    def test(w):
        start_all(w, library, put_and_work, work, idle)
        wait_for(lambda: len(events) >= 2, "the job does not end", within_s=10)

    run(library, test)

    assert ["started", "done"] == events


def test_a_task_that_is_cancelled_as_its_block_ends_still_releases_its_lease(library):
    results = []

    async def cancel_at_the_end(context):
        async with context:
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)

    async def program(app, _counter, queue):
        await queue.put("mail")
        for context in app.lock("stock", ttl_s=30), queue.job(ttl_s=2):
            await asyncio.wait([asyncio.create_task(cancel_at_the_end(context))])
        await asyncio.sleep(4)
        for context in app.lock("stock", timeout_s=1), queue.job(timeout_s=1):
            try:
                async with context:
                    results.append("acquired")
            except LeaseUnavailable:
                results.append("unavailable")

    def test(world):
        start_all(world, library, program, idle, idle)
        wait_for(lambda: len(results) == 2, "the program has not ended")

    run(library, test)

    assert ["acquired", "unavailable"] == results  # the lock is free, and the job is done
