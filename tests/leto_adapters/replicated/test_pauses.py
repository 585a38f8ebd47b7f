"""The event loop of a real node goes on while Leto or another thread has much work."""

import asyncio
import itertools
import threading
import time
from dataclasses import dataclass

import pytest
from sortedcontainers import SortedDict

from leto.steps import ELEMENTS_AT_ONCE
from leto_adapters.replicated import Machine, command, connect, replicate, replicate_blocking
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended

SIZE = ELEMENTS_AT_ONCE + 1
on_hash = {}  # a function for each thread


@dataclass(frozen=True, order=True)
class Key:
    number: int

    def __hash__(self):
        on_hash.pop(threading.get_ident(), int)()
        return self.number


def note(event):
    """Do nothing, until a test replaces this. A command must not change a global list."""


class Shop(Machine):
    flat: dict[Key, int]
    ordered: SortedDict[Key, int]
    inner: dict[int, dict[Key, int]]
    sets: list[set[Key]]
    notes: list[str]

    @command
    def sell_slowly(self) -> None:
        time.sleep(0.015)
        note("call")

    @command
    def fill(self, value: int) -> None:
        for content in self.flat, self.ordered, self.inner.setdefault(0, {}):
            content.update(dict.fromkeys(map(Key, range(SIZE)), value))
        self.inner[1], self.sets = {Key(0): value}, [set(self.flat), {Key(value)}]

    @command
    def write(self, text: str) -> None:
        self.notes.append(text * 40_000)


@pytest.fixture
def options(tmp_path):
    return {"name": "a", "directory": tmp_path, "address": f"127.0.0.1:{free_ports(1)[0]}"}


async def test_the_loop_runs_between_the_calls_of_a_burst(options, monkeypatch):
    log = []
    monkeypatch.setitem(globals(), "note", log.append)

    async def tick():
        while True:
            log.append("tick")
            await asyncio.sleep(0)

    async with replicate(Shop(), **options) as shop:
        ticking = asyncio.create_task(tick())
        await asyncio.gather(*(shop.sell_slowly() for _ in range(20)))
        ticking.cancel()

    assert [1] * 20 == [len([*run]) for event, run in itertools.groupby(log) if event == "call"]


@pytest.mark.parametrize(
    "read, expected",
    [
        (lambda shop: sum(shop.flat.values()), SIZE),
        (lambda shop: sum(shop.ordered.values()), SIZE),
        (lambda shop: [sum(each.values()) for each in shop.inner.values()], [SIZE, 1]),
        (lambda shop: [max(each).number for each in shop.sets], [SIZE - 1, 1]),
    ],
    ids=["dict", "sorted", "inner", "sets"],
)
def test_a_call_goes_on_while_another_thread_hashes_the_keys_of_its_copy(options, read, expected):
    machine = Shop()
    with replicate_blocking(machine, timeout_s=30, **options) as shop:
        shop.fill(1)
        on_hash[threading.get_ident()] = lambda: shop.fill(2)

        assert expected == read(machine)

        assert 2 == machine.flat[Key(0)]


@pytest.mark.virtual_time
async def test_a_client_that_copies_during_a_large_group_gets_each_call_once(options):
    async with replicate(Shop(), **options) as shop, connect(Shop, options["address"]) as client:
        calls = asyncio.gather(*(shop.write(chr(65 + number)) for number in range(50)))
        while not shop.notes:  # noqa: ASYNC110 - `until` would wait for the whole entry
            await asyncio.sleep(0)
        assert len(shop.notes) < 50

        await client.until(lambda shop: len(shop.notes) >= 50)

        await calls
        await shop.write("!")
        assert shop.notes == await client.read(lambda shop: list(shop.notes))
