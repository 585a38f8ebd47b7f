"""Callers with one mistake each. A function of `CALLERS` returns the test of one, or of its repair.

A mistake must fail an `assert` of this file.
"""

import time
from asyncio import create_task, gather, sleep, wait
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from leto_adapters.replicated import (
    ChangesLost,
    GivenUp,
    LeaseLost,
    LeaseUnavailable,
    Machine,
    NotDone,
    Queue,
    command,
)
from leto_sim.programs import world

CALLERS = {}
_PATIENCE_S = 200  # longer than all faults of a run together


def caller(create_test):
    CALLERS[create_test.__name__] = create_test
    return create_test


class Store(Machine):
    total: int = 0
    unsent: set[int]
    token: int = 0
    until_ms: int = 0
    jobs: Queue[str]

    @command
    def put(self, total: int) -> None:
        self.total = total

    @command
    def add(self) -> int:
        self.total += 1
        self.unsent.add(self.total)
        return self.total

    @command
    def append(self, number: int) -> None:
        self.unsent.add(number)

    @command
    def mark_sent(self, number: int) -> None:
        self.unsent.discard(number)

    @command
    def take(self, ttl_ms: int) -> int | None:
        if self.now_ms < self.until_ms:
            return None
        self.token, self.until_ms = self.token + 1, self.now_ms + ttl_ms
        return self.token


async def retry(call, *arguments):
    while True:
        with suppress(NotDone):
            return await call(*arguments)


@caller
def blocking_retry(is_repaired):
    @world.replicas(Store)
    def test(a):
        while True:
            with suppress(NotDone):
                assert 1 == (a.add.once("key") if is_repaired else a.add())
                break

    return test


@caller
def cleanup_after_a_first_call(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        files = {7}
        try:
            await a.put(7)
        except NotDone:
            if not is_repaired:
                files.clear()
        assert await retry(b.read, lambda store: store.total) in {0, *files}

    return test


@caller
def stale_field(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        await retry(a.add.once, "key")
        await sleep(1)
        assert 1 == (await retry(b.read, lambda store: store.total) if is_repaired else b.total)

    return test


@caller
def overtaken_call(is_repaired):
    @world.replicas(Store)
    async def test(a):
        with suppress(NotDone):
            await (a.put.once("one", 1) if is_repaired else a.put(1))
        while is_repaired:
            with suppress(NotDone):
                with suppress(GivenUp):
                    await a.put.outcome("one")
                break
        await retry(a.put.once, "two", 2)
        await sleep(5)
        assert 2 == await retry(a.read, lambda store: store.total)

    return test


@caller
def skipped_state(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        awaited = {1, 2} if is_repaired else {1}
        waiter = create_task(b.until(lambda store: store.total in awaited))
        await retry(a.put.once, "one", 1)
        await sleep(0.5)
        await retry(a.put.once, "two", 2)
        await wait([waiter], timeout=_PATIENCE_S)
        assert waiter.done()

    return test


@caller
def outbox(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        received = []

        async def relay(box):
            for number in await retry(box.read, lambda store: sorted(store.unsent)):
                if not is_repaired or number not in received:
                    received.append(number)
                await retry(box.mark_sent, number)

        await retry(a.add.once, "order")
        await world.supervise(relay, b)
        assert [1] == received

    return test


@caller
def feed_resumes_from_now(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        seen, saved = set(), {"position": 0}

        async def follow(store):
            while len(seen) < 3:
                try:
                    async for change in store.changes(
                        after=saved["position"] if is_repaired else None
                    ):
                        if change.name == "add":
                            seen.add(change.result)
                            await retry(store.mark_sent, change.result)
                        saved["position"] = change.position
                        if len(seen) == 3:
                            return
                except ChangesLost:
                    total, saved["position"] = await retry(
                        store.read, lambda store: (store.total, store.changes().position)
                    )
                    seen.update(range(1, total + 1))

        follower = create_task(world.supervise(follow, b))
        for key in "xyz":
            await sleep(1)
            await retry(a.add.once, key)
        await wait([follower], timeout=_PATIENCE_S)
        assert {1, 2, 3} == seen

    return test


@caller
def own_lease_without_fence(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        tokens = []

        async def work(store):
            while not (token := await retry(store.take, 2_000)):  # noqa: ASYNC110 - it polls
                await sleep(1)
            if not is_repaired or token > max(tokens, default=0):
                tokens.append(token)

        await gather(work(a), work(b))
        assert sorted(tokens) == tokens

    return test


@caller
def lease_ends_in_a_second_wait(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        storage = {"value": 0, "token": 0}

        async def increment(store):
            while not (token := await retry(store.take, 10_000)):  # noqa: ASYNC110 - it polls
                await sleep(5)
            await sleep(0.1)
            value, storage["token"] = storage["value"], max(storage["token"], token)
            await sleep(0.1)
            if is_repaired and token < storage["token"]:
                await increment(store)
            else:
                storage["value"] = value + 1

        await gather(increment(a), increment(b))
        assert 2 == storage["value"]

    return test


@caller
def lock_without_fence(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        tokens = []

        async def work(store):
            for _ in range(2):
                with suppress(NotDone, LeaseLost):
                    async with store.lock("report", ttl_s=2) as token:
                        await store.read(lambda store: store.total)
                        if not is_repaired or token >= max(tokens, default=0):
                            tokens.append(token)

        await gather(work(a), work(b))
        assert sorted(tokens) == tokens

    return test


@caller
def work_in_a_block_without_calls(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        tokens = []

        async def work(store):
            with suppress(NotDone, LeaseLost):
                async with store.lead(ttl_s=30) as token:
                    await sleep(0.1)
                    if not is_repaired or token >= max(tokens, default=0):
                        tokens.append(token)

        await gather(work(a), work(b))
        assert sorted(tokens) == tokens

    return test


@caller
def thread_outlives_its_lock(is_repaired):
    @world.replicas(Store)
    def test(a, b):
        tokens = []

        def work(store, for_s):
            with suppress(NotDone, LeaseLost), store.lock("report", ttl_s=2) as token:
                time.sleep(for_s)
                if not is_repaired or token >= max(tokens, default=0):
                    tokens.append(token)

        with ThreadPoolExecutor() as pool:
            slow = pool.submit(work, a, 5)
            time.sleep(1)
            work(b, 0)
            slow.result()
        assert sorted(tokens) == tokens

    return test


@caller
def holder_dies_between_two_writes(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        files = {"data": 0, "index": 0}

        async def work(store):
            while True:
                with suppress(NotDone, LeaseLost):
                    async with store.lock("files", ttl_s=60):
                        if is_repaired:
                            files["index"] = files["data"]
                        assert files["index"] == files["data"]
                        files["data"] += 1
                        await retry(store.add)
                        files["index"] = files["data"]
                        return

        await gather(world.supervise(work, a), world.supervise(work, b))

    return test


@caller
def job_runs_twice(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        done = []

        async def consume(store):
            with suppress(NotDone, LeaseLost, LeaseUnavailable):
                async with store.jobs.job(ttl_s=2, timeout_s=8) as job:
                    if not is_repaired or job.number not in done:
                        done.append(job.number)

        await retry(a.jobs.put.once, "key", "job")
        await gather(consume(a), consume(b))
        assert len(done) <= 1

    return test


@caller
def failed_call_goes_to_the_end(is_repaired):
    @world.replicas(Store)
    async def test(a):
        waiting = [1, 2]
        while waiting:
            number = waiting.pop(0)
            try:
                await a.append(number)
            except NotDone:
                waiting.insert(0 if is_repaired else len(waiting), number)
        assert [1, 2] == await retry(a.read, lambda store: list(store.unsent))

    return test


@caller
def quick_job_and_a_late_host(is_repaired):
    @world.replicas(Store)
    async def test(a, b):
        reports = []

        async def at_noon(store):
            with suppress(LeaseUnavailable, LeaseLost, NotDone):
                async with store.lock("report", timeout_s=0):
                    if not is_repaired or 1 == await store.add():
                        await sleep(1)
                        reports.append(store.node.name)

        await gather(at_noon(a), at_noon(b))
        assert len(reports) <= 1

    return test
