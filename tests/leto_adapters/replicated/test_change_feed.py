"""The change feed and log indexes of replicated objects, on real nodes."""

import asyncio
import json
import re
import sqlite3
from dataclasses import dataclass
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

from leto.raft import Config
from leto.server.program import change_log
from leto_adapters.replicated import (
    ChangesLost,
    Counter,
    Machine,
    NodeStopped,
    Refused,
    change_feed,
    command,
    replicate,
    replicate_blocking,
)
from leto_adapters.replicated.calls import log_time
from leto_adapters.replicated.sqlite import Sqlite
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.virtual_time

HOW_TO = Path(__file__).parents[3] / "docs" / "how-to" / "follow-changes.md"


class Shop(Machine):
    sold: int = 0
    visits: Counter

    @command
    def sell(self, count: int, *, note: bytes = b"") -> int:
        if count < 1:
            raise ValueError(count)
        self.sold += count
        return self.sold

    @command
    def who_leads(self) -> str | None:
        return self.leader()


@pytest.fixture
def options(tmp_path):
    """Return the arguments of `replicate` for two nodes, of which the second joins the first."""
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    return (
        {"name": "a", "directory": tmp_path / "a", "address": first},
        {"name": "b", "directory": tmp_path / "b", "address": second, "join": first},
    )


async def take(feed, count):
    return [await anext(feed) for _ in range(count)]


@pytest.mark.extended
@pytest.mark.parametrize("is_shared", [False, True])
async def test_all_nodes_have_the_same_changes_and_indexes(options, is_shared):
    async with (
        replicate(Shop(), **options[0]) as a,
        replicate(Shop(), **options[1], shared_by_workers=is_shared) as b,
    ):
        feed = b.changes()
        calls = await asyncio.gather(*(b.sell.with_index(1) for _ in range(250)))
        with pytest.raises(ValueError, match="0"):
            await a.sell(0)
        await a.sell.once("order", 2, note=b"x")
        await a.sell.once("order", 2, note=b"x")
        await a.visits.add()

        assert (252, 1) == await b.read(
            lambda shop: (shop.sold, shop.visits.value), at_least=a.log_index()
        )
        changes = await take(feed, 252)
        assert sorted(calls) == [(change.result, change.index) for change in changes[:250]]
        assert [("sell", {"count": 2, "note": b"x"}), ("visits.add", {})] == [
            (change.name, change.arguments) for change in changes[250:]
        ]
        assert changes == await take(a.changes(after=0), 252)
        with pytest.raises(ValueError, match=r"must be a Change\.position"):
            a.changes(after=changes[3].index)  # which the next change may share
        position = json.loads(json.dumps(changes[3].position))
        assert changes[4:] == await take(a.changes(after=position), 248)


@dataclass(frozen=True)
class Basket:
    items: list[str]


class Till(Machine):
    @command
    def scan(self, basket: Basket, prices: dict[str, list[int]]) -> list[str]:
        return [*basket.items, *prices]

    @command
    def open(self, name: str) -> None:
        pass


async def test_feeds_share_the_decoding_of_a_change_but_no_mutable_value(options, monkeypatch):
    decoded, decode = [], change_feed._decode
    monkeypatch.setattr(change_feed, "_decode", lambda *each: decoded.append(1) or decode(*each))
    async with replicate(Till(), **options[0]) as till:
        feeds = [till.changes() for _ in range(3)]
        await till.scan(Basket(["tea"]), {"jam": [2]})
        await till.open("a")

        for feed in feeds:
            scanned, opened = await take(feed, 2)
            assert {"basket": Basket(["tea"]), "prices": {"jam": [2]}} == scanned.arguments
            assert (["tea", "jam"], {"name": "a"}) == (scanned.result, opened.arguments)
            scanned.arguments["basket"].items.clear()
            scanned.arguments["prices"]["jam"].clear()
            scanned.result.clear()
            opened.arguments.clear()

    assert 2 == len(decoded)


def test_only_the_latest_changes_stay_decoded(monkeypatch):
    monkeypatch.setattr(change_feed, "_decode", lambda *_: ("sell", {}, None))
    decoded, kept = change_feed.DecodedCalls(), []

    for index, size_bytes in enumerate([1] * 1_500 + [2 << 20, 1, 1]):
        decoded.decode(None, change_log.CallRecord((index, 1), 0, bytes(size_bytes), b""))
        kept.append(len(decoded._calls))

    assert [1_000, 1, 1, 2] == kept[-4:]


async def test_a_slow_consumer_gets_an_error(options, monkeypatch):
    monkeypatch.setattr(change_log, "CHANGES_MAX", 3)
    monkeypatch.setattr(change_log, "CHANGES_BYTES_MAX", 1_000)
    async with replicate(Shop(), **options[0]) as shop:
        slow, fast = shop.changes(), shop.changes()
        for sold in range(1, 5):
            await shop.sell(1)
            assert sold == (await anext(fast)).result
        with pytest.raises(ChangesLost, match="start a new feed"):
            await anext(slow)
        await shop.sell(1, note=bytes(2_000))
        await shop.sell(1)
        with pytest.raises(ChangesLost):
            await anext(fast)
        with pytest.raises(ValueError, match="position"):
            shop.changes(after="7")
        waiting = asyncio.ensure_future(anext(shop.changes()))

    with pytest.raises(NodeStopped):
        await waiting


@pytest.mark.extended
async def test_the_changes_in_a_restored_snapshot_are_reported_as_lost(options):
    config = Config(snapshot_after_entries=2, trailing_entries=0)
    async with replicate(Shop(), **options[0], config=config) as a:
        while a.node.status.first_index < 6:
            sold, index = await a.sell.with_index(1)
        async with replicate(Shop(), **options[1], config=config) as b:
            feed = await b.read(lambda shop: shop.changes(), at_least=index)
            await a.sell(1)

            assert sold + 1 == (await anext(feed)).result
            with pytest.raises(ChangesLost):
                await anext(b.changes(after=0))


async def test_a_read_waits_for_its_index_until_the_timeout(options, monkeypatch):
    async with replicate(Shop(), **options[0]) as shop:
        _, index = await shop.sell.with_index(1)
        read = asyncio.ensure_future(shop.read(lambda shop: shop.sold, at_least=index + 2))
        while not read.done():
            await shop.sell(1)
        assert await read > 1

        monkeypatch.setattr(shop.node, "_timeout_s", 0.01)
        with pytest.raises(Refused, match="only up to index"):
            await shop.read(len, at_least=10**9)


async def test_sqlite_has_changes_and_indexes(options):
    insert = "insert into notes values (?) returning text"
    async with replicate(Sqlite(), **options[0]) as a:
        await a.execute("create table notes (text unique)")
        async with replicate(Sqlite(), **options[1]) as b:
            feed = await b.read(lambda db: db.changes())
            first = await a.execute(insert, ["tea"])
            with pytest.raises(sqlite3.IntegrityError):
                await a.execute(insert, ["tea"])
            [second] = await b.transaction([(insert, ["jam"])])

            assert [(2,)] == await a.query("select count(*) from notes", at_least=second.index)
            assert [
                (first.index, {"sql": insert, "parameters": ["tea"]}, first),
                (second.index, {"statements": [(insert, ["jam"])]}, [second]),
            ] == [(change.index, change.arguments, change.result) for change in await take(feed, 2)]


async def test_sqlite_reports_the_changes_before_a_restart_as_lost(options):
    async with replicate(Sqlite(), **options[0]) as db:
        await db.execute("create table notes (text)")
    async with replicate(Sqlite(), **options[0]) as db:
        with pytest.raises(ChangesLost):
            await anext(db.changes(after=0))


@pytest.mark.extended
def test_threads_iterate_over_changes_and_choose_a_priority(options):
    with replicate_blocking(Shop(), **options[0], priority=7, role="voter") as shop:
        feed = shop.changes()
        sold, index = shop.sell.with_index(2)

        change = next(iter(feed))

        assert (sold, index, change.position) == (change.result, change.index, feed.position)
        assert 2 == shop.read(lambda shop: shop.sold, at_least=index)
        shop.until(lambda shop: shop.node.status.configuration.members[0].priority == 7)


def test_fields_may_still_have_the_names_of_the_new_methods():
    class Older(Machine):
        changes: list[str]
        log_index: int

    assert ([], 0) == (Older().changes, Older().log_index)


async def test_a_leader_is_reported_only_until_its_lease_expires(options, monkeypatch):
    async with replicate(Shop(), **options[0]) as shop:
        await shop._take_lease("leader:", "holder", "dead", 3_600_000)
        assert "dead" == shop.leader() == await shop.who_leads()

        with monkeypatch.context() as patch:
            in_an_hour_us = log_time.monotonic_us() + 3_601_000_000
            patch.setattr(log_time, "monotonic_us", lambda: in_an_hour_us)
            assert shop.leader() is None

        await shop._take_lease("leader:", "holder", "dead", 0)
        assert await shop.who_leads() is None


@pytest.mark.extended
def test_the_service_of_the_manual_pushes_changes(options, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NODE", "a")
    monkeypatch.setenv("ADDRESS", options[0]["address"])
    monkeypatch.setenv("ALL", options[0]["address"])
    program = {}
    exec(re.search(r"```python\n(.*?)```", HOW_TO.read_text(), re.DOTALL)[1], program)

    with TestClient(program["app"]) as client:
        index = client.post("/sell/tea").json()["index"]
        assert {"tea": 1} == client.get(f"/sold?at_least={index}").json()
        with client.websocket_connect("/live") as websocket:
            assert {"tea": 1} == websocket.receive_json()
            client.post("/sell/jam")
            assert {"jam": 1} == websocket.receive_json()


@pytest.mark.extended
@pytest.mark.parametrize(
    "kind, write",
    [
        (Shop, lambda shop: shop.sell(1)),
        (Sqlite, lambda db: db.execute("create table if not exists t(x)")),
    ],
)
def test_a_position_identifies_its_cluster_also_after_a_restart(kind, write, tmp_path):
    def opened(directory):
        address = f"127.0.0.1:{free_ports(1)[0]}"
        return replicate_blocking(kind(), name="a", directory=tmp_path / directory, address=address)

    with opened("first") as machine:
        asyncio.run(machine.node.snapshot())
        feed = iter(machine.changes())
        write(machine)
        position = next(feed).position
    with opened("first") as machine:
        feed = iter(machine.changes())
        write(machine)
        assert position[1] == next(feed).position[1]  # the same tag
    with opened("second") as machine, pytest.raises(ChangesLost, match="another cluster"):
        next(iter(machine.changes(after=position)))
