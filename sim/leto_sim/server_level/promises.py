"""What clients were told is true.

Each write that can be told from others bears a token of its own, such as `<c1.7>`. The log is read
as bytes, so that no code of the server has to be believed.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Final, Literal, TypeAlias

import attrs

from leto.kv import command_in
from leto.kv.requests.envelope import COMPARE
from leto.log_words import CLOCK, LEVEL
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index, Micros
from leto.resp import Request
from leto_sim.checkers.state_machine import shown
from leto_sim.result import PropertyViolated
from leto_sim.server_level.key_comparison import requests_of
from leto_sim.server_level.server_log import TOKEN, stamp_of
from leto_sim.world.time import SECOND, duration

ACKNOWLEDGED_SURVIVES: Final = "acknowledged writes survive"
REFUSED_NEVER_APPLIED: Final = "refused writes are never applied"
NOTHING_INVENTED: Final = "only what was asked for is applied, once"
NOTHING_LATE: Final = "fifteen seconds after it was sent, a write is in the log or never will be"
FINAL_AFTER_US: Final = 15 * SECOND
PROGRESS: Final = b"progress"
"""The key that the run itself writes, to see whether anything can be written."""

_OF_NODES: Final = frozenset({LEVEL, CLOCK, COMPARE})  # what they have the log say themselves

_NOWHERE: Final[tuple[int, bytes | None]] = (-1, None)  # in the log

Kind: TypeAlias = Literal["write", "read", "stale read"]


def token_of(value: object) -> bytes | None:
    found = TOKEN.match(value) if isinstance(value, bytes) else None
    return None if found is None else found.group()


class Fate(Enum):
    OPEN = "open"
    ACKNOWLEDGED = "acknowledged"
    REFUSED = "certainly not applied"
    UNKNOWN = "unknown"


@attrs.frozen(kw_only=True)
class Cut:
    """A quorum is given up. Places are those of the clients' history."""

    at: int
    known_until: int  # what was answered by then rests on nothing that is void
    applied: frozenset[bytes]  # tokens, by then
    void: frozenset[bytes]  # tokens among them


class Promises:
    """`tokens_in` finds the tokens in an entry's data; without tokens, the log breaks no promise."""

    def __init__(self, tokens_in: Callable[[bytes], Sequence[bytes]] = TOKEN.findall) -> None:
        self._tokens_in = tokens_in
        self.stamp_ms = 0  # the latest that any node has applied
        self.place: Callable[[], int] = int  # the latest in the clients' history
        self.has_forced = False  # a quorum was given up, and sessions with it, perhaps
        # What every machine's monotonic clock shows: by the slowest one nothing is late.
        self.clocks: Callable[[], Sequence[Micros]] = tuple
        self.final_after: Index | None = None  # behind it the log gets nothing from clients
        self.scripts: dict[bytes, Request] = {}  # by the tokens in their replies
        self._asked: dict[bytes, Sequence[Micros]] = {}  # when, by those clocks
        self._written: dict[EntryId, Sequence[Micros]] = {}  # when a log had it first
        self._fates: dict[bytes, Fate] = {}
        self._applied: dict[bytes, Index] = {}  # in the order of the log
        self.places: dict[bytes, int] = {}  # which of all tokens in the log each is
        # Acknowledged, and not seen in the log: a server answers as it applies, and says what
        # it has applied a moment later.
        self._owed: dict[bytes, None] = {}
        self._void: dict[bytes, None] = {}  # were applied, and given up with a quorum
        self._read_until: Index = 0
        self._read: list[tuple[Index, int]] = []  # when, in the clients' history

    def asked(self, token: bytes) -> None:
        assert token not in self._fates, f"{token!r} is used twice"
        self._fates[token], self._asked[token] = Fate.OPEN, self.clocks()

    def script(self, text: bytes, arguments: Request) -> tuple[bytes, Request]:
        """A script, and the token that is its first argument and is to stand in its reply."""
        token = b"<script.%d>" % len(self.scripts)
        request = (b"EVAL", text, b"0", token, *arguments)
        self.scripts[token] = request
        self.asked(token)
        return token, request

    def written(self, entries: Iterable[Entry]) -> None:
        """A node puts these into its log."""
        for entry in entries:
            if entry.id not in self._written:
                self._written[entry.id] = self.clocks()

    def told(self, token: bytes, fate: Fate) -> None:
        self._fates[token] = fate
        is_applied = token in self._applied or token in self._void
        if fate is Fate.ACKNOWLEDGED and not is_applied:
            self._owed[token] = None
        if fate is Fate.REFUSED and is_applied:
            raise PropertyViolated(REFUSED_NEVER_APPLIED, f"{token!r} was refused, and is applied")

    def applied(self, entries: Iterable[Entry]) -> None:
        """A node has applied these. Of each index the first application is read."""
        for entry in entries:
            index = entry.id.index
            if index > self._read_until:
                self._read_until = index
                self._read.append((index, self.place()))
                if isinstance(entry.payload, Command):
                    self.stamp_ms = max(self.stamp_ms, stamp_of(entry.payload.data))
                    for token in self._tokens_in(entry.payload.data):
                        self._note(token, entry.id)
                    if self.final_after is not None and index > self.final_after:
                        self._check_final(entry.id, entry.payload.data)

    def _check_final(self, entry_id: EntryId, data: bytes) -> None:
        for request in map(command_in, requests_of(data)):
            if request[0] not in _OF_NODES and PROGRESS not in request:
                what = f"{shown(b' '.join(request))} is at {entry_id}, and all clients have been silent"
                raise PropertyViolated(NOTHING_LATE, f"{what} for {duration(FINAL_AFTER_US)}")

    def _note(self, token: bytes, entry_id: EntryId) -> None:
        fate, index = self._fates.get(token), entry_id.index
        if fate is None:
            raise PropertyViolated(NOTHING_INVENTED, f"no client asked for {token!r}")
        if fate is Fate.REFUSED:
            what = f"{token!r} was refused, and is applied at {index}"
            raise PropertyViolated(REFUSED_NEVER_APPLIED, what)
        if token in self._applied or token in self._void:
            what = f"{token!r} is applied at {index}, after {self._applied.get(token)}"
            raise PropertyViolated(NOTHING_INVENTED, what)
        times = zip(self._asked[token], self._written.get(entry_id, ()), strict=False)
        late_us = min([written - asked for asked, written in times], default=0)
        if late_us > FINAL_AFTER_US:
            what = f"{token!r} enters the log at {entry_id}, {duration(late_us)} after it was sent"
            raise PropertyViolated(NOTHING_LATE, what)
        self._applied[token] = index
        self.places[token] = len(self.places)
        self._owed.pop(token, None)

    def forced(self, agreed: Index) -> Cut:
        """What lies beyond that index is given up, with a quorum."""
        at = self.place()
        void = [token for token, index in self._applied.items() if index > agreed]
        first_void = next((place for index, place in self._read if index > agreed), at)
        applied = frozenset(self._applied)
        for token in void:
            del self._applied[token], self.places[token]
            self._void[token] = None
        self._read = [read for read in self._read if read[0] <= agreed]
        self._read_until = min(self._read_until, agreed)
        self.has_forced = True
        return Cut(at=at, known_until=first_void, applied=applied, void=frozenset(void))

    def settle(self) -> None:
        for token in self._owed:
            what = f"{token!r} was acknowledged, and no node has applied it"
            raise PropertyViolated(ACKNOWLEDGED_SURVIVES, what)

    def may_be_applied(self, argument: bytes) -> bool:
        """Whether a write of this argument was applied; if it bears no token, perhaps."""
        token = token_of(argument)
        return token is None or token in self._applied


@attrs.define(eq=False)
class Act:
    kind: Kind
    connection: int
    token: bytes | None = None  # what is written, or was read; None: nothing
    is_answered: bool = False

    def ended(self, fate: Fate, value: object) -> None:
        self.is_answered = fate is Fate.ACKNOWLEDGED
        if self.is_answered and self.kind != "write":
            self.token = token_of(value)


class ClientOrder:
    """What one client did with keys that are only ever SET, in the order in which it asked.

    A read sees the client's earlier writes and what its earlier reads saw, or something later; a
    stale read, what was seen on its connection. (A history lets a pipeline's commands overlap.)
    """

    def __init__(self, client: str) -> None:
        self._client = client
        self._acts: dict[bytes, list[Act]] = {}  # by key

    def asked(self, key: bytes, kind: Kind, connection: int, token: bytes | None = None) -> Act:
        act = Act(kind, connection, token)
        self._acts.setdefault(key, []).append(act)
        return act

    def check(self, place_of: Callable[[bytes], int | None]) -> None:
        for acts in self._acts.values():
            seen = _NOWHERE  # the latest place that earlier acts showed, and what stands there
            seen_here, connection = _NOWHERE, 0  # the same, on one connection
            asked_later = {act.token for act in acts if act.kind == "write"}
            for act in acts:
                if act.connection != connection:
                    seen_here, connection = _NOWHERE, act.connection
                if act.kind == "write":
                    asked_later.discard(act.token)
                place = _NOWHERE[0] if act.token is None else place_of(act.token)
                if place is None or not act.is_answered:
                    continue  # other rules complain of what is in no log
                least, known = seen_here if act.kind == "stale read" else seen
                if place < least or (act.kind != "write" and act.token in asked_later):
                    what = f"{self._client}: {act.kind} of {act.token!r} out of order"
                    what += "" if known is None else f", behind {known!r}"
                    raise PropertyViolated("a client's commands take effect in its order", what)
                seen, seen_here = max(seen, (place, act.token)), max(seen_here, (place, act.token))
