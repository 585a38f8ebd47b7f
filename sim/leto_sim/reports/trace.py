"""The journal of a run: an event count, a digest, and optionally a readable trace.

Each event's canonical form, a tuple of plain values, goes into the digest by which runs are
compared. Formatting text costs more than the simulation itself, so runs are normally untraced, and
a failed one is repeated with tracing.
"""

import marshal
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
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
from leto_sim.reports.text import ClientOperation
from leto_sim.world.exemptions import Exemption
from leto_sim.world.result import PropertyViolated, TraceLine
from leto_sim.world.time import Scheduler

StateLabels: TypeAlias = tuple[tuple[str, str], ...]  # (node name, `format_state_label`)
# See `canonical`.
CanonicalValue: TypeAlias = int | float | bytes | str | tuple["CanonicalValue", ...] | None

TRACE_LINES = 60
DOWN: Final = "x"  # the state label of a node that is not running
_LISTED_CHANGES_MAX = 3
_DIGEST_BYTES = 16
_DIGEST_BATCH_EVENTS = 256
# marshal is the fastest serializer available. Version 2 writes no back-references, so equal values
# give equal bytes in every process and Python version.
_MARSHAL_VERSION = 2
_ENTRY: Final = re.compile(r"\b(?:entry |(?=\d+@))(\d+)(?:@(\d+))?\b")  # an entry in an explanation
KEY_PATTERN: Final = re.compile(r"'([^']+)' of database (\d+)")  # a key in an explanation
_TOKEN: Final = re.compile(r"<[a-z0-9]+\.\d+>")  # a unique marker in a value that a client writes


class Halted(Exception):
    """Raised when a traced run reaches the event `Journal.halt_at`."""


class Journal:
    """The record of a run's events. If traced, it stops the run at the event `halt_at`."""

    def __init__(
        self, scheduler: Scheduler, state_labels: Callable[[], StateLabels], *, traced: bool = False
    ) -> None:
        """Start an empty journal. `state_labels` returns each node's role and term, for traces."""
        self._scheduler = scheduler
        self._state_labels = state_labels
        self.events = 0
        self.fault_counts = Counter[str]()  # how many faults of each kind were injected
        self.exemption_counts = Counter[str]()  # by `Exemption.title`
        self.fault_lines: list[TraceLine] = []  # their trace lines, if the run is traced
        self.outside_lines: list[TraceLine] = []  # those of all events outside the nodes
        self.operations: list[ClientOperation] = []  # see `begin_operation`
        self.is_traced = traced
        self.halt_at: int | None = None
        self.last_events_max = TRACE_LINES
        # Returns what the digest includes of a Raft node's event or write.
        self.digest_form: Callable[[object], CanonicalValue] = canonical
        self.listener: Callable[[TraceLine], None] | None = None  # called for each trace line
        # For each node, the event at which its current incarnation last restored a snapshot.
        self.restored_at_event: dict[str, int] = {}
        self.wrong_restore: PropertyViolated | None = None  # the first; see `restore_checked`
        self.wrongly_restored = set[str]()  # the nodes without a command since such a restore
        self._applied_commands: dict[bytes, tuple[int, bytes]] = {}  # by their data in the log
        self._hasher = blake2b(digest_size=_DIGEST_BYTES)
        self._unhashed_events: list[tuple[Micros, CanonicalValue, CanonicalValue]] = []
        self._lines: list[TraceLine] = []  # all are kept: a violation may refer to old events
        # Each entry, with the event at which it first entered any log.
        self._first_write_of_entry: dict[EntryId, tuple[int, Entry]] = {}

    @property
    def digest(self) -> str:
        """A hash of all events so far, by which two runs can be compared."""
        hasher = self._hasher.copy()
        hasher.update(marshal.dumps(self._unhashed_events, _MARSHAL_VERSION))
        return hasher.hexdigest()

    @property
    def last_events(self) -> tuple[TraceLine, ...]:
        return tuple(self._lines[-self.last_events_max :])

    @property
    def applied_commands(self) -> Collection[tuple[int, bytes]]:
        """The commands of a traced run in order, each with the event of its first application."""
        return self._applied_commands.values()

    def on_applying(self, data: bytes, header_bytes: int) -> None:
        """Remember that a node applies a command. `data` is unique, and starts with a header."""
        if self.is_traced and data not in self._applied_commands:
            self._applied_commands[data] = self.events + 1, data[header_bytes:]

    def on_restore_checked(self, name: str, error: PropertyViolated | None) -> None:
        """Record the result of `restore_checked` for a node."""
        if error is not None:
            self.wrong_restore = self.wrong_restore or error
            self.wrongly_restored.add(name)

    def on_restored(self, node: str) -> None:
        """Remember that the node restores a snapshot during the current event."""
        self.restored_at_event[node] = self.events + 1  # the current event is not counted yet

    def count_exemption(self, exemption: Exemption) -> None:
        """Record that a check was relaxed, or a fault withheld, for this reason."""
        self.exemption_counts[exemption.title] += 1

    def record_event(self, source: CanonicalValue, event: CanonicalValue) -> None:
        """Count an event, and add it to the digest, which is updated in batches for speed."""
        self.events = event_number = self.events + 1
        self._unhashed_events.append((self._scheduler.now, source, event))
        if not event_number % _DIGEST_BATCH_EVENTS:
            self._hasher.update(marshal.dumps(self._unhashed_events, _MARSHAL_VERSION))
            self._unhashed_events.clear()

    def trace(self, text: str, steps: tuple[str, ...] = ()) -> None:
        """Add a trace line for the last recorded event; raise `Halted` if the run stops there.

        `steps` describe the protocol decisions that the node made while it handled the event.
        """
        now, labels = self._scheduler.now, self._state_labels()
        if self._lines and self._lines[-1].state_labels == labels:
            labels = self._lines[-1].state_labels  # share the tuple to save memory
        line = TraceLine(
            event=self.events, time_us=now, state_labels=labels, text=text, steps=steps
        )
        self._lines.append(line)
        if self.listener is not None:
            self.listener(line)
        if self.halt_at is not None and self.events >= self.halt_at:
            raise Halted

    def begin_operation(self, client: str, text: str) -> Callable[[str | None], None]:
        """Record a request that no history has, for the page of a traced run.

        Return the function that takes its result, or None if the client gives up.
        """
        position, now = len(self.operations), self._scheduler.now
        begun = ClientOperation(client=client, text=text, position=position, invoked_us=now)
        self.operations.append(begun)

        def end(result: str | None) -> None:
            now = self._scheduler.now
            self.operations[position] = (
                attrs.evolve(begun, given_up_us=now)
                if result is None
                else attrs.evolve(begun, returned_us=now, result=result)
            )

        return end

    def on_entries_written(self, entries: Iterable[Entry], event: int) -> None:
        """Remember the event at which each entry first entered a log (traced runs only)."""
        for entry in entries:
            self._first_write_of_entry.setdefault(entry.id, (event, entry))

    def lines_about(
        self, explanation: str, operations: Iterable[ClientOperation]
    ) -> tuple[TraceLine, ...]:
        """Return the trace lines that relate to a violation.

        These are the writes of the entries, keys and values that `explanation` mentions, and the
        invocations of `operations`.

        A token is a unique marker in a value that a client has written. A position is an index into
        the trace's lines. Each line is cut down to the parts that mention a token or a key.
        """
        tokens = _TOKEN.findall(explanation)
        keys = [key for key, _ in KEY_PATTERN.findall(explanation)]
        positions = {
            *self._lines_of_entries(explanation, keys),
            *map(self._line_of_request, operations),
        }
        positions |= {self._find_line(re.escape(token)) for token in tokens}
        lines = [
            self._lines[position] for position in sorted(positions) if position < len(self._lines)
        ]
        search_terms = [*tokens, *keys]
        return tuple(
            attrs.evolve(line, text=_keep_parts_mentioning(search_terms, line.text))
            for line in lines
        )

    def describe_node_history(self, node: str) -> Iterator[str]:
        """Yield lines about a node's last role and term changes, and its last snapshot restore."""
        periods = groupby(self._lines, key=lambda line: dict(line.state_labels).get(node))
        changes = [f"{label} from event {next(lines).event}" for label, lines in periods if label]
        yield f"{node} was {', '.join(changes[-_LISTED_CHANGES_MAX:])}"
        if node in self.restored_at_event:
            yield f"{node} was restored from a snapshot at event {self.restored_at_event[node]}"

    def _lines_of_entries(self, explanation: str, keys: Iterable[str]) -> Iterator[int]:
        """Yield the trace positions at which the entries that `explanation` mentions were written.

        For each such entry, also yield the last write to each of `keys` up to its index.

        A position is an index into the trace's lines. The explanation names an entry as `entry 5`
        or `5@2` (index and term). Keys are searched for in the entries' RESP data.
        """
        encoded_keys = [f"\r\n{key}\r\n".encode() for key in keys]
        for index, term in _ENTRY.findall(explanation):
            earlier_ids = [
                entry_id for entry_id in self._first_write_of_entry if entry_id.index <= int(index)
            ]
            mentioned_entries = [
                entry_id
                for entry_id in earlier_ids
                if entry_id.index == int(index) and int(term or entry_id.term) == entry_id.term
            ]
            writes_by_key = [
                [
                    entry_id
                    for entry_id in earlier_ids
                    if encoded_key in _data_of(self._first_write_of_entry[entry_id][1])
                ]
                for encoded_key in encoded_keys
            ]
            for entry in {
                max(candidates) for candidates in (mentioned_entries, *writes_by_key) if candidates
            }:
                event = self._first_write_of_entry[entry][0]
                yield bisect_left(self._lines, event, key=lambda line: line.event)

    def _line_of_request(self, operation: ClientOperation) -> int:
        """Return the index of the trace line at which a client's operation was requested.

        That is the first line since its invocation that mentions its request id, or if there is
        none, simply the first line since then.
        """
        first_position = bisect_left(
            self._lines, operation.invoked_us, key=lambda line: line.time_us
        )
        matching_position = self._find_line(rf"#{operation.request_id}\b", first_position)
        return matching_position if matching_position < len(self._lines) else first_position

    def _find_line(self, pattern: str, begin: int = 0) -> int:
        """Return the position of the first matching line from `begin`, or the trace's length."""
        positions, matches = range(begin, len(self._lines)), re.compile(pattern).search
        return next(
            (position for position in positions if matches(self._lines[position].text)),
            len(self._lines),
        )

    def log_event(self, text: str, describe: Callable[[], str] | None = None) -> None:
        """Record an event outside any node, such as a fault. `describe` may supply trace text."""
        self.record_event("world", text)
        if self.is_traced:
            self.trace(f"* {text if describe is None else describe()}")
            self.outside_lines.append(self._lines[-1])

    def log_fault(self, kind: str, text: str, describe: Callable[[], str] | None = None) -> None:
        """Record a fault like `log_event`, and remember it for reports, which count each `kind`."""
        self.log_event(text, describe)
        self.fault_counts[kind] += 1
        if self.is_traced:
            self.fault_lines.append(self._lines[-1])


def _data_of(entry: Entry) -> bytes:
    return entry.payload.data if isinstance(entry.payload, Command) else b""


def _keep_parts_mentioning(tokens: Iterable[str], text: str) -> str:
    """Reduce a trace line to the `; `-separated parts that mention one of `tokens`, if any."""
    node_name, parts = text.partition(" ")[0], text.split("; ")
    relevant = [
        part.removeprefix(node_name + " ")
        for part in parts
        if any(token in part for token in tokens)
    ]
    return f"{node_name} {'; '.join(relevant)}" if relevant else text


def canonical(value: object) -> CanonicalValue:
    """Convert a value to nested tuples of scalars that are the same in every process."""
    cls = type(value)
    return (_CANONICALIZERS.get(cls) or _build_canonicalizer(cls))(value)


def _build_canonicalizer(cls: type) -> Callable[..., CanonicalValue]:
    """Create and cache the function that canonicalizes instances of an enum or attrs class."""
    if issubclass(cls, Enum):
        _CANONICALIZERS[cls] = lambda value: value.name
        return _CANONICALIZERS[cls]
    assert attrs.has(cls), f"{cls} has no canonical form"
    class_name, fields = cls.__name__, [field.name for field in attrs.fields(cls) if field.eq]
    get_field_values = attrgetter(
        *fields, "__class__", "__class__"
    )  # padded, so it always returns a tuple
    field_count = len(fields)

    def canonicalize(value: object) -> CanonicalValue:
        """Return the class name, followed by the canonical form of each compared field."""
        field_values = get_field_values(value)[:field_count]
        return (
            class_name,
            *[
                field_value if type(field_value) in _SCALAR_TYPES else canonical(field_value)
                for field_value in field_values
            ],
        )

    _CANONICALIZERS[cls] = canonicalize
    return canonicalize


_SCALAR_TYPES: Final = frozenset[type]({int, bytes, str, bool, float, type(None)})
_CANONICALIZERS: Final[dict[type, Callable[..., CanonicalValue]]] = {
    **dict.fromkeys(_SCALAR_TYPES, lambda value: value),
    tuple: lambda value: tuple([canonical(part) for part in value]),
    # Hand-written for speed, because these are by far the most frequent types.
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
    MessageReceived: lambda event: ("MessageReceived", event.sender, canonical(event.message)),
    events.TimerFired: lambda _: ("TimerFired",),
    events.Written: lambda event: ("Written", event.seq),
    EntryId: lambda value: (value.index, value.term),
    Entry: lambda entry: (
        entry.id.index,
        entry.id.term,
        entry.payload.data if type(entry.payload) is Command else canonical(entry.payload),
    ),
}


def format_state_label(status: Status | None, node_id: NodeId | None, *, is_paused: bool) -> str:
    """Return a node's role and term as a short label.

    `L3` is the leader of term 3, `n3` a non-voting follower, `zf3` a paused follower, and `.` a
    node that is still starting.
    """
    state = "."
    if status is not None:
        has_vote = node_id is not None and status.configuration.is_voter(node_id)
        is_non_voter = status.role is RoleName.FOLLOWER and not has_vote
        state = f"{'n' if is_non_voter else _ROLE_LETTERS[status.role]}{status.current_term}"
    return f"z{state}" if is_paused else state


def describe_event(event: Event, name_of: NameOf) -> str:
    """Describe an event of the Raft core briefly, for a trace line."""
    return _EVENT_FORMATTERS[type(event)](event, name_of)


def describe_message(message: Message) -> str:
    return _MESSAGE_FORMATTERS[type(message)](message, f"t{message.term}")


def _describe_entries(entries: tuple[Entry, ...]) -> str:
    """Return the id of a single entry, the range of ids of several, or nothing for none."""
    if len(entries) <= 1:
        return "".join(str(entry.id) for entry in entries)
    return f"{entries[0].id}..{entries[-1].id}"


def _describe_append_response(message: AppendEntriesResponse, term: str) -> str:
    """Describe an AppendEntries response for a trace line. `term` is already formatted."""
    conflict = message.conflict
    if conflict is None:
        return f"appended {term} up to {message.match_index}"
    if conflict == messages.NO_SPACE:
        return f"no disk space {term} after {message.match_index}"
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
    events.DiskSpaceChanged: lambda e, _: "disk has space" if e.has_room else "disk is full",
    events.SnapshotRequested: lambda e, _: f"snapshot requested #{e.request_id}",
    events.SnapshotTaken: lambda e, _: f"snapshot taken {e.last_included}",
    events.SnapshotRestored: lambda e, _: f"snapshot restored {e.last_included}",
    events.SnapshotChunkRead: lambda e, _: f"chunk read {e.offset}+{len(e.data)}",
    events.ReadFailed: lambda e, _: f"read failed #{e.read}",
    events.EntriesRead: lambda e, _: f"entries read {_describe_entries(e.entries)}",
}

_MESSAGE_FORMATTERS: Final[dict[type[Message], Callable[..., str]]] = {
    AppendEntries: lambda m, term: (
        f"AppendEntries {term} {m.prev} [{_describe_entries(m.entries)}] commit {m.leader_commit}"
    ),
    AppendEntriesResponse: _describe_append_response,
    messages.PreVote: lambda m, term: (
        f"PreVote {term} last {m.last}{' (for disk space)' if m.needs_space else ''}"
    ),
    messages.PreVoteResponse: lambda m, term: f"pre-vote {_format_vote(m)} {term}",
    messages.RequestVote: lambda m, term: (
        f"RequestVote {term} last {m.last}{' (transfer)' if m.is_transfer else ''}"
    ),
    messages.RequestVoteResponse: lambda m, term: f"vote {_format_vote(m)} {term}",
    messages.TimeoutNow: lambda m, term: (
        f"TimeoutNow {term}{' (if it has disk space)' if m.needs_space else ''}"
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
