"""A user's Raft log store beside a model of a correct one, compared after every action.

The store is reopened in two ways. After each change, a copy of its directory is opened: that is
what a killed process leaves behind, and the node can go on with state that a restart may discard,
such as a partly received snapshot. When the node restarts, the store itself is reopened.

A process may also be killed during a change. So each state that the directory had at a sync within
the change is opened as well, and must hold either the state before the change or the one after it.
"""

import shutil
import zlib
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, contextmanager
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final, cast

import attrs

from leto.raft.actions import Compact, ReadEntries, ReadSnapshotChunk, Write
from leto.raft.entries import Entry, HardState, Restored, SnapshotChunk, SnapshotMark, SnapshotPart
from leto.raft.events import SnapshotTaken
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from leto_sim.api.log_stores.crash_points import (
    Files,
    read_files,
    recording_crash_points,
    write_files,
)
from leto_sim.api.log_stores.store import LogStore, LogStoreBroken
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.world.durable_log import DurableState

_OPERATIONS_SHOWN_MAX: Final = 10
_VALUE_CHARS_MAX: Final = 400
_VALID_INCARNATIONS: Final = range(1 << 32)


@attrs.frozen
class _ModelState:
    """What a store must recover, according to the model at one moment."""

    hard_state: HardState
    snapshot: SnapshotMark
    snapshot_content: bytes
    entries: tuple[Entry, ...]


class CheckedStore:
    """One node's store, compared with a model. Any mismatch raises `LogStoreBroken`.

    The node runs on the model's state, with the suite's own ids and initial configuration. So the
    user's store may choose any node id, and may start blank or with a snapshot at index 0.
    """

    def __init__(
        self, open_store: Callable[[Path], LogStore], directory: Path, initial: SnapshotMark
    ) -> None:
        """Create the store's directory. `initial` is the snapshot with which the model starts."""
        self._open_store = open_store
        self._directory = directory
        self._model = DurableState(initial)
        self._store: LogStore | None = None
        self._first_restored: Restored | None = None  # from when the store was first opened
        self._incarnations: list[int] = []
        # The longest received prefix of each snapshot.
        self._received_snapshot_bytes: dict[EntryId, bytes] = {}
        self._operation_log: list[str] = []
        directory.mkdir()

    @property
    def can_read_entries(self) -> bool:
        return hasattr(self._store, "read_entries")

    def restart(self, node_id: NodeId) -> Restored:
        """Open or reopen the store, check its recovery, and return the node's starting state.

        The returned state is the model's, under `node_id`. Only the partly received snapshot
        (`Restored.part`) is taken from the user's store, which may keep or discard it.
        """
        self.close()
        with self._record_operation("open"):
            self._store = self._open_store(self._directory)
            restored = self._store.recover()
            self._first_restored = self._first_restored or restored
            self._check_recovered(self._store, restored, self._model_state())
        self._incarnations.append(restored.incarnation)
        # If the store kept a partly received snapshot, give the model the same bytes, so that the
        # transfer can resume after them.
        if (partial_snapshot := restored.part) is not None:
            kept_bytes = self._received_snapshot_bytes[partial_snapshot.last_included][
                : partial_snapshot.size_bytes
            ]
            chunk = SnapshotChunk(
                last_included=partial_snapshot.last_included, offset=0, data=kept_bytes
            )
            self._model.apply_write(Write(seq=0, chunk=chunk))
        return attrs.evolve(
            self._model.recover(node_id, len(self._incarnations)), part=partial_snapshot
        )

    def close(self) -> None:
        store, self._store = self._store, None
        if store is not None:
            with self._record_operation("close"):
                store.close()

    def write(self, action: Write) -> None:
        """Apply a write to the model and the store, and check what a crash now would recover."""
        before = self._model_state()
        self._model.apply_write(action)
        if (chunk := action.chunk) is not None:
            received_before = self._received_snapshot_bytes.get(chunk.last_included, b"")
            received_now = received_before[: chunk.offset] + chunk.data
            self._received_snapshot_bytes[chunk.last_included] = max(
                received_before, received_now, key=len
            )
        with self._check_change(_describe_write(action), before):
            self._opened_store.write(action)

    def save_snapshot(self, last_included: EntryId, content: bytes) -> SnapshotTaken:
        """Save a snapshot in the model and the store, and check the store's result and files."""
        self._model.store_snapshot(last_included, content)
        expected = SnapshotTaken(
            last_included=last_included, size_bytes=len(content), checksum=zlib.crc32(content)
        )
        description = f"save_snapshot({last_included}, {len(content)} bytes)"
        with self._check_change(description, self._model_state()):
            self._expect(
                "the result", self._opened_store.save_snapshot(last_included, content), expected
            )
        return expected

    def compact(self, action: Compact) -> None:
        """Compact the model and the store, and check what a crash now would recover."""
        self._model.compact(action.before_log, action.last_included)
        with self._check_change(f"compact({action})", self._model_state()):
            self._opened_store.compact(action)

    def load_snapshot(self, snapshot: SnapshotMark) -> None:
        """Load a snapshot from the store, and check its content against the model."""
        with self._record_operation(f"load_snapshot({snapshot.last_included})"):
            self._check_content(
                self._opened_store, snapshot, self._model.snapshot_content(snapshot)
            )

    def read_snapshot_chunk(self, action: ReadSnapshotChunk) -> bytes:
        """Read a snapshot chunk from the store, check it against the model, and return it."""
        expected_chunk = self._model.read_snapshot_chunk(
            action.last_included, action.offset, action.size_bytes
        )
        with self._record_operation(f"read_snapshot_chunk({action})"):
            self._expect(
                "the result", self._opened_store.read_snapshot_chunk(action), expected_chunk
            )
        return expected_chunk

    def read_entries(self, action: ReadEntries) -> tuple[Entry, ...]:
        """Return entries from the store; they must be a non-empty prefix of the model's."""
        expected = self._model.read_entries(action.first, action.last_index)
        with self._record_operation(f"read_entries({action})"):
            entries = tuple(cast("Any", self._opened_store).read_entries(action))
            self._expect_entries("the result", entries, expected[: len(entries) or None])
        return entries

    @property
    def _opened_store(self) -> LogStore:
        assert self._store is not None, "the store must be opened before it is used"
        return self._store

    def _model_state(self) -> _ModelState:
        model, snapshot = self._model, self._model.snapshot
        assert snapshot is not None, "the model starts with a snapshot"
        entries = model.log.entries_between(snapshot.before_log.index, model.log.last_index)
        return _ModelState(
            model.hard_state, snapshot, model.snapshot_content(snapshot), tuple(entries)
        )

    @contextmanager
    def _check_change(self, description: str, before: _ModelState) -> Generator[None]:
        """Check what a process that is killed after the block, or within it, would recover.

        The model must already have made the change.
        """
        with (
            self._record_operation(description),
            recording_crash_points(self._directory) as crash_points,
        ):
            yield
        after = self._model_state()
        self._check_copy("open a copy of the directory", read_files(self._directory), after)
        for files in crash_points:
            interrupted = "open a copy from a sync in the middle of that operation"
            try:
                self._check_copy(interrupted, files, after)
            except LogStoreBroken:
                self._operation_log.pop()
                try:
                    self._check_copy(interrupted, files, before)
                except LogStoreBroken as error:
                    raise LogStoreBroken(
                        "the last operation is not atomic: a crash within it leaves neither the new"
                        f" state nor the old one. Compared with the old state, {error}"
                    ) from error.__cause__

    def _check_copy(self, description: str, files: Files, expected: _ModelState) -> None:
        """Check the state that a store recovers from a new directory with these files."""
        copy = self._directory.with_name(f"{self._directory.name}-copy")
        write_files(copy, files)
        try:
            with self._record_operation(description), closing(self._open_store(copy)) as store:
                self._check_recovered(store, store.recover(), expected)
        finally:
            shutil.rmtree(copy)
        self._operation_log.pop()  # omit this frequent check from failure reports

    def _check_recovered(self, store: LogStore, restored: Restored, expected: _ModelState) -> None:
        """Compare the state of a store that was just opened with a state of the model.

        Raise `LogStoreBroken` on a difference. Until a real snapshot exists, the store must report
        the initial one that it reported when it was first opened. A partly received snapshot
        (`restored.part`) is optional, but must be a prefix of the bytes that were written.
        """
        first_restored, snapshot = self._first_restored, expected.snapshot
        assert first_restored is not None, "the store must be opened before it is checked"
        self._expect("Restored.node_id", restored.node_id, first_restored.node_id)
        if (
            restored.incarnation in self._incarnations
            or restored.incarnation not in _VALID_INCARNATIONS
        ):
            raise self._make_error(
                f"Restored.incarnation is {restored.incarnation}, but must fit in 32 bits, and"
                f" must differ from the incarnations of the earlier starts: {self._incarnations}"
            )
        self._expect("Restored.hard_state", restored.hard_state, expected.hard_state)
        is_initial = snapshot.last_included == BEFORE_LOG
        self._expect(
            "Restored.snapshot",
            restored.snapshot,
            first_restored.snapshot if is_initial else snapshot,
        )
        self._expect_entries("Restored.entries", restored.entries, expected.entries)
        if restored.part is not None:
            last_included = restored.part.last_included
            kept_bytes = self._received_snapshot_bytes.get(last_included, b"")[
                : restored.part.size_bytes
            ]
            expected_partial = SnapshotPart(
                last_included=last_included,
                size_bytes=len(kept_bytes),
                checksum=zlib.crc32(kept_bytes),
            )
            self._expect("Restored.part", restored.part, expected_partial)
            self._received_snapshot_bytes.setdefault(last_included, b"")
        self._check_content(store, snapshot, expected.snapshot_content)

    def _check_content(self, store: LogStore, snapshot: SnapshotMark, content: bytes) -> None:
        """Check that the store loads the same snapshot content as the model holds."""
        if snapshot.last_included != BEFORE_LOG:  # the initial snapshot is only in the model
            self._expect("the result of load_snapshot", store.load_snapshot(snapshot), content)

    def _expect_entries(
        self, label: str, actual: Sequence[Entry], expected: Sequence[Entry]
    ) -> None:
        """Raise `LogStoreBroken` unless the entries are equal. `label` names them in the error."""
        id_ranges = _describe_entries(actual), _describe_entries(expected)
        if id_ranges[0] != id_ranges[1]:
            raise self._make_error(
                f"{label} is wrong\n  actual:   {id_ranges[0]}\n  expected: {id_ranges[1]}"
            )
        for entry, expected_entry in zip_longest(actual, expected):
            self._expect(f"an entry in {label}", entry, expected_entry)

    def _expect(self, label: str, actual: object, expected: object) -> None:
        """Raise `LogStoreBroken` unless the values are equal. `label` names them in the error."""
        if actual != expected:
            texts = _format_value(actual, expected), _format_value(expected, actual)
            raise self._make_error(
                f"{label} is wrong\n  actual:   {texts[0]}\n  expected: {texts[1]}"
            )

    @contextmanager
    def _record_operation(self, description: str) -> Generator[None]:
        """Record a store operation for reports, and turn its exceptions into `LogStoreBroken`."""
        self._operation_log.append(description)
        try:
            yield
        except LogStoreBroken:
            raise
        except Exception as error:
            raise self._make_error(f"the store raised {error!r}") from error

    def _make_error(self, problem: str) -> LogStoreBroken:
        """Build the error for a problem, with a list of the store's latest operations."""
        recent_operations = "".join(
            f"\n  {operation}" for operation in self._operation_log[-_OPERATIONS_SHOWN_MAX:]
        )
        return LogStoreBroken(
            f"{problem}\nthe last operations on the store in {self._directory}:{recent_operations}"
        )


def _describe_write(write: Write) -> str:
    """Describe the parts of a write in one line, for failure reports."""
    parts: list[str] = []
    if write.hard_state is not None:
        parts.append(str(write.hard_state))
    if write.truncate_from is not None:
        parts.append(f"truncate_from={write.truncate_from}")
    if write.entries:
        parts.append(_describe_entries(write.entries))
    if (chunk := write.chunk) is not None:
        parts.append(f"{len(chunk.data)} bytes at {chunk.offset} of snapshot {chunk.last_included}")
    if (snapshot := write.snapshot) is not None:
        parts.append(f"snapshot {snapshot.last_included} with before_log={snapshot.before_log}")
    return f"write({', '.join(parts)})"


def _describe_entries(entries: Sequence[Entry]) -> str:
    return f"entries {entries[0].id} to {entries[-1].id}" if entries else "no entries"


def _format_value(value: object, compared_with: object) -> str:
    """Format a value for an error message. For bytes, show where the two values differ."""
    if isinstance(value, bytes) and isinstance(compared_with, bytes):
        return format_bytes(value, compared_with)
    return repr(value)[:_VALUE_CHARS_MAX]
