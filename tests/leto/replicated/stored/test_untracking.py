"""The garbage collector skips stored records, unless they could become part of a cycle."""

import gc
from dataclasses import dataclass
from functools import cached_property
from uuid import UUID

import attrs
import pytest

from leto.levels import NEWEST_PROGRAM_LEVEL
from leto.replicated import Machine, command
from leto.replicated.value_types import ValueType
from tests.support.programs import EffectsLog


@attrs.frozen
class Price:
    cents: int


@dataclass(frozen=True)
class Order:
    customer: UUID
    price: Price | None

    @property
    def is_free(self):
        return self.price is None


class Shop(Machine):
    orders: dict[UUID, Order]

    @command
    def sell(self) -> None:
        self.orders[UUID(int=1)] = Order(UUID(int=2), Price(200))


def test_no_node_tracks_its_keys_and_records():
    log = EffectsLog(Shop(), Shop())

    log.call("sell")

    for node in log.nodes:
        [(key, order)] = node.machine.orders.items()
        assert not any(map(gc.is_tracked, [key, order, order.customer, order.price]))


@dataclass(frozen=True)
class Cached:
    cents: int

    @cached_property
    def cycle(self):
        return [self]


@attrs.frozen
class CachedInSlot:
    cents: int

    @cached_property
    def cycle(self):
        return [self]


@dataclass(frozen=True)
class CachedByHand:
    cents: int

    def remember(self):
        object.__setattr__(self, "cycle", [self])


@dataclass(frozen=True)
class WithHook:
    cents: int

    def __post_init__(self):
        pass


class Unfrozen(Order):
    """A subclass without the decorator, whose instances accept new attributes."""


@pytest.mark.parametrize(
    "value", [Cached(1), CachedInSlot(1), CachedByHand(1), WithHook(1), Unfrozen(UUID(int=1), None)]
)
def test_a_record_that_can_refer_to_itself_stays_tracked(value):
    assert gc.is_tracked(ValueType(type(value), NEWEST_PROGRAM_LEVEL).codec.normalize(value))
