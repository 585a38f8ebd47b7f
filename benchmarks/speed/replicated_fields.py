"""Measure the processor time of a command that changes one item of a small or a large field.

It applies encoded calls to one machine, without a log. The time of a nested or sorted collection
must not grow more than threefold from 100 to 100,000 items. That of a frozen value grows with its
size, and is shown for comparison.
"""

import sys
import time
from dataclasses import dataclass, field

import attrs
from sortedcontainers import SortedDict, SortedList, SortedSet

from benchmarks.support import report
from leto.replicated import BytesAdapter, Machine, command, encode_call

SIZES = (100, 100_000)
GROWTH_MAX = 3
ROUNDS = 5


@dataclass(frozen=True, order=True)
class Order:
    """A record, as the element of the collections."""

    number: int
    customer: str = "ann"


@dataclass(frozen=True)
class Book:
    """A frozen value that contains a list."""

    orders: list[Order] = field(default_factory=list)


class Shop(Machine):
    """A field of each kind. Each command's docstring is its label in the table."""

    orders: dict[str, list[Order]]
    stock: dict[str, dict[int, int]]
    tags: list[dict[str, set[int]]]
    bids: SortedDict[int, list[Order]]
    schedule: SortedList[Order]
    index: dict[str, SortedSet[int]]
    history: dict[str, tuple[Order, ...]]
    book: Book = Book()

    def __init__(self, size: int) -> None:
        """Give each field `size` items, with even numbers."""
        numbers = range(0, 2 * size, 2)
        orders = [Order(number) for number in numbers]
        self.orders["a"] = self.schedule = orders
        self.stock["a"] = dict.fromkeys(numbers, 0)
        self.tags.append({"a": set(numbers)})
        self.bids = {number: [] for number in numbers}
        self.index["a"] = list(numbers)
        self.history["a"], self.book = tuple(orders), Book(orders)

    @command
    def append(self, number: int) -> None:
        """dict[str, list[Order]]: append, pop."""
        self.orders["a"].append(Order(number))
        self.orders["a"].pop()

    @command
    def increment(self, number: int) -> None:
        """dict[str, dict[int, int]]: +=."""
        self.stock["a"][number - 1] += 1

    @command
    def tag(self, number: int) -> None:
        """list[dict[str, set[int]]]: add, remove."""
        self.tags[0]["a"].add(number)
        self.tags[0]["a"].remove(number)

    @command
    def bid(self, number: int) -> None:
        """SortedDict[int, list[Order]]: insert, delete."""
        self.bids[number] = [Order(number)]
        del self.bids[number]

    @command
    def plan(self, number: int) -> None:
        """SortedList[Order]: add, remove."""
        self.schedule.add(Order(number))
        self.schedule.remove(Order(number))

    @command
    def look_up(self, number: int) -> int:
        """dict[str, SortedSet[int]]: add, irange, remove."""
        self.index["a"].add(number)
        found = next(self.index["a"].irange(number))
        self.index["a"].remove(number)
        return found

    @command
    def frozen_tuple(self, number: int) -> None:
        """dict[str, tuple[Order, ...]]: replace the last."""
        self.history["a"] = (*self.history["a"][:-1], Order(number))

    @command
    def frozen_record(self, number: int) -> None:
        """list[Order] in a frozen dataclass: replace the last."""
        self.book.orders[-1] = Order(number)


@attrs.frozen
class Cost:
    """The processor time of one command with each of `SIZES`."""

    label: str
    is_frozen_value: bool
    small_s: float
    large_s: float


@attrs.frozen
class Costs:
    """The costs of all commands."""

    costs: list[Cost]

    @property
    def violations(self) -> list[str]:
        """A violation for each collection whose cost grows too much."""
        return [
            f"{cost.label}: {cost.large_s / cost.small_s:.1f} times"
            for cost in self.costs
            if not cost.is_frozen_value and cost.large_s > GROWTH_MAX * cost.small_s
        ]

    def lines(self) -> list[str]:
        """Format a row for each command."""
        rows = [
            [
                cost.label,
                f"{cost.small_s * 1e6:,.0f} µs",
                f"{cost.large_s * 1e6:,.0f} µs",
                f"{cost.large_s / cost.small_s:.1f}",
            ]
            for cost in self.costs
        ]
        return report.table(["command", *(f"{size:,} items" for size in SIZES), "ratio"], rows)


def _time_of(node: BytesAdapter, name: str, size: int, count: int) -> float:
    """Return the mean time of `count` calls, at places that are spread over the collection."""
    calls = [encode_call(name, [2 * (step * size // count) + 1], {}) for step in range(count)]
    began = time.process_time()
    responses = list(map(node.apply, calls))
    elapsed_s = time.process_time() - began
    if any(map(node.commands.is_failure, responses)):
        raise report.Failure(f"{name} has raised an exception")
    return elapsed_s / count


def measure() -> Costs:
    """Time each command at both sizes in turn, and keep the best round."""
    nodes = {size: BytesAdapter(Shop(size)) for size in SIZES}
    costs = []
    for name in filter(nodes[SIZES[0]].commands.names().__contains__, vars(Shop)):
        is_frozen_value = name.startswith("frozen")
        count = 10 if is_frozen_value else 500
        rounds = [
            [_time_of(node, name, size, count) for size, node in nodes.items()]
            for _ in range(ROUNDS)
        ]
        label = getattr(Shop, name).__doc__.removesuffix(".")
        costs.append(Cost(label, is_frozen_value, *map(min, zip(*rounds, strict=True))))
    return Costs(costs)


def main() -> int:
    """Measure once."""
    return report.run(measure, as_json=report.parser(__doc__).parse_args().json, within_s=300)


if __name__ == "__main__":
    sys.exit(main())
