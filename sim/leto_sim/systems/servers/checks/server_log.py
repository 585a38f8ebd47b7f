"""A server's write-ahead log, as the checkers read it from the durable bytes on its disk.

This module also has a reference key-value machine.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from re import compile as pattern
from typing import Final

from leto import wal
from leto.kv import KeyValueMachine
from leto.kv.requests.envelope import OUTCOME
from leto.kv.script_effects import ScriptEffects
from leto.raft.actions import Write
from leto.raft.config import MIB
from leto.raft.types import EntryId, Index, NodeId
from leto.resp import Request, RequestParser
from leto.steps import run_steps, run_to_end
from leto.wal.frames import END_MARKER
from leto.wal.records import NOWHERE, decode_record
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.systems.servers.disk import SimulatedDirectory, SimulatedFile
from leto_sim.world.durable_log import DurableState
from leto_sim.world.result import PropertyViolated

DURABLE_IS_RECOVERED: Final = "a restart recovers exactly the durable data"
SCRIPT_EFFECTS_MATCH: Final = "a script has the same effect when it is rerun at its log index"
TOKEN: Final = pattern(rb"<[a-z0-9]+\.[0-9]+>")
HEADER_BYTES: Final = 9  # a command entry starts with a version and a timestamp in milliseconds
UNLIMITED: Final = 1 << 30  # a limit that makes a parser return everything

# Cached, because each record is decoded twice: when it is written, and when it is durable.
read_record = lru_cache(maxsize=4096)(decode_record)


class DurableLog:
    """An incremental reader of a server's synced log segments, which rebuilds its durable state."""

    def __init__(self, name: str, directory: SimulatedDirectory) -> None:
        """Create a reader for the disk `directory` of the named machine."""
        self.durable_state = DurableState()
        self.node_id: NodeId | None = None  # None until a segment head is durable
        self.snapshot_segment = 0  # the segment in which this incarnation last recorded a snapshot
        self.directory = directory
        self._incarnation = 0
        self._last_started_incarnation = 0  # the last incarnation whose Raft node started
        self._name = name
        self.reader = wal.SegmentReader(0)
        self._file: SimulatedFile | None = None  # that of the reader's segment
        self._segments: list[int] = []  # the durable segments, as of `_segments_version`
        self._segments_version = 0

    def begin_incarnation(self) -> None:
        """Record a node's start, and check that its durable incarnation number has increased."""
        if self._incarnation <= self._last_started_incarnation:
            raise self._violation(
                f"the node starts as incarnation {self._incarnation}, but has already run as {self._last_started_incarnation}"
            )
        self._last_started_incarnation = self._incarnation
        self.snapshot_segment = 0

    def catch_up(self, on_write: Callable[[Write], None]) -> None:
        """Read the newly durable records, and call `on_write` before applying each write."""
        self._read_new_records(None, on_write)
        for segment in self._later_segments():
            data = self._read_synced_bytes(segment, 0)
            if data.startswith(END_MARKER):
                continue  # preallocated, but not written yet
            reader = wal.SegmentReader(segment, read_record)
            frames = reader.feed(data)
            if frames and isinstance(frames[0].record, wal.SegmentHead):
                self._switch_segment(segment, frames[0].record, on_write)
                self.reader, self._file = reader, self._durable_file(segment)
                for frame in frames:
                    self._apply_record(frame.record, on_write)

    def _later_segments(self) -> list[int]:
        """Return the durable segments after the current one, in order.

        The list is cached until the directory changes, which few syncs do.
        """
        if self._segments_version != self.directory.durable_changes:
            self._segments_version = self.directory.durable_changes
            numbers = map(wal.segment_number, self.directory.durable_files)
            self._segments = sorted(segment for segment in numbers if segment is not None)
        return [segment for segment in self._segments if segment > self.reader.segment]

    def _switch_segment(
        self, segment: int, head: wal.SegmentHead, on_write: Callable[[Write], None]
    ) -> None:
        """Finish reading the current segment, and check that the next one's head continues it."""
        if head.previous.segment == self.reader.segment:
            self._read_new_records(head.previous.offset, on_write)
        if self.reader.end != head.previous:
            message = (
                f"segment {segment} says that the log ended at {_format_position(head.previous)}"
            )
            raise self._violation(
                f"{message}, but it is durable up to {_format_position(self.reader.end)}"
            )
        if head.previous == NOWHERE:
            self.durable_state = DurableState(head.snapshot)  # the first segment of a new node
        durable_state = self.durable_state
        head_state = (head.hard_state, head.snapshot, head.last_index)
        if head_state != (
            durable_state.hard_state,
            durable_state.snapshot,
            durable_state.last.index,
        ):
            durable = f"{durable_state.hard_state}, {durable_state.snapshot}, {durable_state.last}"
            raise self._violation(
                f"the header of segment {segment} is {head}, but the durable state is {durable}"
            )
        self.node_id = head.identity.node_id
        self._incarnation = head.incarnation

    def _read_new_records(self, until: int | None, on_write: Callable[[Write], None]) -> None:
        """Apply the current segment's newly synced records, up to the offset `until` if given."""
        end = self.reader.end
        data = self._read_synced_bytes(end.segment, end.offset)
        if until is not None:
            if self._file is not None and self._durable_file(end.segment) is None:
                # On a full disk, one job begins the next segment and deletes this one.
                data = self._file.synced_content(end.offset)
            data = data[: max(0, until - end.offset)]
        self.reader.resume()
        for frame in self.reader.feed(data):
            self._apply_record(frame.record, on_write)

    def _read_synced_bytes(self, segment: int, offset: int) -> bytes:
        """Return a segment's synced bytes from `offset` on; empty if its file is not durable."""
        file = self._durable_file(segment)
        return b"" if file is None else file.synced_content(offset)

    def _durable_file(self, segment: int) -> SimulatedFile | None:
        return self.directory.durable_files.get(wal.segment_name(segment))

    def _apply_record(self, record: wal.Record, on_write: Callable[[Write], None]) -> None:
        """Apply a record to the durable state if it is a write, including any snapshot in it."""
        if not isinstance(record, Write):
            return
        on_write(record)
        snapshot = record.snapshot
        if snapshot is not None:
            content = (
                self._snapshot_content(snapshot.last_included) if wal.has_file(snapshot) else b""
            )
            self.durable_state.store_snapshot(snapshot.last_included, content)
        self.durable_state.apply_write(record)
        if snapshot is not None:
            self.snapshot_segment = self.reader.segment
            self.durable_state.compact(snapshot.before_log, snapshot.last_included)

    def _snapshot_content(self, last_included: EntryId) -> bytes:
        """Return a snapshot file's synced bytes, and fail the run if the file is not durable."""
        file = self.directory.durable_files.get(wal.snapshot_name(last_included))
        if file is None:
            raise self._violation(
                f"snapshot {last_included} is named in the log, but its file is not durable"
            )
        return file.synced_content()

    def _violation(self, message: str) -> PropertyViolated:
        """Return the error for a log on disk that contradicts itself or what was written before."""
        return PropertyViolated(DURABLE_IS_RECOVERED, f"{self._name}: {message}", node=self._name)


class ReferenceKeyValueMachine:
    """The reference model: a key-value machine that applies the committed log directly."""

    def __init__(self, scripts: Mapping[bytes, Request]) -> None:
        self.state_machine = KeyValueMachine()
        self._scripts = scripts  # by the token that their replies contain

    def begin_entry(self, index: Index) -> None:
        """Tell the store the index of the log entry whose requests follow."""
        self.state_machine.begin_entry(index)

    def apply(self, command: bytes) -> bytes:
        """Expire keys up to the entry's timestamp, then apply each request in the entry.

        An `OUTCOME` request has the effects of a script that the leader ran; verify them first.
        """
        timestamp_ms = timestamp_of(command)
        previous_bytes = -1
        while previous_bytes != self.state_machine.memory_bytes:  # until all expired keys are swept
            previous_bytes = self.state_machine.memory_bytes
            run_to_end(self.state_machine.advance_time(timestamp_ms))
        for request in requests_in(command):
            if request[2:3] == (OUTCOME,):
                self._verify_script_effects(request, timestamp_ms)
            self.state_machine.apply(request, timestamp_ms)
        return b""

    def _verify_script_effects(self, logged_effects: Request, timestamp_ms: int) -> None:
        """Run a registered script again, and check that it has the logged effects.

        The leader ran the script on a copy of its state, and logged a request with the script's
        reply (argument 4) and its writes instead of the script. That request is `logged_effects`,
        and `rewrite_requests` computes it again. The script is identified by the token in its
        reply.
        """
        reply = logged_effects[4]
        script = next(
            (self._scripts[part] for part in TOKEN.findall(reply) if part in self._scripts), ()
        )
        # Skip unregistered scripts, and those that hit the leader's memory or disk limit.
        if not script or b"OOM" in reply or b"MISCONF" in reply:
            return
        [recomputed_effects] = run_steps(
            ScriptEffects(self.state_machine, timestamp_ms, MIB).rewrite_requests([script])
        )
        if recomputed_effects != logged_effects:
            both_effects = " and ".join(
                format_bytes(b" ".join(part[3:])) for part in (logged_effects, recomputed_effects)
            )
            raise PropertyViolated(
                SCRIPT_EFFECTS_MATCH,
                f"{format_bytes(b' '.join(script))} has different effects in the log and when it is rerun: {both_effects}",
            )

    def snapshot(self) -> bytes:
        """Return the store's complete snapshot as one byte string."""
        return b"".join(self.state_machine.snapshot())


@lru_cache(maxsize=64)
def requests_in(data: bytes) -> Sequence[Request]:
    """Return the requests in an entry's data, including the markers that identify batches.

    The result is cached, because every node applies the same entries.
    """
    parser = RequestParser()
    parser.feed(data[HEADER_BYTES:])
    return parser.take(UNLIMITED)


def timestamp_of(data: bytes) -> int:
    """Return the timestamp in the header of an entry's data, in milliseconds."""
    return int.from_bytes(data[1:HEADER_BYTES], "big")


def _format_position(position: wal.Position) -> str:
    """Format a position in the log as `segment+offset`."""
    return f"{position.segment}+{position.offset}"
