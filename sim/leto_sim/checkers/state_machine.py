"""State machines: each applies what is committed, in order (figure 3.2, §5.1).

They are also compared with one that is never restored: two nodes may agree and both be wrong.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol, Self, TypeAlias

import attrs

from leto.machine import StateMachine
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index, NodeId
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.result import PropertyViolated

if TYPE_CHECKING:
    from leto_sim.checkers.log import CommittedLog
    from leto_sim.checkers.recovery import ForcedRecovery

STATE_MACHINE_SAFETY: Final = "all nodes apply the same committed entries, in order"
SAME_CONTENT: Final = "state machines that applied the same entries are equal"
SNAPSHOT_MATCHES_LOG: Final = "a snapshot holds what the committed commands lead to"
DETERMINISM: Final = "the state machine is deterministic"
NEVER_RAISES: Final = "the state machine never raises"
RETURNS_BYTES: Final = "the state machine returns bytes"
RESTORE_ROUND_TRIPS: Final = "restore() brings back what snapshot() gave"
_DISPLAY_BYTES_MAX: Final = 160

DiffFormatter: TypeAlias = Callable[[bytes, bytes, object], tuple[str, str]]
"""Puts the difference of two contents into words; also gets the machine of the second, or None."""


class ReferenceMachine(Protocol):
    """The checkers' own machine, which is never restored. It may have `begin_entry(index)`, too."""

    def apply(self, command: bytes) -> bytes: ...

    def snapshot(self) -> bytes: ...


class StateMachineSafety:
    def __init__(self, ledger: "CommittedLog") -> None:
        self._ledger = ledger
        self._applied: dict[Index, Entry] = {}  # as by the first node
        self._applied_until: dict[EntryId, dict[Index, Entry]] = {}  # by the forced entry
        self._last_applied: dict[NodeId, Index] = {}
        self._restored_index: dict[NodeId, Index] = {}  # up to where by a snapshot, in this life
        self._contents: dict[Index, tuple[bytes, str]] = {}  # and the first node that held it
        self._format_diff: DiffFormatter = format_bytes_diff
        self._new_reference: Callable[[], ReferenceMachine] | None = None
        self._command_offset = 0
        self.may_differ = False  # from now on: a fault has changed what a node holds

    def set_reference(
        self,
        machine: Callable[[], ReferenceMachine],
        command_at: int = 0,
        format_diff: DiffFormatter | None = None,
    ) -> None:
        """`command_at`: there the command begins in an entry's data."""
        self._format_diff = format_diff or format_bytes_diff
        self._new_reference, self._command_offset = machine, command_at
        self._reference, self._reference_index = machine(), 0

    def entry_at(self, index: Index) -> Entry | None:
        return self._applied.get(index)

    def commands(self, until: "ForcedRecovery | None" = None) -> Sequence[bytes]:
        """Return the data of the applied commands in order: now, or just before a forcing."""
        applied = self._applied if until is None else self._applied_until[until.entry]
        payloads = (applied[index].payload for index in sorted(applied))
        return [payload.data for payload in payloads if isinstance(payload, Command)]

    def on_node_started(self, node: ObservedNode, at: Index = 0) -> None:
        self._last_applied[node.node_id] = self._restored_index[node.node_id] = at

    def inherit(self, old: Self, until: Index) -> None:
        self._applied = {index: one for index, one in old._applied.items() if index <= until}
        if old._new_reference is not None:
            self.set_reference(old._new_reference, old._command_offset, old._format_diff)

    def on_forced_recovery(self, forcing: "ForcedRecovery") -> None:
        self._applied_until[forcing.entry] = self._applied
        self._applied = {i: e for i, e in self._applied.items() if not forcing.discards_index(i)}
        self._contents = {i: c for i, c in self._contents.items() if not forcing.discards_index(i)}
        if self._new_reference is not None and forcing.discards_index(self._reference_index):
            self._reference, self._reference_index = self._new_reference(), 0

    def on_applied(self, node: ObservedNode, entries: Sequence[Entry]) -> None:
        at = self._last_applied[node.node_id]
        for entry in entries:
            index = entry.id.index
            if index != at + 1:
                raise node_violation(
                    STATE_MACHINE_SAFETY, node, f"applies {entry.id} after index {at}"
                )
            at = index
            first = self._applied.get(index)
            if first is None:
                if self._ledger.id_at(index) != entry.id:
                    raise node_violation(
                        STATE_MACHINE_SAFETY, node, f"applies uncommitted {entry.id}"
                    )
                self._applied[index] = entry
            elif first is not entry and first != entry:
                raise node_violation(STATE_MACHINE_SAFETY, node, f"applies {entry}, others {first}")
        if not node.durable_state.contains(entries[-1].id):
            raise node_violation(
                STATE_MACHINE_SAFETY, node, f"applies {entries[-1].id}, not durable"
            )
        self._last_applied[node.node_id] = at

    def on_restored(self, node: ObservedNode, index: Index, content: bytes | None) -> None:
        """From a snapshot with that content; None if it is there no more."""
        self._last_applied[node.node_id] = self._restored_index[node.node_id] = index
        if content is not None:
            self.check_content(node, index, content)

    def is_from_snapshot(self, node: ObservedNode, index: Index) -> bool:
        """Whether the node's state machine has not applied that itself: it knows no result."""
        return index <= self._restored_index[node.node_id]

    def check_content(self, node: ObservedNode, index: Index, content: bytes) -> None:
        if self.may_differ:
            return
        other, other_name = self._contents.setdefault(index, (content, node.name))
        if other != content:
            ours, theirs = self._format_diff(content, other, None)
            what = f"as of entry {index} {node.name} holds {ours}, and {other_name} {theirs}"
            raise PropertyViolated(SAME_CONTENT, what, node=node.name)
        if self._new_reference is None or index <= self._reference_index:
            return
        for at in range(self._reference_index + 1, index + 1):
            entry = self._applied.get(at)
            if entry is None:
                raise node_violation(
                    SNAPSHOT_MATCHES_LOG, node, f"is at {index}, but none applied entry {at}"
                )
            if isinstance(entry.payload, Command):
                if hasattr(self._reference, "begin_entry"):
                    self._reference.begin_entry(at)
                self._reference.apply(entry.payload.data[self._command_offset :])
        self._reference_index = index
        if (fold := self._reference.snapshot()) != content:
            ours, theirs = self._format_diff(content, fold, self._reference)
            what = (
                f"as of entry {index} {node.name} holds {ours}; the log's commands lead to {theirs}"
            )
            raise PropertyViolated(SNAPSHOT_MATCHES_LOG, what, node=node.name)


@attrs.define
class _FirstResult:
    result: bytes
    content: bytes | None  # afterwards; None if it was not looked at
    node: str


class DeterminismChecker:
    """Remembers what each command returned, and what it led to, when it was first applied."""

    def __init__(self) -> None:
        self._first_results: dict[tuple[Index, int], _FirstResult] = {}

    def on_forced_recovery(self, forcing: "ForcedRecovery") -> None:
        self._first_results = {
            p: first for p, first in self._first_results.items() if not forcing.discards_index(p[0])
        }

    def check_result(
        self,
        node: ObservedNode,
        index: Index,
        command: bytes,
        result: bytes,
        content: bytes | None,
        *,
        nth: int = 0,  # of the commands in that entry
    ) -> None:
        first = self._first_results.get((index, nth))
        if first is None:
            self._first_results[index, nth] = _FirstResult(result, content, node.name)
            return
        if first.result != result:
            verb, before, now = "returned", first.result, result
        elif content is not None and first.content is not None and first.content != content:
            verb, before, now = "led to", first.content, content
        else:
            return
        once = "earlier" if first.node == node.name else f"on {first.node}"
        contrast = (
            f"{format_bytes(now, before)} on {node.name}, and {format_bytes(before, now)} {once}"
        )
        what = f"entry {index}, {format_bytes(command)}, {verb} {contrast}"
        raise PropertyViolated(DETERMINISM, what, node=node.name)


def call_checked(
    node: str, verb: str, perform: Callable[..., object], *arguments: bytes, where: str = ""
) -> bytes:
    """What a method of a user's machine returns, which is bytes; it never raises."""
    try:
        returned = perform(*arguments)
    except Exception as mistake:
        what = f"{_format_call(verb, arguments)}{where} raised {type(mistake).__name__}: {mistake}"
        raise PropertyViolated(NEVER_RAISES, what, node=node) from mistake
    if isinstance(returned, bytes):
        return returned
    if verb == "restore":
        return b""  # nothing is to be returned
    what = f"{_format_call(verb, arguments)}{where} returned a {type(returned).__name__}, not bytes"
    raise PropertyViolated(RETURNS_BYTES, what, node=node)


def restore_checked(node: str, machine: StateMachine, content: bytes, *, is_compared: bool) -> None:
    """Restores a user's machine; if so wished, looks at once whether it holds that content."""
    call_checked(node, "restore", machine.restore, content)
    if is_compared and (held := call_checked(node, "snapshot", machine.snapshot)) != content:
        what = f"holds {format_bytes(held, content)} after restore({format_bytes(content, held)})"
        raise PropertyViolated(RESTORE_ROUND_TRIPS, what, node=node)


def _format_call(verb: str, arguments: Sequence[bytes]) -> str:
    return f"{verb}({', '.join(map(format_bytes, arguments))})"


def format_bytes(content: bytes, other: bytes = b"") -> str:
    """The bytes for the eyes; of long ones the part where they begin to differ from the other."""
    if len(content) <= _DISPLAY_BYTES_MAX:
        return repr(content)
    pairs = enumerate(zip(content, other, strict=False))
    differs_at = next((at for at, (ours, theirs) in pairs if ours != theirs), len(other))
    start = max(0, min(differs_at, len(content)) - _DISPLAY_BYTES_MAX // 4)
    piece = content[start : start + _DISPLAY_BYTES_MAX]
    return f"{len(content)} bytes, from {start} on {piece!r}"


def format_bytes_diff(ours: bytes, theirs: bytes, _fold: object = None) -> tuple[str, str]:
    return format_bytes(ours, theirs), format_bytes(theirs, ours)
