"""Lists, dicts and mutable objects inside the frozen values of a machine's fields."""

import contextvars
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import attrs
import pytest
from pydantic import BaseModel, Field

from leto.control_commands import level_command
from leto.levels import NESTED_ROLLBACK_LEVEL, TAGGED_VALUES_LEVEL
from leto.replicated import BytesAdapter, Machine, NotPlain, command
from leto.replicated.mutable_parts import may_have_mutable_part
from leto.server.program.replicated_machine import ReplicatedMachine


@dataclass(frozen=True)
class Cart:
    items: list[str] = field(default_factory=list)


class Address(BaseModel):
    city: str


class Order(BaseModel, frozen=True):
    items: list[str] = Field(min_length=1)
    address: Address


@attrs.frozen
class Point:
    x: int
    neighbours: tuple["Point", ...] = ()


@attrs.frozen
class Animal:
    name: str


@attrs.frozen
class Dog(Animal):
    tricks: list[str]


class Pair(NamedTuple):
    items: list[str]


WAYS = {
    "key": lambda shop: shop.carts["ann"],
    "get": lambda shop: shop.carts.get("ann"),
    "values": lambda shop: next(reversed(shop.carts.values())),
    "items": lambda shop: next(iter(shop.carts.items()))[1],
    "dict": lambda shop: dict(shop.carts)["ann"],
    "dict copy": lambda shop: shop.carts.copy()["ann"],
    "union": lambda shop: ({} | shop.carts)["ann"],
    "index": lambda shop: shop.queue[-1],
    "slice": lambda shop: shop.queue[:][0],
    "iterated": lambda shop: min(shop.queue, key=repr),
    "reversed": lambda shop: next(reversed(shop.queue)),
    "added": lambda shop: ([] + shop.queue)[0],  # noqa: RUF005
    "list copy": lambda shop: shop.queue.copy()[0],
    "field": lambda shop: shop.last,
    "tuple": lambda shop: shop.several[0],
    "untyped": lambda shop: shop.untyped["ann"],
    "model": lambda shop: shop.orders["ann"],
}


class Shop(Machine):
    carts: dict[str, Cart]
    queue: list[Cart]
    last: Cart | None
    several: tuple[Cart, ...] = (Cart(["tea"]),)
    untyped: dict
    orders: dict[str, Order]

    def __init__(self):
        self.carts["ann"] = self.untyped["ann"] = self.last = Cart(["tea"])
        self.queue.append(Cart())
        self.queue[0].items.append("tea")
        self.orders["ann"] = Order(items=["tea"], address=Address(city="Oslo"))

    @command
    def add(self, way: str, item: Any) -> list[str]:
        WAYS[way](self).items.append(item)
        if item == "sold out":
            raise ValueError(item)
        return [str(item) for item in WAYS[way](self).items]

    @command
    def change_everything_and_fail(self) -> None:
        self.orders["ann"].address.city = "Rome"
        self.queue.insert(0, Cart())
        self.queue.pop(1).items.clear()
        self.carts.pop("ann").items.clear()
        raise ValueError

    @command
    def cancel(self) -> None:
        self.orders["ann"].items.clear()
        del self.orders["ann"]

    @command
    def read_as_another_thread(self) -> None:
        contextvars.Context().run(WAYS["key"], self).items.clear()


def started(level=NESTED_ROLLBACK_LEVEL):
    shop = ReplicatedMachine(Shop())
    shop.begin(level_command(level), 1_000)
    shop.begin(shop.initial_request(), 1_000)
    return shop


def call(shop, name, *arguments):
    body = shop.commands.build_call(name, arguments, {}).body
    return shop.commands.decode_result(name, shop.commands.perform(body))


@pytest.mark.parametrize("way", WAYS)
def test_only_a_command_that_succeeds_changes_a_nested_list(way):
    shop = started()
    before = b"".join(shop.snapshot(100))
    late_snapshot = shop.snapshot(100)

    assert ["tea", "milk"] == call(shop, "add", way, "milk")
    with pytest.raises(ValueError, match="sold out"):
        call(shop, "add", way, "sold out")
    WAYS[way](shop.machine).items.sort()

    assert ["tea", "milk"] == WAYS[way](shop.machine).items
    assert before == b"".join(late_snapshot)


def test_changes_to_removed_values_and_nested_objects_are_rolled_back():
    shop = BytesAdapter(Shop())
    before = shop.snapshot()

    with pytest.raises(ValueError):  # noqa: PT011
        call(shop, "change_everything_and_fail")
    call(shop, "read_as_another_thread")

    assert before == shop.snapshot()


def test_a_change_that_no_snapshot_could_restore_is_rejected():
    shop = started()

    with pytest.raises(NotPlain, match="changed in place, and is no longer a valid Cart"):
        call(shop, "add", "key", 3)
    call(shop, "cancel")  # the invalid order is not kept

    assert (["tea"], {}) == (shop.machine.carts["ann"].items, shop.machine.orders)


def test_older_entries_keep_the_change_of_a_failed_command_as_they_did():
    shop = started(TAGGED_VALUES_LEVEL)
    with pytest.raises(ValueError, match="sold out"):
        call(shop, "add", "key", "sold out")
    shop.machine.carts["ann"].items.sort()
    older_snapshot = b"".join(shop.snapshot(100))

    shop.begin(level_command(NESTED_ROLLBACK_LEVEL), 1_000)
    restored = ReplicatedMachine(Shop())
    restored.begin_restore()
    restored.restore_chunk(b"".join(shop.snapshot(100)))
    restored.finish_restore()
    with pytest.raises(ValueError, match="sold out"):
        call(restored, "add", "key", "sold out")

    assert older_snapshot.startswith(b"\x03")
    assert ["tea", "sold out"] == restored.machine.carts["ann"].items


def test_only_types_that_can_have_a_mutable_part_are_copied():
    assert not any(
        map(partial(may_have_mutable_part, level=9), (int, str | None, tuple[bytes, ...], Point))
    )
    assert all(
        map(
            partial(may_have_mutable_part, level=9),
            (Cart, Order, Animal, Pair, Any, tuple[Cart | None]),
        )
    )
