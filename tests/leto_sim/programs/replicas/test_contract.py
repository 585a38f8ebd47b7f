"""Some run of `@world.replicas` produces each exception and each "may" of the reference.

Each scenario notes the events that it sees, in all its runs. It has no assertion of its own.
"""

import re
import sys
from asyncio import gather, sleep
from contextlib import contextmanager, redirect_stdout, suppress
from io import StringIO

import pytest

from leto_adapters.replicated import (
    ChangesLost,
    LeaseLost,
    LeaseUnavailable,
    Machine,
    NotCopied,
    NotDone,
    Queue,
    Unknown,
    command,
)
from leto_sim.programs import world
from tests.leto_sim.programs.replicas.callers import retry
from tests.support.pages import DOCS

EVENTS = {}  # for each scenario, those that it must see
NOT_PRODUCED = {
    "CommandFailed": "only a machine of bytes raises it",
    "NodeStopped": "it ends the program, as the kill under `supervise` does",
    "KeyReused": "the caller's arguments cause it, and no fault",
    "ResultEvicted": "it needs 100,000 further keys",
}


class Log(Machine):
    lines: list[str]
    jobs: Queue[str]

    @command
    def add(self, line: str) -> None:
        sys.stdout.write("a body runs\n")  # a command may change no variable outside of its object
        self.lines.append(line)


def produces(*events):
    def register(scenario):
        EVENTS[scenario] = set(events)
        return scenario

    return register


@contextmanager
def noting(see, what, *errors):
    try:
        yield
    except errors as error:
        see(f"{what} raises {type(error).__name__}")


async def lines_at(log):
    return await retry(log.read, lambda log: list(log.lines))


@produces(
    "a command raises Refused",
    "a command raises NotLeader",
    "a command raises Unknown",
    "Unknown has taken effect",
    "Unknown takes effect later, and is overtaken",
    "Unknown never takes effect",
)
async def commands(see, a, b):
    try:
        await a.add("first")
    except NotDone as error:
        see(f"a command raises {type(error).__name__}")
        if isinstance(error, Unknown):
            await retry(b.add.once, "key", "second")
            await sleep(70)
            events = {
                ("first", "second"): "Unknown has taken effect",
                ("second", "first"): "Unknown takes effect later, and is overtaken",
                ("second",): "Unknown never takes effect",
            }
            see(events[tuple(await lines_at(b))])


@produces("outcome raises GivenUp", "a body runs again, or without taking effect")
async def keys(see, a, b):
    with redirect_stdout(StringIO()) as printed:
        try:
            await a.add.once("key", "line")
        except NotDone:
            with noting(see, "outcome", NotDone):
                await b.add.outcome("key")
        lines = await lines_at(b)
    if len(lines) < printed.getvalue().count("a body runs"):
        see("a body runs again, or without taking effect")


@produces("a read raises NotDone", "a field is stale", "now_ms differs between hosts")
async def reads(see, a, b):
    await retry(a.add.once, "key", "line")
    with suppress(NotCopied):  # the test's clients copy no field
        if not b.lines:
            see("a field is stale")
    try:
        await b.read(lambda log: log.now_ms)
    except NotDone:
        see("a read raises NotDone")
    if a.now_ms != b.now_ms:
        see("now_ms differs between hosts")


@produces("a feed raises ChangesLost", "until skips a state")
async def feeds(see, a, b):
    async def follow():
        with noting(see, "a feed", ChangesLost):
            async for change in feed:
                if change.arguments["line"] == "3":
                    return

    async def wait():
        lengths = set()
        await b.until(lambda log: lengths.add(len(log.lines)) or len(log.lines) == 3)
        if not {1, 2} <= lengths:
            see("until skips a state")

    feed = b.changes()
    watchers = gather(follow(), wait())
    for line in "123":
        await sleep(0.5)
        await retry(a.add.once, line, line)
    await watchers


@produces(
    "a block raises LeaseUnavailable",
    "a block raises LeaseLost",
    "two hosts are in the block",
)
async def locks(see, a, b):
    inside = set()

    async def work(name, log):
        for _attempt in range(3):
            with noting(see, "a block", LeaseUnavailable, LeaseLost, NotDone):
                async with log.lead(timeout_s=5):
                    inside.add(name)
                    if len(inside) == 2:
                        see("two hosts are in the block")
                    try:
                        return await sleep(1)
                    finally:
                        inside.remove(name)
        return None

    await gather(work("a", a), work("b", b))


@produces("a job runs twice")
async def jobs(see, a, b):
    started, ended = [], []

    async def work(log):
        while not ended:
            with suppress(NotDone, LeaseLost, LeaseUnavailable):
                async with log.jobs.job(ttl_s=5, timeout_s=10) as job:
                    started.append(job.number)
                    await sleep(1)
                    ended.append(job.number)

    await retry(b.jobs.put.once, "key", "mail")
    await world.supervise(work, a)
    if len(started) > 1:
        see("a job runs twice")


@pytest.mark.extended
@pytest.mark.parametrize(
    "clients", [False, pytest.param(True, marks=pytest.mark.thorough)], ids=["replicate", "connect"]
)
@pytest.mark.parametrize("scenario", EVENTS, ids=lambda scenario: scenario.__name__)
def test_some_run_produces_each_event(scenario, clients):
    seen = {"a field is stale"} if clients else set()  # they have no such field

    @world.replicas(Log, clients=clients)
    async def test(a, b):
        if EVENTS[scenario] <= seen:  # the remaining runs need not take long
            await retry(a.read, lambda _: None)
        else:
            await scenario(seen.add, a, b)

    test()

    assert set() == EVENTS[scenario] - seen


def test_the_list_has_each_exception_of_the_reference():
    section = (DOCS / "reference/replicated.md").read_text().split("## Exceptions")[1]
    documented = set(re.findall(r"(?m)^\| `(\w+)` \|", section.split("\n## ")[0]))
    listed = {event.split()[-1] for events in EVENTS.values() for event in events}

    assert documented - listed == NOT_PRODUCED.keys()
