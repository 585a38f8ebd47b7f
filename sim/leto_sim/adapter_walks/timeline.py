"""The order of a cluster's writes, and the checks of its replies against a reference model.

These walks cannot see the log. So each write also appends its unique *token* to a list in the data,
and its reply has its *position* in that list, from 1. Each read returns the whole list, and all
other data. The reference model executes the writes in the order that the reads have shown.

A restore begins a new timeline, which shares its first writes with an earlier one.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import attrs

from leto.raft.types import Micros
from leto_sim.systems.servers.checks.reply_checker import (
    ACKNOWLEDGED_SURVIVES,
    ONLY_REQUESTED_APPLIED,
    REFUSED_NEVER_APPLIED,
)
from leto_sim.systems.servers.model.client import READS_ARE_CURRENT, REPLY_MATCHES_REFERENCE
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import Scheduler


class Reference(Protocol):
    """A plain implementation of the replicated data, which starts empty."""

    def execute(self, operation: Any) -> object:  # noqa: ANN401 - each walk has its own type
        """Execute a write, and return the results that its client must get."""

    def contents(self) -> object:
        """Return all data, apart from the list of tokens."""


@attrs.frozen
class Write:
    """A write that a client has sent."""

    operation: object
    sent_at_us: Micros


@attrs.frozen
class Reading:
    """The reply to a read: the list of tokens, and all other data."""

    node: str
    tokens: Sequence[str]
    contents: object


class Timeline:
    """The writes of one cluster, in their order, as far as that is known.

    Args:
        writes: All writes that were ever sent, by token.
        new_reference: Creates the reference model.
        scheduler: The source of the time.
    """

    def __init__(
        self,
        writes: Mapping[str, Write],
        new_reference: Callable[[], Reference],
        scheduler: Scheduler,
    ) -> None:
        self._writes, self._new_reference, self._scheduler = writes, new_reference, scheduler
        self._reference = new_reference()
        self._tokens: list[str] = []
        self._results: list[object] = []  # that the model expects for each token
        self._contents = [self._reference.contents()]  # after each number of writes
        self._unchecked: dict[int, tuple[str, object, str]] = {}  # token, results and node
        self._rejected: set[str] = set()
        self._confirmed: list[tuple[Micros, int]] = [(0, 0)]  # when `length` has grown, and to what

    @property
    def length(self) -> int:
        """The highest position that a reply has shown. No later read may show fewer writes."""
        return self._confirmed[-1][1]

    def length_at(self, time_us: Micros) -> int:
        """Return what `length` was at an earlier time."""
        return max(length for at_us, length in self._confirmed if at_us <= max(0, time_us))

    def branch(self, length: int) -> Timeline:
        """Return a new timeline that has the first writes of this one."""
        timeline = Timeline(self._writes, self._new_reference, self._scheduler)
        for token in self._tokens[:length]:
            timeline._execute(token, None)
        timeline._confirmed = [(0, length)]
        return timeline

    def on_acknowledged(self, token: str, position: int, results: object, node: str) -> None:
        """Check the reply to a write, now or as soon as all earlier writes are known."""
        earlier_token, *_ = self._unchecked.get(position, (token,))
        self._check_position(earlier_token, position, token, node)
        self._unchecked[position] = token, results, node
        self._confirm(position)
        if position <= len(self._tokens):
            self._check_reply(position)

    def on_rejected(self, token: str) -> None:
        """Record a reply which says that a write will never be applied."""
        self._rejected.add(token)
        if token in self._tokens:
            raise PropertyViolated(REFUSED_NEVER_APPLIED, f"{self._describe(token)} was applied")

    def on_read(self, reading: Reading, length_when_sent: int) -> None:
        """Check the reply to a linearizable read, and learn the order of the writes from it."""
        tokens, node = reading.tokens, reading.node
        self.learn_order(reading)
        if len(tokens) < length_when_sent:
            explanation = f"{node} has {len(tokens)} writes, after a client saw {length_when_sent}"
            raise PropertyViolated(READS_ARE_CURRENT, explanation, node=node)
        if not self.matches(reading):
            explanation = (
                f"after {len(tokens)} writes, {node} has {reading.contents!r:.400}, but the model"
                f" has {self._contents[len(tokens)]!r:.400}"
            )
            raise PropertyViolated(REPLY_MATCHES_REFERENCE, explanation, node=node)
        self._confirm(len(tokens))

    def learn_order(self, reading: Reading) -> None:
        """Check a reading's tokens against the known ones, and execute the writes that are new."""
        for position, token in enumerate(reading.tokens, 1):
            if position > len(self._tokens):
                self._execute(token, reading.node)
            self._check_position(self._tokens[position - 1], position, token, reading.node)

    def matches(self, reading: Reading) -> bool:
        """Return whether a reading shows a state that the model is known to have had."""
        length = len(reading.tokens)
        return length < len(self._contents) and reading.contents == self._contents[length]

    def _confirm(self, length: int) -> None:
        if length > self.length:
            self._confirmed.append((self._scheduler.now, length))

    def _execute(self, token: str, node: str | None) -> None:
        """Append a write that a node has shown, and execute it in the model."""
        if token not in self._writes or token in self._tokens:
            explanation = f"{self._describe(token)} is applied more often than it was sent"
            raise PropertyViolated(ONLY_REQUESTED_APPLIED, explanation, node=node)
        if token in self._rejected:
            explanation = f"{self._describe(token)} was applied"
            raise PropertyViolated(REFUSED_NEVER_APPLIED, explanation, node=node)
        self._tokens.append(token)
        self._results.append(self._reference.execute(self._writes[token].operation))
        self._contents.append(self._reference.contents())
        if len(self._tokens) in self._unchecked:
            self._check_reply(len(self._tokens))

    def _check_reply(self, position: int) -> None:
        token, results, node = self._unchecked.pop(position)
        self._check_position(token, position, self._tokens[position - 1], node)
        if results != (expected := self._results[position - 1]):
            explanation = (
                f"{node} answered {self._describe(token)} with {results!r:.300}, but the model"
                f" with {expected!r:.300}"
            )
            raise PropertyViolated(REPLY_MATCHES_REFERENCE, explanation, node=node)

    def _check_position(self, token: str, position: int, other_token: str, node: str) -> None:
        if token != other_token:
            explanation = f"one reply has {token} as write {position}, and another {other_token}"
            raise PropertyViolated(ACKNOWLEDGED_SURVIVES, explanation, node=node)

    def _describe(self, token: str) -> str:
        return f"{self._writes[token].operation!s:.300}" if token in self._writes else repr(token)
