"""The garbage collector skips stored records, unless they could become part of a cycle."""

import gc
from dataclasses import dataclass
from functools import cached_property
from uuid import UUID

import attrs
import pytest

from leto.replicated import Machine, command
from leto.replicated.stored.untracking import untrack_all
from leto.server.program.replicated_machine import ReplicatedMachine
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


def test_neither_the_writer_nor_the_reader_of_a_snapshot_tracks_its_records():
    log, reader = EffectsLog(Shop()), ReplicatedMachine(Shop())
    log.call("sell")

    reader.begin_restore()
    reader.restore_chunk(b"".join(log.leader.snapshot(1_000)))
    reader.finish_restore()

    for node in log.leader, reader:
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
    untrack_all([value])

    assert gc.is_tracked(value)
