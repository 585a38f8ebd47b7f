"""A strict serializability checker for transactions on append-only lists (Elle's list-append).

Each value is appended only once, so every read reveals the order of the appends. This yields
write-write, write-read and read-write dependencies between transactions. A history is strictly
serializable if these dependencies, together with real-time order, form no cycle.

Kyle Kingsbury, Peter Alvaro: Elle: Inferring Isolation Anomalies from Experimental Observations,
2020.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Final, TypeAlias

import attrs

Value: TypeAlias = int | str
List: TypeAlias = tuple[Value, ...]


@attrs.frozen(kw_only=True)
class Transaction:
    """One atomic sequence of appends and reads by a client."""

    steps: tuple[tuple[str, Value | List], ...]  # (key, appended value) or (key, list read)
    invoked: float
    returned: float | None = None  # None if the outcome is unknown
    client: str = ""

    def __str__(self) -> str:
        """Return the client's name, and the transaction's reads and appends."""
        texts = [
            f"read {key} {list(operand)}"
            if isinstance(operand, tuple)
            else f"append {key} {operand}"
            for key, operand in self.steps
        ]
        return f"{self.client}: {', '.join(texts)}"


@attrs.frozen
class Anomaly:
    """A violation of strict serializability. In a cycle, each transaction must precede the next."""

    description: str
    transactions: tuple[Transaction, ...]
    reasons: tuple[str, ...] = ()  # for each transaction, why it must precede the next

    def lines(self) -> Sequence[str]:
        """Format each transaction, with its reason, as a line of text."""
        reasons = [f"  ({reason})" for reason in self.reasons] or [""] * len(self.transactions)
        return [
            f"{transaction}{suffix}"
            for transaction, suffix in zip(self.transactions, reasons, strict=True)
        ]


# Edges by position in the history: earlier transaction -> later transaction -> reason.
_Edges: TypeAlias = dict[int, dict[int, str]]
_REAL_TIME_REASON: Final = "completed before the next transaction began"


def find_anomaly(history: Sequence[Transaction]) -> Anomaly | None:
    """Return the first anomaly found, or None if the history is strictly serializable."""
    writers = {
        (key, operand): index
        for index, transaction in enumerate(history)
        for key, operand in transaction.steps
        if not isinstance(operand, tuple)
    }
    orders = _version_orders(history)
    if isinstance(orders, Anomaly):
        return orders
    return _find_invalid_read(history, writers) or _find_cycle(
        history, _build_dependency_graph(history, writers, orders)
    )


def _iter_reads(history: Sequence[Transaction]) -> Iterator[tuple[int, str, List, List]]:
    """Yield each read as (transaction index, key, list read, own earlier appends to the key)."""
    for index, transaction in enumerate(history):
        appended: dict[str, List] = {}
        for key, operand in transaction.steps:
            own_appends = appended.get(key, ())
            if isinstance(operand, tuple):
                yield index, key, operand, own_appends
            else:
                appended[key] = (*own_appends, operand)


def _version_orders(history: Sequence[Transaction]) -> Mapping[str, List] | Anomaly:
    """Return each key's longest read, which gives the order of its appends.

    Return an anomaly instead if a read has duplicates, or is not a prefix of the longest one.
    """
    longest: dict[str, tuple[List, Transaction]] = {}
    for index, key, read, _ in _iter_reads(history):
        longest_read, longest_reader = longest.get(key, ((), history[index]))
        shorter, longer = sorted((longest_read, read), key=len)
        if longer[: len(shorter)] != shorter:
            return Anomaly(
                f"two reads of {key} have different orders", (longest_reader, history[index])
            )
        if len(set(read)) < len(read):
            return Anomaly(f"{key} contains a duplicate value", (history[index],))
        if len(read) >= len(longest_read):
            longest[key] = read, history[index]
    return {key: order for key, (order, _) in longest.items()}


def _find_invalid_read(
    history: Sequence[Transaction], writers: Mapping[tuple[str, Value], int]
) -> Anomaly | None:
    """Return an anomaly for a read that no order of the transactions can explain, or None.

    Such a read does not end with its own transaction's appends, contains a value that was never
    appended, or sees only some of another transaction's appends to the key. `writers` maps (key,
    value) to the index of the transaction that appended the value.
    """
    for index, key, read, own_appends in _iter_reads(history):
        reader = history[index]
        if read[len(read) - len(own_appends) :] != own_appends:
            description = f"a transaction does not see its own append to {key}"
            return Anomaly(description, (reader,))
        for value in read:
            if (key, value) not in writers:
                return Anomaly(f"{key} has {value!r}, which was never appended", (reader,))
        if read and (writer := writers[key, read[-1]]) != index:
            writer_operands_on_key = [
                operand for step_key, operand in history[writer].steps if step_key == key
            ]
            if [operand for operand in writer_operands_on_key if not isinstance(operand, tuple)][
                -1
            ] != read[-1]:
                description = f"a read of {key} sees an intermediate state of another transaction"
                return Anomaly(description, (history[writer], reader))
    return None


def _build_dependency_graph(
    history: Sequence[Transaction],
    writers: Mapping[tuple[str, Value], int],
    orders: Mapping[str, List],
) -> _Edges:
    """Build the graph of write-write, write-read, read-write and real-time dependencies.

    `writers` maps (key, value) to the transaction that appended it; `orders` has each key's values
    in append order.
    """
    edges: _Edges = defaultdict(dict)

    def add_edge(before: int, after: int, reason: str) -> None:
        if before != after:
            edges[before].setdefault(after, reason)

    unread: dict[str, list[int]] = defaultdict(list)  # writers whose appends no read has seen
    positions = {
        (key, value): position
        for key, order in orders.items()
        for position, value in enumerate(order)
    }
    for (key, value), writer in writers.items():
        if (key, value) not in positions and history[writer].returned is not None:
            unread[key].append(writer)
    for key, order in orders.items():
        for value, next_value in pairwise(order):
            reason = f"appended {value} to {key}, followed by {next_value}"
            add_edge(writers[key, value], writers[key, next_value], reason)
        for writer in unread[key] if order else ():
            reason = f"appended {order[-1]} to {key}, before the next transaction appended to it"
            add_edge(writers[key, order[-1]], writer, reason)
    for reader, key, full_read, own_appends in _iter_reads(history):
        order, read = orders[key], full_read[: len(full_read) - len(own_appends)]
        if read:
            reason = f"appended {read[-1]} to {key}, which the next transaction read"
            add_edge(writers[key, read[-1]], reader, reason)
        later_writers = [writers[key, order[len(read)]]] if len(read) < len(order) else unread[key]
        for writer in later_writers:
            add_edge(reader, writer, f"read {key} without seeing the next transaction's append")
    _add_real_time_edges(history, edges)
    return edges


def _add_real_time_edges(history: Sequence[Transaction], edges: _Edges) -> None:
    """Add edges from each transaction to those that began after it had returned.

    To keep the graph linear in size, edges pass through a chain of extra vertices that stand for
    points in time. These are numbered from `len(history)`.

    An event is (time, 1 for an invocation or 0 for a return, transaction index). At equal times
    invocations come first, so that the transactions count as concurrent.
    """
    events = [(transaction.invoked, 1, index) for index, transaction in enumerate(history)]
    events += [
        (transaction.returned, 0, index)
        for index, transaction in enumerate(history)
        if transaction.returned is not None
    ]
    time_vertex, has_invocation_at_vertex = len(history), False
    for _, is_invocation, index in sorted(events, key=lambda event: (event[0], -event[1])):
        if is_invocation:
            edges[time_vertex][index] = _REAL_TIME_REASON
            has_invocation_at_vertex = True
        else:
            if has_invocation_at_vertex:
                edges[time_vertex][time_vertex + 1] = _REAL_TIME_REASON
                time_vertex, has_invocation_at_vertex = time_vertex + 1, False
            edges[index][time_vertex] = _REAL_TIME_REASON


def _find_cycle(history: Sequence[Transaction], edges: _Edges) -> Anomaly | None:
    """Return a short dependency cycle as an anomaly, or None if the graph is acyclic.

    Vertices from `len(history)` on stand for points in time, and are left out of the report.
    """
    try:
        TopologicalSorter(edges).prepare()
    except CycleError as error:
        cycle: Sequence[int] = error.args[1]
    else:
        return None
    shortest = min(
        (_shortest_cycle_from(vertex, edges) for vertex in cycle if vertex < len(history)), key=len
    )
    cycle_edges = zip(shortest, [*shortest[1:], shortest[0]], strict=True)
    transactions_and_reasons = [
        (vertex, edges[vertex][following])
        for vertex, following in cycle_edges
        if vertex < len(history)
    ]
    return Anomaly(
        "these transactions form a dependency cycle",
        tuple(history[vertex] for vertex, _ in transactions_and_reasons),
        tuple(reason for _, reason in transactions_and_reasons),
    )


def _shortest_cycle_from(start: int, edges: _Edges) -> list[int]:
    """Return the shortest cycle through `start` by breadth-first search; one must exist."""
    came_from: dict[int, int] = {}
    queue = deque([start])
    while start not in came_from:
        vertex = queue.popleft()
        for following in edges.get(vertex, ()):
            if following not in came_from:
                came_from[following] = vertex
                queue.append(following)
    path = [start]
    while came_from[path[-1]] != start:
        path.append(came_from[path[-1]])
    return [start, *reversed(path[1:])]
