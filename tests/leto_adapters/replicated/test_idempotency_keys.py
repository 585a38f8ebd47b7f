"""Idempotency keys as a program sees them, with a `Machine` and with `Sqlite`."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import cached_property
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from leto.server.settings import InvalidSettings
from leto.sessions import idempotency_keys
from leto_adapters.replicated import (
    GivenUp,
    KeyReused,
    Machine,
    NotDone,
    ResultEvicted,
    command,
    replicate,
)
from leto_adapters.replicated.sqlite import Sqlite
from tests.support.programs import load
from tests.support.real_nodes import free_ports

pytestmark = [pytest.mark.virtual_time, pytest.mark.plain]

UNSET = sentinel("UNSET")
type Tags = set[int]
NOON = datetime(2027, 1, 9, 12, tzinfo=UTC)
NAMED_NOON, LONDON_NOON = (NOON.astimezone(ZoneInfo(key)) for key in ("UTC", "Europe/London"))


class Coin(Enum):
    CENT = 1
    EURO = 100


COINS = frozendict({Coin.CENT: 1, Coin.EURO: 2})


class Visit(BaseModel, frozen=True):
    at: datetime

    @cached_property
    def local(self):
        return self.at.astimezone(ZoneInfo("Europe/Berlin"))


USED_VISIT = Visit(at=NOON)
assert USED_VISIT.local


@dataclass(frozen=True)
class Parcel:
    weights: dict[str, int] = field(default_factory=dict)


class Note(BaseModel, frozen=True):
    text: str = ""
    extra: dict[str, Any] = {}
    tags: Tags = set()


class Bank(Machine):
    paid: int

    @command
    def pay(
        self,
        cents: int,
        rate: float = 1.0,
        *,
        route: tuple[tuple[str, int], ...] = (),
        parcel: Parcel | None = None,
        note: Note | None = None,
        tags: Tags | None = None,
        anything: Any = None,
        fees: tuple[float, Decimal] = (1.0, Decimal(10)),
        limit: int | UNSET = UNSET,
        coins: frozendict[Coin, int] = COINS,
        at: datetime | None = None,
        visits: tuple[Visit, ...] = (),
    ) -> int:
        self.paid += cents
        return self.paid


@pytest.fixture
def start(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    return lambda machine, **options: replicate(
        machine, name="a", directory=tmp_path, address=address, **options
    )


@pytest.fixture
def small_table(monkeypatch):
    monkeypatch.setattr(idempotency_keys, "NAMES_MAX", 2)


AB, BA = {"a": 1, "b": 2}, {"b": 2, "a": 1}
SAME_CALLS = [
    ({}, {"rate": 1.0}),
    ({}, {"limit": UNSET}),
    ({}, {"coins": COINS}),
    ({"at": NOON}, {"at": NAMED_NOON}),
    ({"anything": NOON}, {"anything": NAMED_NOON}),
    ({"visits": (Visit(at=NOON),)}, {"visits": (Visit(at=NAMED_NOON),)}),
    ({"visits": (Visit(at=NOON),)}, {"visits": (USED_VISIT,)}),
    ({}, {"fees": (1, Decimal("10.00"))}),
    ({"rate": 2}, {"rate": 2.0}),
    ({"rate": 2.0, "route": ()}, {"route": (), "rate": 2.0}),
    ({"parcel": Parcel(AB)}, {"parcel": Parcel(BA)}),
    ({"note": Note()}, {"note": Note(text="")}),
    ({"note": Note(extra={"x": AB})}, {"note": Note(extra={"x": BA})}),
    ({"anything": [AB]}, {"anything": [BA]}),
    ({"tags": {0, 8}}, {"tags": {8, 0}}),  # they collide, so their order is that of insertion
    ({"note": Note(tags={0, 8})}, {"note": Note(tags={8, 0})}),
]
OTHER_CALLS = [
    ({}, {"rate": 2.0}),
    ({}, {"coins": frozendict({Coin.CENT: 2, Coin.EURO: 1})}),
    ({"at": NOON}, {"at": LONDON_NOON}),  # they differ once the command adds half a year
    ({"visits": (Visit(at=NOON),)}, {"visits": (Visit(at=LONDON_NOON),)}),
    ({}, {"fees": (1.0, Decimal("10.01"))}),
    ({"route": (("a", 1), ("b", 2))}, {"route": (("b", 2), ("a", 1))}),
    ({"parcel": Parcel(AB)}, {"parcel": Parcel({"a": 2, "b": 1})}),
    ({"parcel": Parcel()}, {}),
    ({"note": Note()}, {"note": Note(text="x")}),
    ({"anything": [1, 2]}, {"anything": (1, 2)}),
    ({"anything": 1}, {"anything": True}),
]


async def test_a_repetition_may_spell_its_arguments_differently(start):
    async with start(Bank()) as bank:
        for number, (first, second) in enumerate(SAME_CALLS):
            result = await bank.pay.once(str(number), 5, **first)

            assert result == await bank.pay.once(str(number), cents=5, **second), second


@pytest.mark.extended
@pytest.mark.xfail(
    reason="if a call omits a parameter whose default is a frozendict with keys such as enums, a"
    " repetition that passes the default in another order raises KeyReused; omit it again",
    raises=AssertionError,
    strict=True,
)
async def test_a_repetition_may_spell_out_a_default_frozendict_in_another_order(start):
    async with start(Bank()) as bank:
        results = [await bank.pay.once("key", 5)]

        with suppress(KeyReused):
            results.append(await bank.pay.once("key", 5, coins=frozendict(reversed(COINS.items()))))

    assert [5, 5] == results


async def test_a_key_with_other_arguments_is_reported_also_after_a_restart(start):
    async with start(Bank()) as bank:
        for number, (first, _) in enumerate(OTHER_CALLS):
            await bank.pay.once(str(number), 5, **first)
        await bank.node.snapshot()

    async with start(Bank()) as bank:
        for number, (_, second) in enumerate(OTHER_CALLS):
            with pytest.raises(KeyReused, match="It was applied"):
                await bank.pay.once(str(number), 5, **second)

        assert 5 * len(OTHER_CALLS) == bank.paid


def test_no_retry_loop_catches_the_errors_of_a_used_key():
    assert not issubclass(KeyReused, NotDone)
    assert not issubclass(ResultEvicted, NotDone)


SHOP = """
@dataclass(frozen=True)
class Item:
    name: str
    {field}
class Shop(Machine):
    sold: int
    @command
    def sell(self, item: Item, {parameter}) -> int:
        self.sold += 1
        return self.sold
"""


async def test_arguments_are_compared_across_a_deploy(start):
    old = SimpleNamespace(**load(SHOP.format(field="", parameter="")))
    async with start(old.Shop()) as shop:
        await shop.sell.once("key", old.Item("tea"))

    edits = {"field": "size: int = 1", "parameter": "is_gift: bool = False"}
    new = SimpleNamespace(**load(SHOP.format(**edits)))
    async with start(new.Shop()) as shop:
        assert 1 == await shop.sell.once("key", new.Item("tea"))
        for other in [new.Item("jam")], [new.Item("tea", 2)], [new.Item("tea"), True]:
            with pytest.raises(KeyReused):
                await shop.sell.once("key", *other)


@pytest.mark.usefixtures("small_table")
async def test_an_evicted_key_keeps_its_verdict_after_a_restart(start):
    async with start(Bank()) as bank:
        with pytest.raises(GivenUp):
            await bank.pay.outcome("cancelled")
        for key in "abcd":
            await bank.pay.once(key, 5)
        await bank.node.snapshot()

    async with start(Bank()) as bank:
        with pytest.raises(ResultEvicted):
            await bank.pay.once("a", 5)
        with pytest.raises(KeyReused):
            await bank.pay.once("a", 7)
        with pytest.raises(GivenUp, match="never will be"):
            await bank.pay.once("cancelled", 5)
        assert 20 == bank.paid


@pytest.mark.usefixtures("small_table")
async def test_the_option_shortens_the_time_of_keys(start):
    async with start(Bank(), key_ttl_s=5) as bank:
        for key in "abcd":
            await bank.pay.once(key, 1)
        await asyncio.sleep(3)
        assert 4 == await bank.pay.once("d", 1)
        await asyncio.sleep(4)

        assert [5, 6] == [await bank.pay.once(key, 1) for key in "ad"]
        with pytest.raises(GivenUp, match="no longer knows the keys of earlier calls"):
            await bank.pay.outcome("b")


@pytest.mark.parametrize("seconds", [0, -1, 7 * 86_400 + 1, float("nan"), "1h", None, True])
async def test_a_wrong_time_for_keys_is_rejected(start, seconds):
    with pytest.raises(InvalidSettings, match="key_ttl_s"):
        start(Bank(), key_ttl_s=seconds)


@pytest.mark.extended
@pytest.mark.usefixtures("small_table")
async def test_sqlite_has_the_same_rules(start):
    insert = "insert into payments values (:cents, :is_final)"
    async with start(Sqlite()) as db:
        await db.execute("create table payments (cents, is_final)")
        for key in "abcd":
            await db.execute(insert, {"cents": 5, "is_final": True}, once=key)

    async with start(Sqlite()) as db:
        assert 4 == (await db.execute(insert, {"is_final": 1, "cents": 5}, once="d")).lastrowid
        with pytest.raises(ResultEvicted):
            await db.execute(insert, {"cents": 5, "is_final": True}, once="a")
        for key in "ad":
            with pytest.raises(KeyReused):
                await db.execute(insert, {"cents": 7, "is_final": True}, once=key)
        assert [(20,)] == await db.query("select sum(cents) from payments")
