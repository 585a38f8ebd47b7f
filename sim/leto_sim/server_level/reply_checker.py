"""What clients were told is true.

Each write that can be told from others bears a token of its own, such as `<c1.7>`. The log is read
as bytes, so that no code of the server has to be believed.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Final, Literal, TypeAlias

import attrs

from leto.control_commands import CLOCK, LEVEL
from leto.kv import unwrap_envelope
from leto.kv.requests.envelope import COMPARE
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index, Micros
from leto.resp import Request
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.result import PropertyViolated
from leto_sim.server_level.key_comparison import client_requests_in
from leto_sim.server_level.server_log import TOKEN, stamp_of
from leto_sim.world.time import SECOND, format_duration

ACKNOWLEDGED_SURVIVES: Final = "acknowledged writes survive"
REFUSED_NEVER_APPLIED: Final = "refused writes are never applied"
ONLY_REQUESTED_APPLIED: Final = "only what was asked for is applied, once"
NO_LATE_WRITES: Final = "fifteen seconds after it was sent, a write is in the log or never will be"
FINAL_AFTER_US: Final = 15 * SECOND
PROGRESS_KEY: Final = b"progress"
"""The key that the run itself writes, to see whether anything can be written."""

_CONTROL_COMMANDS: Final = frozenset(
    {LEVEL, CLOCK, COMPARE}
)  # what they have the log say themselves

_NOT_IN_LOG: Final[tuple[int, bytes | None]] = (-1, None)  # in the log

AccessKind: TypeAlias = Literal["write", "read", "stale read"]


def token_of(value: object) -> bytes | None:
    found = TOKEN.match(value) if isinstance(value, bytes) else None
    return None if found is None else found.group()


class RequestOutcome(Enum):
    OPEN = "open"
    ACKNOWLEDGED = "acknowledged"
    REJECTED = "certainly not applied"
    UNKNOWN = "unknown"


@attrs.frozen(kw_only=True)
class RecoveryPoint:
    """A quorum is given up. Places are those of the clients' history."""

    position: int
    known_until: int  # what was answered by then rests on nothing that is void
    applied: frozenset[bytes]  # tokens, by then
    discarded: frozenset[bytes]  # tokens among them


class ReplyChecker:
    """`tokens_in` finds the tokens in an entry's data; without tokens, the log breaks no promise."""

    def __init__(self, tokens_in: Callable[[bytes], Sequence[bytes]] = TOKEN.findall) -> None:
        self._tokens_in = tokens_in
        self.stamp_ms = 0  # the latest that any node has applied
        self.history_position: Callable[[], int] = int  # the latest in the clients' history
        self.has_forced_recovery = False  # a quorum was given up, and sessions with it, perhaps
        # What every machine's monotonic clock shows: by the slowest one nothing is late.
        self.clocks: Callable[[], Sequence[Micros]] = tuple
        self.final_after_index: Index | None = None  # behind it the log gets nothing from clients
        self.scripts: dict[bytes, Request] = {}  # by the tokens in their replies
        self._sent_at: dict[bytes, Sequence[Micros]] = {}  # when, by those clocks
        self._written_at: dict[EntryId, Sequence[Micros]] = {}  # when a log had it first
        self._outcomes: dict[bytes, RequestOutcome] = {}
        self._applied: dict[bytes, Index] = {}  # in the order of the log
        self.log_positions: dict[bytes, int] = {}  # which of all tokens in the log each is
        # Acknowledged, and not seen in the log: a server answers as it applies, and says what
        # it has applied a moment later.
        self._awaiting_apply: dict[bytes, None] = {}
        self._discarded: dict[bytes, None] = {}  # were applied, and given up with a quorum
        self._checked_index: Index = 0
        self._applied_positions: list[tuple[Index, int]] = []  # when, in the clients' history

    def on_request(self, token: bytes) -> None:
        assert token not in self._outcomes, f"{token!r} is used twice"
        self._outcomes[token], self._sent_at[token] = RequestOutcome.OPEN, self.clocks()

    def register_script(self, text: bytes, arguments: Request) -> tuple[bytes, Request]:
        """A script, and the token that is its first argument and is to stand in its reply."""
        token = b"<script.%d>" % len(self.scripts)
        request = (b"EVAL", text, b"0", token, *arguments)
        self.scripts[token] = request
        self.on_request(token)
        return token, request

    def on_written(self, entries: Iterable[Entry]) -> None:
        """A node puts these into its log."""
        for entry in entries:
            if entry.id not in self._written_at:
                self._written_at[entry.id] = self.clocks()

    def on_outcome(self, token: bytes, fate: RequestOutcome) -> None:
        self._outcomes[token] = fate
        is_applied = token in self._applied or token in self._discarded
        if fate is RequestOutcome.ACKNOWLEDGED and not is_applied:
            self._awaiting_apply[token] = None
        if fate is RequestOutcome.REJECTED and is_applied:
            raise PropertyViolated(REFUSED_NEVER_APPLIED, f"{token!r} was refused, and is applied")

    def on_applied(self, entries: Iterable[Entry]) -> None:
        """A node has applied these. Of each index the first application is read."""
        for entry in entries:
            index = entry.id.index
            if index > self._checked_index:
                self._checked_index = index
                self._applied_positions.append((index, self.history_position()))
                if isinstance(entry.payload, Command):
                    self.stamp_ms = max(self.stamp_ms, stamp_of(entry.payload.data))
                    for token in self._tokens_in(entry.payload.data):
                        self._on_token_applied(token, entry.id)
                    if self.final_after_index is not None and index > self.final_after_index:
                        self._check_final(entry.id, entry.payload.data)

    def _check_final(self, entry_id: EntryId, data: bytes) -> None:
        for request in map(unwrap_envelope, client_requests_in(data)):
            if request[0] not in _CONTROL_COMMANDS and PROGRESS_KEY not in request:
                what = f"{format_bytes(b' '.join(request))} is at {entry_id}, and all clients have been silent"
                raise PropertyViolated(
                    NO_LATE_WRITES, f"{what} for {format_duration(FINAL_AFTER_US)}"
                )

    def _on_token_applied(self, token: bytes, entry_id: EntryId) -> None:
        fate, index = self._outcomes.get(token), entry_id.index
        if fate is None:
            raise PropertyViolated(ONLY_REQUESTED_APPLIED, f"no client asked for {token!r}")
        if fate is RequestOutcome.REJECTED:
            what = f"{token!r} was refused, and is applied at {index}"
            raise PropertyViolated(REFUSED_NEVER_APPLIED, what)
        if token in self._applied or token in self._discarded:
            what = f"{token!r} is applied at {index}, after {self._applied.get(token)}"
            raise PropertyViolated(ONLY_REQUESTED_APPLIED, what)
        times = zip(self._sent_at[token], self._written_at.get(entry_id, ()), strict=False)
        late_us = min([written - asked for asked, written in times], default=0)
        if late_us > FINAL_AFTER_US:
            what = f"{token!r} enters the log at {entry_id}, {format_duration(late_us)} after it was sent"
            raise PropertyViolated(NO_LATE_WRITES, what)
        self._applied[token] = index
        self.log_positions[token] = len(self.log_positions)
        self._awaiting_apply.pop(token, None)

    def on_forced_recovery(self, agreed: Index) -> RecoveryPoint:
        """What lies beyond that index is given up, with a quorum."""
        at = self.history_position()
        void = [token for token, index in self._applied.items() if index > agreed]
        first_void = next((place for index, place in self._applied_positions if index > agreed), at)
        applied = frozenset(self._applied)
        for token in void:
            del self._applied[token], self.log_positions[token]
            self._discarded[token] = None
        self._applied_positions = [read for read in self._applied_positions if read[0] <= agreed]
        self._checked_index = min(self._checked_index, agreed)
        self.has_forced_recovery = True
        return RecoveryPoint(
            position=at, known_until=first_void, applied=applied, discarded=frozenset(void)
        )

    def check_acknowledged_applied(self) -> None:
        for token in self._awaiting_apply:
            what = f"{token!r} was acknowledged, and no node has applied it"
            raise PropertyViolated(ACKNOWLEDGED_SURVIVES, what)

    def may_be_applied(self, argument: bytes) -> bool:
        """Whether a write of this argument was applied; if it bears no token, perhaps."""
        token = token_of(argument)
        return token is None or token in self._applied


@attrs.define(eq=False)
class KeyAccess:
    kind: AccessKind
    connection: int
    token: bytes | None = None  # what is written, or was read; None: nothing
    is_acknowledged: bool = False

    def on_outcome(self, fate: RequestOutcome, value: object) -> None:
        self.is_acknowledged = fate is RequestOutcome.ACKNOWLEDGED
        if self.is_acknowledged and self.kind != "write":
            self.token = token_of(value)


class ClientOrderChecker:
    """What one client did with keys that are only ever SET, in the order in which it asked.

    A read sees the client's earlier writes and what its earlier reads saw, or something later; a
    stale read, what was seen on its connection. (A history lets a pipeline's commands overlap.)
    """

    def __init__(self, client: str) -> None:
        self._client = client
        self._accesses: dict[bytes, list[KeyAccess]] = {}  # by key

    def record_access(
        self, key: bytes, kind: AccessKind, connection: int, token: bytes | None = None
    ) -> KeyAccess:
        act = KeyAccess(kind, connection, token)
        self._accesses.setdefault(key, []).append(act)
        return act

    def check(self, place_of: Callable[[bytes], int | None]) -> None:
        for acts in self._accesses.values():
            seen = _NOT_IN_LOG  # the latest place that earlier acts showed, and what stands there
            seen_here, connection = _NOT_IN_LOG, 0  # the same, on one connection
            asked_later = {act.token for act in acts if act.kind == "write"}
            for act in acts:
                if act.connection != connection:
                    seen_here, connection = _NOT_IN_LOG, act.connection
                if act.kind == "write":
                    asked_later.discard(act.token)
                place = _NOT_IN_LOG[0] if act.token is None else place_of(act.token)
                if place is None or not act.is_acknowledged:
                    continue  # other rules complain of what is in no log
                least, known = seen_here if act.kind == "stale read" else seen
                if place < least or (act.kind != "write" and act.token in asked_later):
                    what = f"{self._client}: {act.kind} of {act.token!r} out of order"
                    what += "" if known is None else f", behind {known!r}"
                    raise PropertyViolated("a client's commands take effect in its order", what)
                seen, seen_here = max(seen, (place, act.token)), max(seen_here, (place, act.token))
