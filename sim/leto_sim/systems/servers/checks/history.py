"""The history of client operations, for the linearizability check at the end of a run.

A forced recovery, after the loss of a quorum, may discard writes and so splits the history in two.

The first part ends at the recovery. The second begins with the operations that the survivor's log
kept.
"""

from collections.abc import Callable, Iterator, Sequence

import attrs

from leto.raft.types import Index, Micros
from leto_sim.lincheck.model import Operation
from leto_sim.lincheck.strings import KeyCommand, KeyOperation, KeyReply, UnknownReply, Verb
from leto_sim.systems.servers.checks.reply_checker import (
    RecoveryPoint,
    ReplyChecker,
    RequestOutcome,
    token_of,
)


class History:
    """All operations on all keys, with their invocations and returns in one total order.

    A position is an index into that order.
    """

    def __init__(self, reply_checker: ReplyChecker, now: Callable[[], Micros] = int) -> None:
        """Create an empty history. `now` returns the simulated time."""
        self.reply_checker = reply_checker
        reply_checker.history_position = lambda: self.position
        self.operations: list[KeyOperation] = []  # finished, except for rejected ones
        self.times_us: list[Micros] = [0]  # the time of each position in the total order
        self.given_up_us: dict[int, Micros] = {}  # when UNKNOWN came, by invocation position
        self._now = now
        self._open: dict[int, KeyOperation] = {}  # by invocation position
        self._recovery_points: list[RecoveryPoint] = []

    @property
    def position(self) -> int:
        """The position of the latest invocation or return."""
        return len(self.times_us) - 1

    def begin_operation(self, key: bytes, command: KeyCommand, client: str = "") -> int:
        """Record an invocation, and return its position, which identifies the operation."""
        self.times_us.append(self._now())
        self._open[self.position] = Operation(
            key=key, command=command, invoked=self.position, client=client
        )
        return self.position

    def end_operation(self, invoked: int, outcome: RequestOutcome, result: KeyReply = None) -> None:
        """Record the outcome of the operation that was invoked at position `invoked`."""
        operation = self._open.pop(invoked)
        if outcome is RequestOutcome.ACKNOWLEDGED:
            self.times_us.append(self._now())
            operation = attrs.evolve(operation, returned=self.position, result=result)
        elif outcome is RequestOutcome.UNKNOWN:
            self.given_up_us[invoked] = self._now()
        if outcome is not RequestOutcome.REJECTED:
            self.operations.append(operation)

    def close(self) -> None:
        """Add the operations that are still open to the history, with unknown outcomes."""
        self.operations += self._open.values()
        self._open.clear()

    def on_forced_recovery(self, last_kept_index: Index) -> None:
        """Record a forced recovery, which discards the log entries after `last_kept_index`."""
        self._recovery_points.append(self.reply_checker.on_forced_recovery(last_kept_index))

    def histories_to_check(self) -> Iterator[Sequence[KeyOperation]]:
        """Yield the history up to each forced recovery, and finally the history that survived.

        Writes with an unknown outcome that no node applied are omitted. Each would double the
        search, and a read that saw such a write still fails the check.
        """
        operations: Sequence[KeyOperation] = [
            operation
            for operation in self.operations
            if operation.returned is not None
            or self.reply_checker.may_be_applied(operation.command.argument)
            or any(
                token_of(operation.command.argument) in recovery.applied
                for recovery in self._recovery_points
            )
        ]
        for recovery in self._recovery_points:
            yield [
                before
                for recorded in operations
                if (before := _as_known_at_recovery(recovery, recorded)) is not None
            ]
            operations = [
                after
                for recorded in operations
                if (after := _as_kept_after_recovery(recovery, recorded)) is not None
            ]
        yield operations

    def narrow_to_log(self, operations: Sequence[KeyOperation]) -> Sequence[KeyOperation]:
        """Let each write with an unknown outcome end when it was first applied.

        The result is much easier to search. If it is linearizable, then so are `operations`.
        """
        positions = self.reply_checker.history_positions

        def narrow(operation: KeyOperation) -> KeyOperation:
            applied_at = positions.get(token_of(operation.command.argument) or b"")
            if operation.returned is not None or applied_at is None:
                return operation
            return attrs.evolve(operation, returned=applied_at, result=UnknownReply.REPLY)

        return [*map(narrow, operations)]


def _as_known_at_recovery(recovery: RecoveryPoint, operation: KeyOperation) -> KeyOperation | None:
    """Return the operation as it was known at the recovery, or None if it is irrelevant there.

    `invoked`, `returned` and `position` are indexes into the history's total order. An operation
    that was answered after the recovery counts as unanswered, or is omitted if it is a write that
    had not been applied by then.
    """
    if operation.invoked > recovery.position:
        return None
    if operation.returned is not None and operation.returned <= recovery.position:
        return operation
    token = token_of(operation.command.argument)
    return None if token and token not in recovery.applied else _with_unknown_outcome(operation)


def _as_kept_after_recovery(
    recovery: RecoveryPoint, operation: KeyOperation
) -> KeyOperation | None:
    """Return the operation as it counts after the recovery, or None if it was discarded.

    `invoked`, `returned` and `position` are indexes into the history's total order. Replies up to
    `unaffected_until` depend on no discarded entry. A later operation without a token may have
    depended on one, so its outcome becomes unknown.
    """
    is_unaffected = (
        operation.returned is not None and operation.returned <= recovery.unaffected_until
    )
    if operation.invoked > recovery.position or is_unaffected:
        return operation
    token = token_of(operation.command.argument)
    if token:
        return None if token in recovery.discarded else operation
    return _with_unknown_outcome(operation)


def _with_unknown_outcome(operation: KeyOperation) -> KeyOperation | None:
    """Return a write with its outcome made unknown, or None for a read."""
    if operation.command.verb is Verb.GET:
        return None
    return attrs.evolve(operation, returned=None, result=None)
