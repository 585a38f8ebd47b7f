"""The record of a run: how many events, their digest, and if wanted all of them in words.

The canonical form of an event, a tuple of numbers and bytes, goes into the digest by which runs
are compared. Texts cost more than the simulation itself: a run that failed is run again, traced.
"""

import marshal
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from hashlib import blake2b
from itertools import groupby
from operator import attrgetter
from typing import Final, TypeAlias

import attrs

from leto.raft import events, messages
from leto.raft.actions import RoleName
from leto.raft.entries import Command, Entry
from leto.raft.events import CommandsProposed, Event, MessageReceived
from leto.raft.messages import AppendEntries, AppendEntriesResponse, Message
from leto.raft.status import Status
from leto.raft.traces import NameOf
from leto.raft.types import EntryId, Micros, NodeId
from leto_sim.result import TraceLine
from leto_sim.text_report import ClientOperation
from leto_sim.world.time import Scheduler

StateLabels: TypeAlias = tuple[tuple[str, str], ...]  # each node's name, and how it stands
CanonicalValue: TypeAlias = (
    int | float | bytes | str | tuple["CanonicalValue", ...] | None
)  # see `canonical`

TRACE_LINES = 60
DOWN: Final = "x"  # how a node stands that does not run
_LISTED_CHANGES_MAX = 3
_DIGEST_BYTES = 16
_DIGEST_BATCH_EVENTS = 256
# Of all that turns numbers and bytes into bytes the fastest. This version of it writes
# no references, and so the same for equal values, in every process and Python.
_MARSHAL_VERSION = 2
_ENTRY: Final = re.compile(r"\b(?:entry |(?=\d+@))(\d+)(?:@(\d+))?\b")  # as violations name them
KEY_PATTERN: Final = re.compile(r"'([^']+)' of database (\d+)")  # as violations name keys
_TOKEN: Final = re.compile(r"<[a-z0-9]+\.\d+>")  # in what a client writes


class Halted(Exception):
    """A traced run has come to the event at which its user wants to look around."""


class Journal:
    """A run's record. A traced one halts the run at the event `halt_at`, if it is set."""

    def __init__(
        self, scheduler: Scheduler, state_labels: Callable[[], StateLabels], *, traced: bool = False
    ) -> None:
        self._scheduler = scheduler
        self._state_labels = state_labels
        self.events = 0
        self.is_traced = traced
        self.halt_at: int | None = None
        self.listener: Callable[[TraceLine], None] | None = None  # hears every line of a trace
        # At which event each node's state machine was restored from a snapshot, in this life.
        self.restored_at_event: dict[str, int] = {}
        self._hasher = blake2b(digest_size=_DIGEST_BYTES)
        self._pending: list[tuple[Micros, CanonicalValue, CanonicalValue]] = []
        self._lines: list[TraceLine] = []  # all: a violation may be about what is long past
        # At which event each entry was first in a log, and the entry.
        self._written: dict[EntryId, tuple[int, Entry]] = {}

    @property
    def digest(self) -> str:
        hasher = self._hasher.copy()
        hasher.update(marshal.dumps(self._pending, _MARSHAL_VERSION))
        return hasher.hexdigest()

    @property
    def last_events(self) -> tuple[TraceLine, ...]:
        return tuple(self._lines[-TRACE_LINES:])

    def on_restored(self, node: str) -> None:
        self.restored_at_event[node] = self.events + 1  # an event is noted when it is over

    def record_event(self, where: CanonicalValue, what: CanonicalValue) -> None:
        self.events = number = self.events + 1
        self._pending.append((self._scheduler.now, where, what))
        if not number % _DIGEST_BATCH_EVENTS:
            self._hasher.update(marshal.dumps(self._pending, _MARSHAL_VERSION))
            self._pending.clear()

    def trace(self, text: str, steps: tuple[str, ...] = ()) -> None:
        """Remembers a line about the event noted last, in a traced run; `Halted` if it ends there."""
        now, lanes = self._scheduler.now, self._state_labels()
        if self._lines and self._lines[-1].state_labels == lanes:
            lanes = self._lines[-1].state_labels  # one for all lines between which nothing changes
        line = TraceLine(event=self.events, time_us=now, state_labels=lanes, text=text, steps=steps)
        self._lines.append(line)
        if self.listener is not None:
            self.listener(line)
        if self.halt_at is not None and self.events >= self.halt_at:
            raise Halted

    def on_entries_written(self, entries: Iterable[Entry], event: int) -> None:
        """A node of a traced run puts these into its log, at that event."""
        for entry in entries:
            self._written.setdefault(entry.id, (event, entry))

    def lines_about(self, told: str, asked: Iterable[ClientOperation]) -> tuple[TraceLine, ...]:
        """Where the entries and values that are named there were written, and this was asked for."""
        tokens, keys = _TOKEN.findall(told), [key for key, _ in KEY_PATTERN.findall(told)]
        places = {*self._lines_of_entries(told, keys), *map(self._line_of_request, asked)}
        places |= {self._find_line(re.escape(token)) for token in tokens}
        lines = [self._lines[place] for place in sorted(places) if place < len(self._lines)]
        names = [*tokens, *keys]
        return tuple(attrs.evolve(line, text=_relevant_part(names, line.text)) for line in lines)

    def describe_node_history(self, node: str) -> Iterator[str]:
        """The node's last roles and terms, and when its state came from a snapshot."""
        stood = groupby(self._lines, key=lambda line: dict(line.state_labels).get(node))
        changes = [f"{how} from event {next(lines).event}" for how, lines in stood if how]
        yield f"{node} was {', '.join(changes[-_LISTED_CHANGES_MAX:])}"
        if node in self.restored_at_event:
            yield f"{node} was restored from a snapshot at event {self.restored_at_event[node]}"

    def _lines_of_entries(self, told: str, keys: Iterable[str]) -> Iterator[int]:
        """Those that are named, and the last ones until then that wrote to these keys."""
        words = [f"\r\n{key}\r\n".encode() for key in keys]
        for index, term in _ENTRY.findall(told):
            until = [one for one in self._written if one.index <= int(index)]
            named = [e for e in until if e.index == int(index) and int(term or e.term) == e.term]
            writes = [[e for e in until if word in _data_of(self._written[e][1])] for word in words]
            for entry in {max(some) for some in (named, *writes) if some}:
                event = self._written[entry][0]
                yield bisect_left(self._lines, event, key=lambda line: line.event)

    def _line_of_request(self, asked: ClientOperation) -> int:
        """A core is told the request's number; of a server's client the time must do."""
        begin = bisect_left(self._lines, asked.invoked_us, key=lambda line: line.time_us)
        named = self._find_line(rf"#{asked.request_id}\b", begin)
        return named if named < len(self._lines) else begin

    def _find_line(self, pattern: str, begin: int = 0) -> int:
        """The place of the first line from there on that has this; behind the last one if none."""
        places, found = range(begin, len(self._lines)), re.compile(pattern).search
        return next((at for at in places if found(self._lines[at].text)), len(self._lines))

    def log_event(self, text: str, describe: Callable[[], str] | None = None) -> None:
        """Notes an event of the world, of which no node was told; `shown` has better words."""
        self.record_event("world", text)
        if self.is_traced:
            self.trace(f"* {text if describe is None else describe()}")


def _data_of(entry: Entry) -> bytes:
    return entry.payload.data if isinstance(entry.payload, Command) else b""


def _relevant_part(tokens: Iterable[str], text: str) -> str:
    """Of all that a client or server did at once, that which names one of these."""
    who, parts = text.partition(" ")[0], text.split("; ")
    named = [part.removeprefix(who + " ") for part in parts if any(one in part for one in tokens)]
    return f"{who} {'; '.join(named)}" if named else text


def canonical(value: object) -> CanonicalValue:
    """What happened as plain values: equal ones for equal values, in every process."""
    kind = type(value)
    return (_CANONICALIZERS.get(kind) or _build_canonicalizer(kind))(value)


def _build_canonicalizer(kind: type) -> Callable[..., CanonicalValue]:
    if issubclass(kind, Enum):
        _CANONICALIZERS[kind] = lambda value: value.name
        return _CANONICALIZERS[kind]
    assert attrs.has(kind), f"{kind} has no canonical form"
    name, fields = kind.__name__, [field.name for field in attrs.fields(kind) if field.eq]
    parts_of = attrgetter(*fields, "__class__", "__class__")  # a tuple also of a single field
    count = len(fields)

    def parse_blocking(value: object) -> CanonicalValue:
        parts = parts_of(value)[:count]
        return (name, *[part if type(part) in _SCALAR_TYPES else canonical(part) for part in parts])

    _CANONICALIZERS[kind] = parse_blocking
    return parse_blocking


_SCALAR_TYPES: Final = frozenset({int, bytes, str, bool, float, type(None)})
_CANONICALIZERS: Final[dict[type, Callable[..., CanonicalValue]]] = dict.fromkeys(
    _SCALAR_TYPES, lambda value: value
) | {
    tuple: lambda value: tuple([canonical(part) for part in value]),
    # By far the most frequent ones, by hand: the messages as `_build_canonicalizer` would do it.
    AppendEntries: lambda message: (
        "AppendEntries",
        message.term,
        message.round,
        (message.prev.index, message.prev.term),
        tuple(map(canonical, message.entries)) if message.entries else (),
        message.leader_commit,
        message.lease_us,
        message.frees_space,
    ),
    AppendEntriesResponse: lambda message: (
        "AppendEntriesResponse",
        message.term,
        message.round,
        message.match_index,
        message.conflict and canonical(message.conflict),
        message.is_lagging,
    ),
    EntryId: lambda value: (value.index, value.term),
    Entry: lambda entry: (
        entry.id.index,
        entry.id.term,
        entry.payload.data if type(entry.payload) is Command else canonical(entry.payload),
    ),
}


def format_state_label(status: Status | None, node_id: NodeId | None, *, is_paused: bool) -> str:
    """A node's role and term: `L3` leads term 3, `zf3` follows and is paused, `.` only starts.

    `n3` follows, and has no vote.
    """
    state = "."
    if status is not None:
        has_vote = node_id is not None and status.configuration.is_voter(node_id)
        is_silent = status.role is RoleName.FOLLOWER and not has_vote
        state = f"{'n' if is_silent else _ROLE_LETTERS[status.role]}{status.current_term}"
    return f"z{state}" if is_paused else state


def describe_event(event: Event, name_of: NameOf) -> str:
    """What happened to a node, as short as a line of a trace must be."""
    return _EVENT_FORMATTERS[type(event)](event, name_of)


def describe_message(message: Message) -> str:
    return _MESSAGE_FORMATTERS[type(message)](message, f"t{message.term}")


def _describe_entries(entries: tuple[Entry, ...]) -> str:
    if len(entries) <= 1:
        return "".join(str(entry.id) for entry in entries)
    return f"{entries[0].id}..{entries[-1].id}"


def _describe_append_response(message: AppendEntriesResponse, term: str) -> str:
    conflict = message.conflict
    if conflict is None:
        return f"appended {term} up to {message.match_index}"
    if conflict == messages.NO_SPACE:
        return f"no room {term} behind {message.match_index}"
    return f"not appended {term} after {conflict.rejected}, try {conflict.hint}"


def _format_vote(message: messages.PreVoteResponse | messages.RequestVoteResponse) -> str:
    return "granted" if message.vote_granted else "refused"


_ROLE_LETTERS: Final = {
    RoleName.FOLLOWER: "f",
    RoleName.PRE_CANDIDATE: "p",
    RoleName.CANDIDATE: "c",
    RoleName.LEADER: "L",
}

_EVENT_FORMATTERS: Final[dict[type[Event], Callable[..., str]]] = {
    MessageReceived: lambda e, name_of: f"< {name_of(e.sender)} {describe_message(e.message)}",
    events.TimerFired: lambda _, __: "timer",
    events.Written: lambda e, _: f"written {e.seq}",
    events.WriteFailed: lambda e, _: f"write failed: {e.reason}",
    events.Applied: lambda e, _: f"applied {e.index}",
    CommandsProposed: lambda e, _: "proposed " + ", ".join(f"#{p.request_id}" for p in e.proposals),
    events.ReadRequested: lambda e, _: f"read requested #{e.request_id}",
    events.ChangeRequested: lambda e, _: (
        f"change requested #{e.request_id} {', '.join(type(c).__name__ for c in e.changes)}"
    ),
    events.TransferRequested: lambda e, name_of: (
        f"transfer requested #{e.request_id} to {name_of(e.to) if e.to else 'anyone'}"
    ),
    events.ConfigurationForced: lambda e, name_of: (
        f"forced #{e.request_id} on {', '.join(map(name_of, e.survivors))}"
    ),
    events.PeerGone: lambda e, name_of: f"{name_of(e.node_id)} is gone",
    events.SplitApplied: lambda e, _: (
        f"applied {e.index}, which makes this node a voter of a new cluster"
    ),
    events.DiskSpaceChanged: lambda e, _: "disk has room" if e.has_room else "disk is full",
    events.SnapshotRequested: lambda e, _: f"snapshot requested #{e.request_id}",
    events.SnapshotTaken: lambda e, _: f"snapshot taken {e.last_included}",
    events.SnapshotRestored: lambda e, _: f"snapshot restored {e.last_included}",
    events.SnapshotChunkRead: lambda e, _: f"chunk read {e.offset}+{len(e.data)}",
    events.EntriesRead: lambda e, _: f"entries read {_describe_entries(e.entries)}",
}

_MESSAGE_FORMATTERS: Final[dict[type[Message], Callable[..., str]]] = {
    AppendEntries: lambda m, term: (
        f"AppendEntries {term} {m.prev} [{_describe_entries(m.entries)}] commit {m.leader_commit}"
    ),
    AppendEntriesResponse: _describe_append_response,
    messages.PreVote: lambda m, term: (
        f"PreVote {term} last {m.last}{' (for room)' if m.needs_space else ''}"
    ),
    messages.PreVoteResponse: lambda m, term: f"pre-vote {_format_vote(m)} {term}",
    messages.RequestVote: lambda m, term: (
        f"RequestVote {term} last {m.last}{' (transfer)' if m.is_transfer else ''}"
    ),
    messages.RequestVoteResponse: lambda m, term: f"vote {_format_vote(m)} {term}",
    messages.TimeoutNow: lambda m, term: (
        f"TimeoutNow {term}{' (if there is room)' if m.needs_space else ''}"
    ),
    messages.InstallSnapshot: lambda m, term: (
        f"InstallSnapshot {term} {m.snapshot.last_included} {m.offset}+{len(m.data)}"
    ),
    messages.InstallSnapshotResponse: lambda m, term: (
        f"snapshot {term} next {m.next_offset}, up to {m.match_index}"
    ),
    messages.ReadIndex: lambda _, term: f"ReadIndex {term}",
    messages.ReadIndexResponse: lambda m, term: f"read index {term} {m.index}",
}
