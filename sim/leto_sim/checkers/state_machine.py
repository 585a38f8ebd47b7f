"""State machines: each applies what is committed, in order (figure 3.2, §5.1).

They are also compared with one that is never restored: two nodes may agree and both be wrong.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol, Self, TypeAlias

import attrs

from leto.machine import StateMachine
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index, NodeId
from leto_sim.checkers.observed import Observed, violated
from leto_sim.result import PropertyViolated

if TYPE_CHECKING:
    from leto_sim.checkers.log import Ledger
    from leto_sim.checkers.recovery import Forcing

STATE_MACHINE_SAFETY: Final = "all nodes apply the same committed entries, in order"
SAME_CONTENT: Final = "state machines that applied the same entries are equal"
SNAPSHOT_IS_THE_FOLD: Final = "a snapshot holds what the committed commands lead to"
DETERMINISM: Final = "the state machine is deterministic"
NEVER_RAISES: Final = "the state machine never raises"
RETURNS_BYTES: Final = "the state machine returns bytes"
RESTORES: Final = "restore() brings back what snapshot() gave"
_SHOWN_MAX: Final = 160

Contrast: TypeAlias = Callable[[bytes, bytes, object], tuple[str, str]]
"""Puts the difference of two contents into words; also gets the machine of the second, or None."""


class Fold(Protocol):
    """The checkers' own machine, which is never restored. It may have `begin_entry(index)`, too."""

    def apply(self, command: bytes) -> bytes: ...

    def snapshot(self) -> bytes: ...


class StateMachineSafety:
    def __init__(self, ledger: "Ledger") -> None:
        self._ledger = ledger
        self._applied: dict[Index, Entry] = {}  # as by the first node
        self._applied_until: dict[EntryId, dict[Index, Entry]] = {}  # by the forced entry
        self._at: dict[NodeId, Index] = {}
        self._restored: dict[NodeId, Index] = {}  # up to where by a snapshot, in this life
        self._contents: dict[Index, tuple[bytes, str]] = {}  # and the first node that held it
        self._contrast: Contrast = contrast_bytes
        self._begin: Callable[[], Fold] | None = None
        self._command_at = 0
        self.may_differ = False  # from now on: a fault has changed what a node holds

    def compare_with(
        self, machine: Callable[[], Fold], command_at: int = 0, contrast: Contrast | None = None
    ) -> None:
        """`command_at`: there the command begins in an entry's data."""
        self._contrast = contrast or contrast_bytes
        self._begin, self._command_at = machine, command_at
        self._machine, self._machine_at = machine(), 0

    def entry_at(self, index: Index) -> Entry | None:
        return self._applied.get(index)

    def commands(self, until: "Forcing | None" = None) -> Sequence[bytes]:
        """Return the data of the applied commands in order: now, or just before a forcing."""
        applied = self._applied if until is None else self._applied_until[until.entry]
        payloads = (applied[index].payload for index in sorted(applied))
        return [payload.data for payload in payloads if isinstance(payload, Command)]

    def started(self, node: Observed, at: Index = 0) -> None:
        self._at[node.node_id] = self._restored[node.node_id] = at

    def inherit(self, old: Self, until: Index) -> None:
        self._applied = {index: one for index, one in old._applied.items() if index <= until}
        if old._begin is not None:
            self.compare_with(old._begin, old._command_at, old._contrast)

    def forced(self, forcing: "Forcing") -> None:
        self._applied_until[forcing.entry] = self._applied
        self._applied = {i: e for i, e in self._applied.items() if not forcing.is_void(i)}
        self._contents = {i: c for i, c in self._contents.items() if not forcing.is_void(i)}
        if self._begin is not None and forcing.is_void(self._machine_at):
            self._machine, self._machine_at = self._begin(), 0

    def applied(self, node: Observed, entries: Sequence[Entry]) -> None:
        at = self._at[node.node_id]
        for entry in entries:
            index = entry.id.index
            if index != at + 1:
                raise violated(STATE_MACHINE_SAFETY, node, f"applies {entry.id} after index {at}")
            at = index
            first = self._applied.get(index)
            if first is None:
                if self._ledger.id_at(index) != entry.id:
                    raise violated(STATE_MACHINE_SAFETY, node, f"applies uncommitted {entry.id}")
                self._applied[index] = entry
            elif first is not entry and first != entry:
                raise violated(STATE_MACHINE_SAFETY, node, f"applies {entry}, others {first}")
        if not node.platter.holds(entries[-1].id):
            raise violated(STATE_MACHINE_SAFETY, node, f"applies {entries[-1].id}, not durable")
        self._at[node.node_id] = at

    def restored(self, node: Observed, index: Index, content: bytes | None) -> None:
        """From a snapshot with that content; None if it is there no more."""
        self._at[node.node_id] = self._restored[node.node_id] = index
        if content is not None:
            self.has_content(node, index, content)

    def is_from_snapshot(self, node: Observed, index: Index) -> bool:
        """Whether the node's state machine has not applied that itself: it knows no result."""
        return index <= self._restored[node.node_id]

    def has_content(self, node: Observed, index: Index, content: bytes) -> None:
        if self.may_differ:
            return
        other, other_name = self._contents.setdefault(index, (content, node.name))
        if other != content:
            ours, theirs = self._contrast(content, other, None)
            what = f"as of entry {index} {node.name} holds {ours}, and {other_name} {theirs}"
            raise PropertyViolated(SAME_CONTENT, what, node=node.name)
        if self._begin is None or index <= self._machine_at:
            return
        for at in range(self._machine_at + 1, index + 1):
            entry = self._applied.get(at)
            if entry is None:
                raise violated(
                    SNAPSHOT_IS_THE_FOLD, node, f"is at {index}, but none applied entry {at}"
                )
            if isinstance(entry.payload, Command):
                if hasattr(self._machine, "begin_entry"):
                    self._machine.begin_entry(at)
                self._machine.apply(entry.payload.data[self._command_at :])
        self._machine_at = index
        if (fold := self._machine.snapshot()) != content:
            ours, theirs = self._contrast(content, fold, self._machine)
            what = (
                f"as of entry {index} {node.name} holds {ours}; the log's commands lead to {theirs}"
            )
            raise PropertyViolated(SNAPSHOT_IS_THE_FOLD, what, node=node.name)


@attrs.define
class _First:
    result: bytes
    content: bytes | None  # afterwards; None if it was not looked at
    node: str


class Determinism:
    """Remembers what each command returned, and what it led to, when it was first applied."""

    def __init__(self) -> None:
        self._firsts: dict[tuple[Index, int], _First] = {}

    def forced(self, forcing: "Forcing") -> None:
        self._firsts = {p: first for p, first in self._firsts.items() if not forcing.is_void(p[0])}

    def performed(
        self,
        node: Observed,
        index: Index,
        command: bytes,
        result: bytes,
        content: bytes | None,
        *,
        nth: int = 0,  # of the commands in that entry
    ) -> None:
        first = self._firsts.get((index, nth))
        if first is None:
            self._firsts[index, nth] = _First(result, content, node.name)
            return
        if first.result != result:
            verb, before, now = "returned", first.result, result
        elif content is not None and first.content is not None and first.content != content:
            verb, before, now = "led to", first.content, content
        else:
            return
        once = "earlier" if first.node == node.name else f"on {first.node}"
        contrast = f"{shown(now, before)} on {node.name}, and {shown(before, now)} {once}"
        what = f"entry {index}, {shown(command)}, {verb} {contrast}"
        raise PropertyViolated(DETERMINISM, what, node=node.name)


def guarded(
    node: str, verb: str, perform: Callable[..., object], *arguments: bytes, where: str = ""
) -> bytes:
    """What a method of a user's machine returns, which is bytes; it never raises."""
    try:
        returned = perform(*arguments)
    except Exception as mistake:
        what = f"{_call(verb, arguments)}{where} raised {type(mistake).__name__}: {mistake}"
        raise PropertyViolated(NEVER_RAISES, what, node=node) from mistake
    if isinstance(returned, bytes):
        return returned
    if verb == "restore":
        return b""  # nothing is to be returned
    what = f"{_call(verb, arguments)}{where} returned a {type(returned).__name__}, not bytes"
    raise PropertyViolated(RETURNS_BYTES, what, node=node)


def restore(node: str, machine: StateMachine, content: bytes, *, is_compared: bool) -> None:
    """Restores a user's machine; if so wished, looks at once whether it holds that content."""
    guarded(node, "restore", machine.restore, content)
    if is_compared and (held := guarded(node, "snapshot", machine.snapshot)) != content:
        what = f"holds {shown(held, content)} after restore({shown(content, held)})"
        raise PropertyViolated(RESTORES, what, node=node)


def _call(verb: str, arguments: Sequence[bytes]) -> str:
    return f"{verb}({', '.join(map(shown, arguments))})"


def shown(content: bytes, other: bytes = b"") -> str:
    """The bytes for the eyes; of long ones the part where they begin to differ from the other."""
    if len(content) <= _SHOWN_MAX:
        return repr(content)
    pairs = enumerate(zip(content, other, strict=False))
    differs_at = next((at for at, (ours, theirs) in pairs if ours != theirs), len(other))
    start = max(0, min(differs_at, len(content)) - _SHOWN_MAX // 4)
    piece = content[start : start + _SHOWN_MAX]
    return f"{len(content)} bytes, from {start} on {piece!r}"


def contrast_bytes(ours: bytes, theirs: bytes, _fold: object = None) -> tuple[str, str]:
    return shown(ours, theirs), shown(theirs, ours)
