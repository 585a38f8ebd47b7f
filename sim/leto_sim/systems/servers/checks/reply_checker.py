"""Checks that the replies to writes agree with what the log contains.

Each distinguishable write carries a unique string, its *token*, such as `<c1.7>`.

The checker searches the raw bytes of log entries for tokens, so that it does not depend on the
server's own code.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from functools import partial
from typing import Final

import attrs

from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index, Micros
from leto.resp import Request
from leto_sim.systems.servers.checks.server_log import TOKEN, timestamp_of
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND, format_duration

ACKNOWLEDGED_SURVIVES: Final = "acknowledged writes survive"
REFUSED_NEVER_APPLIED: Final = "rejected writes are never applied"
ONLY_REQUESTED_APPLIED: Final = "only writes sent by clients are applied, each at most once"
IN_CLIENT_ORDER: Final = "a client's commands take effect in the order they were sent"
NO_LATE_WRITES: Final = "a write enters the log within 15 seconds or never"
WRITE_DEADLINE_US: Final = 15 * SECOND


def token_of(value: object) -> bytes | None:
    """Return the token at the start of `value`, or None if there is none."""
    match = TOKEN.match(value) if isinstance(value, bytes) else None
    return None if match is None else match.group()


class RequestOutcome(Enum):
    """A client's knowledge of whether its request was executed."""

    OPEN = "open"
    ACKNOWLEDGED = "acknowledged"
    REJECTED = "certainly not applied"
    UNKNOWN = "unknown"


@attrs.frozen(kw_only=True)
class RecoveryPoint:
    """A forced recovery. Its positions refer to the clients' history."""

    position: int
    unaffected_until: int  # replies up to this position depend on no discarded entry
    applied: frozenset[bytes]  # the tokens that were applied before the recovery
    discarded: set[bytes]  # the applied tokens that the recovery discarded for good


class ReplyChecker:
    """A checker that acknowledged writes are applied once, and rejected writes never.

    `tokens_in` extracts the tokens from an entry's data. Writes without a token are not checked.
    """

    def __init__(self, tokens_in: Callable[[bytes], Sequence[bytes]] = TOKEN.findall) -> None:
        """Create a checker that has seen no writes.

        The run replaces the placeholders `history_position` and `clocks`. It also uses this checker
        to find late writes: those that enter the log more than `WRITE_DEADLINE_US` after they were
        sent. A forced recovery rebuilds a cluster that has lost its quorum, and may discard
        committed entries.
        """
        self._tokens_in = tokens_in
        self.latest_timestamp_ms = 0  # the highest timestamp of any applied entry
        # Returns the number of invocations and returns in the clients' history so far.
        self.history_position: Callable[[], int] = int
        self.has_forced_recovery = False  # if so, writes and sessions may have been lost
        # Returns the reading of every host's monotonic clock. Clocks drift, so a write counts as
        # late only if every clock shows that its deadline has passed.
        self.clocks: Callable[[], Sequence[Micros]] = tuple
        self.scripts: dict[bytes, Request] = {}  # EVAL requests to verify, by their token
        # For each token, the clock readings at sending, or when a program has stopped waiting.
        self._sent_at: dict[bytes, Sequence[Micros]] = {}
        self._written_at: dict[EntryId, Sequence[Micros]] = {}  # clock readings at the first write
        self._outcomes: dict[bytes, RequestOutcome] = {}
        self._applied: dict[bytes, Index] = {}  # each token's log index, in log order
        self.log_positions: dict[bytes, int] = {}  # each token's rank among all applied tokens
        # For each token: `history_position()` when its write was first applied.
        self.history_positions: dict[bytes, int] = {}
        # The tokens of writes that are acknowledged, but not seen in the log yet. A server replies
        # while it applies an entry, before the checker learns of that entry.
        self._awaiting_apply: dict[bytes, None] = {}
        self._discarded: dict[bytes, None] = {}  # applied, then lost in a forced recovery
        # The discarded writes that were not acknowledged yet, with the recovery that lost them. A
        # surviving follower still has such a write, and forwards it again to the new leader.
        self._resendable: dict[bytes, RecoveryPoint] = {}
        self.checked_index: Index = 0  # the last entry that any node has applied
        self._rejected_at: dict[bytes, Index] = {}  # `checked_index` at each rejection
        # For each applied entry: its index, and `history_position()` when it was first applied.
        self._applied_positions: list[tuple[Index, int]] = []

    def on_request(self, token: bytes) -> None:
        """Record that a client is sending the write with this token."""
        assert token not in self._outcomes, f"the token {token!r} must identify only one write"
        self._outcomes[token], self._sent_at[token] = RequestOutcome.OPEN, self.clocks()

    def on_program_request(self, token: bytes) -> Callable[[], None]:
        """Record a program's write. It has no timeout, so it is not late while the program waits.

        Call the returned function if the program's process ends.
        """
        self.on_request(token)
        del self._sent_at[token]
        return partial(self._start_deadline, token)

    def _start_deadline(self, token: bytes) -> None:
        if token not in self._sent_at:
            self._sent_at[token] = self.clocks()

    def register_script(self, text: bytes, arguments: Request) -> tuple[bytes, Request]:
        """Return a new token and an EVAL request that has it as its first argument.

        The script must include the token in its reply.
        """
        token = b"<script.%d>" % len(self.scripts)
        request = (b"EVAL", text, b"0", token, *arguments)
        self.scripts[token] = request
        self.on_request(token)
        return token, request

    def on_written(self, entries: Iterable[Entry]) -> None:
        """Record the time at which each entry is first written to any node's log."""
        for entry in entries:
            if entry.id not in self._written_at:
                self._written_at[entry.id] = self.clocks()

    def on_outcome(self, token: bytes, outcome: RequestOutcome) -> None:
        """Record the outcome that a client saw, and check that a rejected write was not applied."""
        self._outcomes[token] = outcome
        self._start_deadline(token)
        is_applied = token in self._applied or token in self._discarded
        if outcome is RequestOutcome.ACKNOWLEDGED and not is_applied:
            self._awaiting_apply[token] = None
        if outcome is RequestOutcome.REJECTED and is_applied:
            raise PropertyViolated(REFUSED_NEVER_APPLIED, f"{token!r} was rejected, but is applied")
        if outcome is RequestOutcome.REJECTED:
            self._rejected_at[token] = self.checked_index

    def on_applied(self, entries: Iterable[Entry]) -> None:
        """Check the tokens in each entry when the first node applies it.

        Also record how long the clients' history was at that moment.
        """
        for entry in entries:
            index = entry.id.index
            if index > self.checked_index:
                self.checked_index = index
                self._applied_positions.append((index, self.history_position()))
                if isinstance(entry.payload, Command):
                    self.latest_timestamp_ms = max(
                        self.latest_timestamp_ms, timestamp_of(entry.payload.data)
                    )
                    for token in self._tokens_in(entry.payload.data):
                        self._on_token_applied(token, entry.id)

    def _on_token_applied(self, token: bytes, entry_id: EntryId) -> None:
        """Check that an applied write was requested, not rejected, not duplicated and not late.

        It is late if it entered a log more than `WRITE_DEADLINE_US` after it was sent, by every
        host's clock. `_sent_at` and `_written_at` have one reading per clock. `_discarded` has the
        tokens that were applied and then lost in a forced recovery.
        """
        outcome, index = self._outcomes.get(token), entry_id.index
        if outcome is None:
            raise PropertyViolated(ONLY_REQUESTED_APPLIED, f"no client sent the write {token!r}")
        if outcome is RequestOutcome.REJECTED:
            message = f"{token!r} was rejected, but is applied at {index}"
            raise PropertyViolated(REFUSED_NEVER_APPLIED, message)
        if (recovery := self._resendable.pop(token, None)) is not None:
            recovery.discarded.remove(token)
            del self._discarded[token]
        if token in self._discarded:
            message = f"{token!r} was acknowledged and lost in a forced recovery, but is applied again at index {index}"
            raise PropertyViolated(ONLY_REQUESTED_APPLIED, message)
        if token in self._applied:
            message = f"{token!r} is applied twice: at index {index}, and before that at {self._applied[token]}"
            raise PropertyViolated(ONLY_REQUESTED_APPLIED, message)
        sent_and_written_times = zip(
            self._sent_at.get(token, ()), self._written_at.get(entry_id, ()), strict=False
        )
        delay_us = min([written - sent for sent, written in sent_and_written_times], default=0)
        if delay_us > WRITE_DEADLINE_US:
            message = f"{token!r} enters the log at {entry_id}, {format_duration(delay_us)} after it was sent"
            raise PropertyViolated(NO_LATE_WRITES, message)
        self._applied[token] = index
        self.log_positions[token] = len(self.log_positions)
        self.history_positions[token] = self.history_position()
        self._awaiting_apply.pop(token, None)

    def on_forced_recovery(self, last_kept_index: Index) -> RecoveryPoint:
        """Discard the writes after `last_kept_index`, and return a record of the recovery.

        A forced recovery rebuilds a cluster that has lost its quorum, and may lose committed
        entries. A position here is an index into the clients' history of invocations and returns.
        Replies from before the first discarded entry was applied are unaffected. A later rejection
        is void, because that entry may have replaced a write that the survivor still has.
        """
        for token, index in self._rejected_at.items():
            if index > last_kept_index and self._outcomes[token] is RequestOutcome.REJECTED:
                self._outcomes[token] = RequestOutcome.UNKNOWN
        position = self.history_position()
        discarded = [token for token, index in self._applied.items() if index > last_kept_index]
        first_discarded_position = next(
            (
                applied_position
                for index, applied_position in self._applied_positions
                if index > last_kept_index
            ),
            position,
        )
        recovery = RecoveryPoint(
            position=position,
            unaffected_until=first_discarded_position,
            applied=frozenset(self._applied),
            discarded=set(discarded),
        )
        for token in discarded:
            del self._applied[token], self.log_positions[token]
            self._discarded[token] = None
            if self._outcomes[token] is not RequestOutcome.ACKNOWLEDGED:
                self._resendable[token] = recovery
        self._applied_positions = [
            pair for pair in self._applied_positions if pair[0] <= last_kept_index
        ]
        self.checked_index = min(self.checked_index, last_kept_index)
        self.has_forced_recovery = True
        return recovery

    def check_acknowledged_applied(self) -> None:
        """Raise a violation if any acknowledged write has not been applied."""
        for token in self._awaiting_apply:
            message = f"{token!r} was acknowledged, but no node has applied it"
            raise PropertyViolated(ACKNOWLEDGED_SURVIVES, message)

    def may_be_applied(self, argument: bytes) -> bool:
        """Return whether the write of `argument` was applied, or True if it has no token."""
        token = token_of(argument)
        return token is None or token in self._applied
