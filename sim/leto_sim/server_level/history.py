"""What clients saw of whole servers, operation by operation, as it is judged in the end.

Where an operator has forced a configuration, since a quorum was lost for good, there is one
history before it, and another one that begins with as much of the first as the survivor had.
"""

from collections.abc import Callable, Iterator, Sequence

import attrs

from leto.raft.types import Index, Micros
from leto_sim.lincheck.model import Operation
from leto_sim.lincheck.strings import KeyCommand, KeyOperation, KeyReply, Verb
from leto_sim.server_level.reply_checker import (
    RecoveryPoint,
    ReplyChecker,
    RequestOutcome,
    token_of,
)


class History:
    """Every operation on every key, in one total order of invocations and returns."""

    def __init__(self, promises: ReplyChecker, now: Callable[[], Micros] = int) -> None:
        self.reply_checker = promises
        promises.history_position = lambda: self.position
        self.operations: list[KeyOperation] = []  # ended, and not refused: those never happened
        self.times_us: list[Micros] = [0]  # of every place in the order
        self.given_up_us: dict[int, Micros] = {}  # by invocation
        self._now = now
        self._open: dict[int, KeyOperation] = {}  # by invocation
        self._recovery_points: list[RecoveryPoint] = []

    @property
    def position(self) -> int:
        return len(self.times_us) - 1

    def begin_operation(self, key: bytes, command: KeyCommand, client: str = "") -> int:
        self.times_us.append(self._now())
        self._open[self.position] = Operation(
            key=key, command=command, invoked=self.position, client=client
        )
        return self.position

    def end_operation(self, invoked: int, fate: RequestOutcome, result: KeyReply = None) -> None:
        operation = self._open.pop(invoked)
        if fate is RequestOutcome.ACKNOWLEDGED:
            self.times_us.append(self._now())
            operation = attrs.evolve(operation, returned=self.position, result=result)
        elif fate is RequestOutcome.UNKNOWN:
            self.given_up_us[invoked] = self._now()
        if fate is not RequestOutcome.REJECTED:
            self.operations.append(operation)

    def close(self) -> None:
        self.operations += self._open.values()
        self._open.clear()

    def on_forced_recovery(self, agreed: Index) -> None:
        self._recovery_points.append(self.reply_checker.on_forced_recovery(agreed))

    def histories_to_check(self) -> Iterator[Sequence[KeyOperation]]:
        """What was seen up to each forced configuration, and at last all that is not void.

        Unknown writes that no node ever applied are left out: they took no effect, or the reads
        that saw one have no order; and each of them would double the search.
        """
        operations: Sequence[KeyOperation] = [
            operation
            for operation in self.operations
            if operation.returned is not None
            or self.reply_checker.may_be_applied(operation.command.argument)
            or any(
                token_of(operation.command.argument) in cut.applied for cut in self._recovery_points
            )
        ]
        for cut in self._recovery_points:
            yield [seen for one in operations if (seen := _before_recovery(cut, one)) is not None]
            operations = [
                left for one in operations if (left := _after_recovery(cut, one)) is not None
            ]
        yield operations


def _before_recovery(cut: RecoveryPoint, operation: KeyOperation) -> KeyOperation | None:
    """As it stood at that moment: what was not answered by then never was."""
    if operation.invoked > cut.position:
        return None
    if operation.returned is not None and operation.returned <= cut.position:
        return operation
    token = token_of(operation.command.argument)
    return None if token and token not in cut.applied else _without_reply(operation)


def _after_recovery(cut: RecoveryPoint, operation: KeyOperation) -> KeyOperation | None:
    is_known = operation.returned is not None and operation.returned <= cut.known_until
    if operation.invoked > cut.position or is_known:
        return operation
    token = token_of(operation.command.argument)
    if token:
        return None if token in cut.discarded else operation
    return _without_reply(operation)


def _without_reply(operation: KeyOperation) -> KeyOperation | None:
    if operation.command.verb is Verb.GET:
        return None
    return attrs.evolve(operation, returned=None, result=None)
