"""Transactions on append-only lists: whether some order explains them (Elle's list-append).

Every value is appended once, so a list that was read tells in which order its values came. From that
follow dependencies between transactions: one that appends behind another, one that reads what another
has appended, one that has not read what another was still to append. Strictly serializable histories
have none that go round, not even together with what was over before something else began.

Kyle Kingsbury, Peter Alvaro: Elle: Inferring Isolation Anomalies from Experimental Observations, 2020.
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
    """What a client did at once: values that it appended to lists, and what it read, in its order."""

    steps: tuple[tuple[str, Value | List], ...]  # a key with a value to append, or the list read
    invoked: float
    returned: float | None = None  # None: whether it was done is not known
    client: str = ""

    def __str__(self) -> str:
        told = [
            f"read {key} {list(of)}" if isinstance(of, tuple) else f"append {key} {of}"
            for key, of in self.steps
        ]
        return f"{self.client}: {', '.join(told)}"


@attrs.frozen
class Anomaly:
    """Why no order explains a history. `transactions` show it: each has to come before the next one."""

    description: str
    transactions: tuple[Transaction, ...]
    reasons: tuple[str, ...] = ()  # why each of them has to

    def lines(self) -> Sequence[str]:
        """The transactions for the eyes."""
        reasons = [f"  ({reason})" for reason in self.reasons] or [""] * len(self.transactions)
        return [f"{one}{why}" for one, why in zip(self.transactions, reasons, strict=True)]


_Edges: TypeAlias = dict[int, dict[int, str]]  # to each later transaction, with the reason
_REAL_TIME_REASON: Final = "was over before the next one began"


def find_anomaly(history: Sequence[Transaction]) -> Anomaly | None:
    """The first that is found; None if the history is strictly serializable."""
    writers = {
        (key, of): number
        for number, one in enumerate(history)
        for key, of in one.steps
        if not isinstance(of, tuple)
    }
    orders = _version_orders(history)
    if isinstance(orders, Anomaly):
        return orders
    return _find_invalid_read(history, writers) or _find_cycle(
        history, _build_dependency_graph(history, writers, orders)
    )


def _iter_reads(history: Sequence[Transaction]) -> Iterator[tuple[int, str, List, List]]:
    """Each list that was read, and what the same transaction had appended to it before."""
    for number, one in enumerate(history):
        appended: dict[str, List] = {}
        for key, of in one.steps:
            own = appended.get(key, ())
            if isinstance(of, tuple):
                yield number, key, of, own
            else:
                appended[key] = (*own, of)


def _version_orders(history: Sequence[Transaction]) -> Mapping[str, List] | Anomaly:
    """Of each key the longest list that was read; every other one is its beginning."""
    longest: dict[str, tuple[List, Transaction]] = {}
    for number, key, read, _ in _iter_reads(history):
        known, other = longest.get(key, ((), history[number]))
        shorter, longer = sorted((known, read), key=len)
        if longer[: len(shorter)] != shorter:
            return Anomaly(f"two reads of {key} have different orders", (other, history[number]))
        if len(set(read)) < len(read):
            return Anomaly(f"{key} has a value twice", (history[number],))
        if len(read) >= len(known):
            longest[key] = read, history[number]
    return {key: order for key, (order, _) in longest.items()}


def _find_invalid_read(
    history: Sequence[Transaction], writers: Mapping[tuple[str, Value], int]
) -> Anomaly | None:
    """Values that no transaction has appended, and transactions that were seen in part."""
    for number, key, read, own in _iter_reads(history):
        one = history[number]
        if read[len(read) - len(own) :] != own:
            what = f"a transaction does not read what it has appended to {key} itself"
            return Anomaly(what, (one,))
        for value in read:
            if (key, value) not in writers:
                return Anomaly(f"{key} has {value!r}, which was never appended", (one,))
        if read and (writer := writers[key, read[-1]]) != number:
            last = [of for where, of in history[writer].steps if where == key]
            if [of for of in last if not isinstance(of, tuple)][-1] != read[-1]:
                what = f"{key} is read in the middle of a transaction"
                return Anomaly(what, (history[writer], one))
    return None


def _build_dependency_graph(
    history: Sequence[Transaction],
    writers: Mapping[tuple[str, Value], int],
    orders: Mapping[str, List],
) -> _Edges:
    edges: _Edges = defaultdict(dict)

    def add(before: int, after: int, reason: str) -> None:
        if before != after:
            edges[before].setdefault(after, reason)

    unread: dict[str, list[int]] = defaultdict(list)  # appended behind all that was read
    places = {(key, value): at for key, order in orders.items() for at, value in enumerate(order)}
    for (key, value), writer in writers.items():
        if (key, value) not in places and history[writer].returned is not None:
            unread[key].append(writer)
    for key, order in orders.items():
        for value, following in pairwise(order):
            reason = f"appended {value} to {key}, behind which {following} stands"
            add(writers[key, value], writers[key, following], reason)
        for writer in unread[key] if order else ():
            reason = f"appended {order[-1]} to {key}, behind which the next one appended"
            add(writers[key, order[-1]], writer, reason)
    for number, key, whole, own in _iter_reads(history):
        order, read = orders[key], whole[: len(whole) - len(own)]
        if read:
            reason = f"appended {read[-1]} to {key}, which the next one has read"
            add(writers[key, read[-1]], number, reason)
        later = [writers[key, order[len(read)]]] if len(read) < len(order) else unread[key]
        for writer in later:
            add(number, writer, f"has not read in {key} what the next one appended")
    _add_real_time_edges(history, edges)
    return edges


def _add_real_time_edges(history: Sequence[Transaction], edges: _Edges) -> None:
    """What was over comes before what began then: through numbers that stand for moments.

    A moment is reached from what was over by then and from earlier ones, and leads to what began before
    the next one; so there are few edges.
    """
    events = [(one.invoked, 1, number) for number, one in enumerate(history)]
    events += [
        (one.returned, 0, number) for number, one in enumerate(history) if one.returned is not None
    ]
    moment, has_begun = len(history), False
    for _, begins, number in sorted(events, key=lambda event: (event[0], -event[1])):
        if begins:
            edges[moment][number] = _REAL_TIME_REASON
            has_begun = True
        else:
            if has_begun:
                edges[moment][moment + 1] = _REAL_TIME_REASON
                moment, has_begun = moment + 1, False
            edges[number][moment] = _REAL_TIME_REASON


def _find_cycle(history: Sequence[Transaction], edges: _Edges) -> Anomaly | None:
    """The shortest way from a transaction of some circle back to itself."""
    try:
        TopologicalSorter(edges).prepare()
    except CycleError as found:
        circle: Sequence[int] = found.args[1]
    else:
        return None
    way = min((_shortest_cycle_from(one, edges) for one in circle if one < len(history)), key=len)
    steps = zip(way, [*way[1:], way[0]], strict=True)
    shown = [(one, edges[one][following]) for one, following in steps if one < len(history)]
    return Anomaly(
        "these depend on each other in a circle",
        tuple(history[one] for one, _ in shown),
        tuple(reason for _, reason in shown),
    )


def _shortest_cycle_from(start: int, edges: _Edges) -> list[int]:
    came_from: dict[int, int] = {}
    ahead = deque([start])
    while start not in came_from:
        place = ahead.popleft()
        for following in edges.get(place, ()):
            if following not in came_from:
                came_from[following] = place
                ahead.append(following)
    way = [start]
    while came_from[way[-1]] != start:
        way.append(came_from[way[-1]])
    return [start, *reversed(way[1:])]
