"""A record of the outcome of each write, and a check of the nodes' data against it.

This module does no I/O, so it can be tested alone. Each write has a unique key, which keeps the
rules simple:

1. An acknowledged write exists on every node.
2. A rejected write exists on no node.
3. A write with an unknown outcome exists on all nodes or on none.
4. No other key exists.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum

import attrs

SHOWN_MAX = 5  # example keys per violation


class RequestOutcome(Enum):
    """The outcome of one write, as its client saw it."""

    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"
    UNKNOWN = "unknown"


@attrs.define
class Ledger:
    """The outcome of each write, by key."""

    fates: dict[str, RequestOutcome] = attrs.Factory(dict[str, RequestOutcome])

    def count(self, fate: RequestOutcome) -> int:
        """Return the number of writes with this outcome."""
        return sum(told is fate for told in self.fates.values())

    def keys(self, fate: RequestOutcome) -> list[str]:
        """Return the keys of the writes with this outcome."""
        return [key for key, told in self.fates.items() if told is fate]


@attrs.frozen(kw_only=True)
class Found:
    """The data on one node at the end of a run."""

    node: str
    values: Mapping[str, str]  # for the keys that a writer tried to set
    keys: int  # the node's DBSIZE


def value_of(key: str) -> str:
    """Return the only value that is ever written to this key."""
    return f"value of {key}"


def merged(ledgers: Iterable[Ledger]) -> Ledger:
    """Combine the ledgers of several writers, whose keys are disjoint."""
    return Ledger({key: fate for ledger in ledgers for key, fate in ledger.fates.items()})


def violations(ledger: Ledger, founds: Sequence[Found]) -> list[str]:
    """Return a message for each rule that a node violates."""
    acknowledged, refused = (
        ledger.keys(RequestOutcome.ACKNOWLEDGED),
        ledger.keys(RequestOutcome.REFUSED),
    )
    sentences: list[str] = []
    for found in founds:
        lost = [key for key in acknowledged if key not in found.values]
        appeared = [key for key in refused if key in found.values]
        altered = [key for key, value in found.values.items() if value != value_of(key)]
        sentences += _sentence(found.node, "lacks acknowledged writes", lost)
        sentences += _sentence(found.node, "holds rejected writes", appeared)
        sentences += _sentence(found.node, "holds values that were never written", altered)
        if found.keys != len(found.values):
            sentences.append(
                f"{found.node} counts {found.keys} keys, but only {len(found.values)} of them"
                " came from the writers"
            )
    return sentences + _disagreements(founds)


def _disagreements(founds: Sequence[Found]) -> list[str]:
    """Check that all nodes have the same keys, including those with unknown outcomes (rule 3)."""
    sentences: list[str] = []
    for found in founds[1:]:
        first = founds[0]
        differing = sorted(first.values.keys() ^ found.values.keys())
        sentences += _sentence(f"{first.node} and {found.node}", "differ about", differing)
    return sentences


def _sentence(node: str, what: str, keys: Sequence[str]) -> list[str]:
    if not keys:
        return []
    return [f"{node} {what}: {len(keys)} keys, such as {', '.join(keys[:SHOWN_MAX])}"]
