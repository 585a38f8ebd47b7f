"""What a command changes is replicated, or it changes nothing."""

from collections import defaultdict
from typing import ClassVar

import pytest

from leto.replicated import BytesAdapter, Machine, ReadOnly, command
from leto.replicated.calls import CommandTable
from leto.replicated.machine import context_of

ORDERS = []
SEEN = set()
RATES = {"tea": 2}
count = 0


class Register:
    items = {}  # noqa: RUF012


def remember(what):
    SEEN.add(what)


class Base(Machine):
    inherited = []  # noqa: RUF012


class Shop(Base):
    sold: int = 0
    names: set[str]
    orders = []  # noqa: RUF012
    nested = {"a": []}  # noqa: RUF012
    shared: ClassVar[set[str]] = set()
    by_name = defaultdict(list)  # noqa: RUF012
    prices = {"tea": 2, "milk": (1, 2)}  # noqa: RUF012
    number = 0

    @command
    def order(self) -> None:
        self.sold += 1
        self.orders.append("tea")

    @command
    def through_a_method(self) -> None:
        self.put_in()

    def put_in(self):
        self.nested["a"].append(1.5)

    @command
    def of_the_class(self) -> None:
        self.shared.add("x")

    @command
    def by_a_read(self) -> None:
        self.by_name["x"]

    @command
    def of_a_base(self) -> None:
        self.inherited += [1]

    @command
    def of_the_module(self) -> None:
        ORDERS.append(b"x")

    @command
    def through_a_function(self) -> None:
        [remember(one) for one in "ab"]

    @command
    def of_another_class(self) -> None:
        Register.items["a"] = True

    @command
    def a_number(self) -> None:
        type(self).number += 1

    @command
    def a_global(self) -> None:
        global count  # noqa: PLW0603
        count += 1

    @command
    def a_default(self, seen: list[int] = []) -> None:  # noqa: B006
        seen.append(1)

    @command
    def and_raises(self) -> None:
        self.orders.append("tea")
        raise PermissionError

    @command
    def reads(self) -> int:
        self.names.add("ann")
        self.sold += self.prices["tea"] + RATES["tea"] + len(self.orders)
        return self.sold


def everything():
    places = ORDERS, SEEN, count, Register.items, Base.inherited, Shop.orders, Shop.nested
    return repr(
        (*places, Shop.shared, Shop.by_name, Shop.number, Shop.a_default.function.__defaults__)
    )


@pytest.mark.parametrize(
    "name, line",
    [
        ("order", "orders: list[str]"),
        ("through_a_method", "nested: dict[str, tuple[float, ...]]"),
        ("of_the_class", "shared: set[str]"),
        ("by_a_read", "by_name: dict[str, tuple[str, ...]]"),
        ("of_the_module", "ORDERS: list[bytes]"),
        ("through_a_function", "SEEN: set[str]"),
        ("of_another_class", "items: dict[str, bool]"),
        ("a_number", "number: int"),
        ("a_global", "count: int"),
        ("a_default", ""),
    ],
)
def test_a_command_that_changes_what_is_no_field_fails_and_says_what_to_write(name, line):
    shop, before = Shop(), everything()
    commands = CommandTable(shop)
    context_of(shop).undo_log.commit()

    answer = commands.perform(commands.build_call(name, (), {}).body)

    with pytest.raises(ReadOnly) as refused:
        commands.decode_result(name, answer)
    assert f"Write `{line}" in str(refused.value)
    assert (0, before) == (shop.sold, everything())


def test_it_stays_unchanged_if_the_command_raises(plain):
    answer = plain.apply(plain.commands.build_call("and_raises", (), {}).body)

    with pytest.raises(PermissionError):
        plain.commands.decode_result("and_raises", answer)
    assert [] == Shop.orders


def test_constants_can_be_read(plain):
    answer = plain.apply(plain.commands.build_call("reads", (), {}).body)

    assert 4 == plain.commands.decode_result("reads", answer)


def test_a_machine_that_is_tested_raises_at_once(plain):
    with pytest.raises(ReadOnly, match="orders"):
        plain.apply(plain.commands.build_call("order", (), {}).body)


@pytest.fixture
def plain():
    return BytesAdapter(Shop())


def test_a_constant_may_contain_itself():
    class Looped(Machine):
        table: ClassVar[list] = []
        table.append(table)

        @command
        def size(self) -> int:
            return len(self.table)

    commands = CommandTable(Looped())

    assert 1 == commands.decode_result(
        "size", commands.perform(commands.build_call("size", (), {}).body)
    )
