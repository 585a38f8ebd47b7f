"""Locks, elections and jobs on simulated hosts, in storms, from threads and from tasks.

Even seeds use a replicated object, and odd seeds use Leto's client and three servers.
"""

import asyncio
import random
import signal
import socket
import threading
import time
from collections import Counter as Tally
from contextlib import contextmanager, suppress
from unittest.mock import patch

import attrs
import pytest

from leto_adapters.client import locks, primitives
from leto_adapters.replicated import LeaseLost
from leto_sim.hosts import Host
from tests.support.leases import CLIENT, OBJECT, wait_for

pytestmark = pytest.mark.extended

TTL_S = 2
STORM_S = 6
FAULTS = ("pause", "partition", "kill", "power", "packet_loss", "stall_disk", "slow_links")
FLAKY_FAILURES = 2  # a flaky job succeeds after that many attempts, and a bad job never does
JOBS = ("bad", "flaky", "good")  # each start of a program puts these


@attrs.define
class History:
    """The record of the programs' steps, and the checks of each step.

    A thread can stall between Leto's last look at the clock and the first line of its block. No
    library can prevent that, so the checks of a block's first line need a run without stalls.
    """

    has_stalls: bool
    tokens: dict = attrs.Factory(lambda: {"lock": 0, "lead": 0})  # the highest that a block has had
    steps: Tally = attrs.Factory(Tally)  # by the kind of block and the host
    put: set = attrs.Factory(set)
    attempts: Tally = attrs.Factory(Tally)
    done: set = attrs.Factory(set)
    exited: set = attrs.Factory(set)
    violations: set = attrs.Factory(set)

    def __reduce__(self):
        raise TypeError("the programs share it, instead of getting copies")

    def require(self, condition, violation):
        """Record a violation. `LeaseLost` would replace an `AssertionError` in a lost block."""
        if not condition:
            self.violations.add(violation)

    def begin(self, kind, context, token):
        if not self.has_stalls:
            self.require(token > self.tokens[kind], "a block begins after its successor")
            self.require(context.is_held, "a block begins with an expired lease")
        self.tokens[kind] = max(self.tokens[kind], token)

    @contextmanager
    def alone_in(self, blocks):
        self.require(not blocks, "two blocks of one lock overlap in one process")
        blocks.append(None)
        try:
            yield
        finally:
            blocks.pop()

    @contextmanager
    def step(self, kind, context, token):
        """Surround a call that a block makes."""
        has_successor = self.tokens[kind] > token
        self.require(not (has_successor and context.is_held), "two blocks hold one lease")
        yield
        self.require(not has_successor, "a former holder goes on working")
        self.steps[kind, socket.gethostname()] += 1

    def work_on(self, context, item):
        self.require(self.has_stalls or context.is_held, "a job begins with an expired lease")
        self.attempts[item] += 1
        if "bad" in item or ("flaky" in item and self.attempts[item] <= FLAKY_FAILURES):
            raise ZeroDivisionError

    @property
    def may_lead(self):
        """False on all hosts but the first, until that has led."""
        return self.tokens["lead"] or socket.gethostname() == "n1"

    def hosts_in(self, kind):
        return {host for step_kind, host in self.steps if step_kind == kind}

    @property
    def missing_jobs(self):
        return {item for item in self.put - self.done if "bad" not in item}


def new_items():
    return [f"{kind} {random.randbytes(4).hex()}" for kind in JOBS]


def work_s():
    """Return the duration of some work, which may need a renewal."""
    return random.choice([0.3, 0.5, TTL_S * 0.6])


def run_threads(library, history):
    survivable = (LeaseLost, ZeroDivisionError, *library.errors)
    inside, is_closing = [], threading.Event()

    def lead():
        with (context := app.lead("scheduler", ttl_s=TTL_S)) as token:
            history.begin("lead", context, token)
            while True:
                with history.step("lead", context, token):
                    counter.add()
                time.sleep(1)

    def lock():
        with kept_lock as token, history.alone_in(inside):
            history.begin("lock", kept_lock, token)
            time.sleep(work_s())
            with history.step("lock", kept_lock, token):
                counter.add()

    def work():
        with kept_job as job:
            history.work_on(kept_job, job.item)
            time.sleep(work_s())
            history.done.add(job.item)

    def put():
        for item in new_items():
            with suppress(*survivable):
                queue.put(item)
                history.put.add(item)
            time.sleep(random.random() * STORM_S / 2)

    def repeat(action):
        while not is_closing.is_set():
            with suppress(*survivable):
                action()

    with library.open_blocking() as (app, counter, queue):
        kept_lock, kept_job = app.lock("stock", ttl_s=TTL_S), queue.job(ttl_s=TTL_S)
        threading.Thread(target=put, daemon=True).start()
        for action in (lock, lock, work, work):  # the program cannot exit while one of them hangs
            threading.Thread(target=repeat, args=[action]).start()
        try:
            wait_for(lambda: history.may_lead, "the first host does not lead")
            repeat(lead)
        finally:
            is_closing.set()


async def run_tasks(library, history):
    survivable = (LeaseLost, ZeroDivisionError, *library.errors)
    inside = []

    async def lead():
        while not history.may_lead:  # noqa: ASYNC110 - another host changes it
            await asyncio.sleep(0.25)
        async with (context := app.lead("scheduler", ttl_s=TTL_S)) as token:
            history.begin("lead", context, token)
            while True:
                with history.step("lead", context, token):
                    await counter.add()
                await asyncio.sleep(1)

    async def lock():
        async with kept_lock as token:
            with history.alone_in(inside):
                history.begin("lock", kept_lock, token)
                await asyncio.sleep(work_s())
                with history.step("lock", kept_lock, token):
                    await counter.add()

    async def work():
        async with kept_job as job:
            history.work_on(kept_job, job.item)
            await asyncio.sleep(work_s())
            history.done.add(job.item)

    async def put():
        for item in new_items():
            with suppress(*survivable):
                await queue.put(item)
                history.put.add(item)
            await asyncio.sleep(random.random() * STORM_S / 2)

    async def repeat(action):
        while True:
            with suppress(*survivable):
                await action()

    async with library.open() as (app, counter, queue):
        kept_lock, kept_job = app.lock("stock", ttl_s=TTL_S), queue.job(ttl_s=TTL_S)
        await asyncio.gather(put(), *map(repeat, (lead, lock, lock, work, work)))


# Most of a run's time would go into the client's polls.
@patch.object(primitives, "POLL_INTERVAL_S", 1)
@patch.multiple(locks, POLL_INTERVAL_S=0.6, _POLL_INTERVAL_MIN_S=0.3)
def run_in_a_storm(seed):
    library, history = (OBJECT, CLIENT)[seed % 2], History(has_stalls=seed % 8 >= 6)

    def program(uses_threads):
        with suppress(KeyboardInterrupt):
            if uses_threads:
                run_threads(library, history)
            else:
                asyncio.run(run_tasks(library, history))
        history.exited.add(socket.gethostname())

    def test(w):
        w.heal()
        for host, uses_threads in zip(w.hosts, (seed % 6 < 4, True, False), strict=True):
            host.start(program, uses_threads)
        wait_for(lambda: history.hosts_in("lead"), "no host has begun to lead")

        w.storm(STORM_S, faults=FAULTS, every_s=1)
        # A storm seldom outlasts the one lease of the leader, so that gets a fault of its own.
        time.sleep(random.random())
        random.choice([w.isolate, Host.pause])(w.hosts[0])
        time.sleep(random.uniform(TTL_S, 2 * TTL_S))
        if library is CLIENT:  # storms hit only hosts
            w.servers.kill(w.servers.leader.name)
        wait_for(lambda: not w.is_stormy, "the storm goes on")

        history.steps.clear()
        wait_for(lambda: len(history.hosts_in("lock")) == 3, "a host does not get the lock")
        wait_for(lambda: history.done and not history.missing_jobs, "a good job is not done")
        wait_for(lambda: history.hosts_in("lead"), "no host leads")
        history.steps.clear()
        time.sleep(1.5)  # a leader makes a call each second
        assert set() == history.violations
        assert 1 == len(history.hosts_in("lead"))

        for host in w.hosts:
            host.processes[0].send_signal(signal.SIGINT)
        wait_for(lambda: not any(host.process for host in w.hosts), "Ctrl-C hangs", within_s=15)
        assert {host.name for host in w.hosts} == history.exited
        assert set() == history.violations

    stalls = None if history.has_stalls else False
    library.new_world(seed=seed, stalls=stalls, long_delays=True).run(test)


@pytest.mark.parametrize("seed", [0, 1])
def test_blocks_and_their_leases_end_together_in_a_storm(seed):
    run_in_a_storm(seed)


@pytest.mark.thorough
@pytest.mark.parametrize("offset", range(40))
def test_blocks_and_their_leases_end_together_with_fresh_seeds(offset):
    seed = random.randrange(10**6) * 40 + offset
    print("seed", seed)  # noqa: T201 - pytest shows it after a failure

    run_in_a_storm(seed)
