"""A server's log, read from those bytes on its disk that a power cut would spare."""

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
from leto_sim.result import PropertyViolated
from leto_sim.server_level.disk import SimulatedDirectory
from leto_sim.world.durable_log import DurableState

DURABLE_IS_RECOVERED: Final = "what is durable is found again, and nothing else"
SCRIPT_EFFECTS_MATCH: Final = "a script does what it does to the state at its place in the log"
TOKEN: Final = pattern(rb"<[a-z0-9]+\.[0-9]+>")
HEADER_BYTES: Final = 9  # of a command's entry: a version and a stamp in milliseconds
UNLIMITED: Final = 1 << 30  # more than any parser holds

# Each record is read twice: when it is ordered to be written, and when it is durable.
read_record = lru_cache(maxsize=4096)(decode_record)


class DurableLog:
    def __init__(self, name: str, directory: SimulatedDirectory) -> None:
        self.durable_state = DurableState()
        self.node_id: NodeId | None = None  # while nothing durable says it
        self.snapshot_segment = 0  # the segment in which the latest life named its latest snapshot
        self.directory = directory
        self._incarnation = 0
        self._last_started_incarnation = 0  # the latest incarnation that took part
        self._name = name
        self.reader = wal.SegmentReader(0)
        self._segments: list[int] = []  # whose names are durable, as of so many changes
        self._segments_version = 0

    def begin_incarnation(self) -> None:
        if self._incarnation <= self._last_started_incarnation:
            raise self._violation(
                f"incarnation {self._incarnation} begins after {self._last_started_incarnation}"
            )
        self._last_started_incarnation = self._incarnation
        self.snapshot_segment = 0

    def catch_up(self, about_to_perform: Callable[[Write], None]) -> None:
        """Read what has become durable. Each write is announced before it counts."""
        self._read_new_records(None, about_to_perform)
        for number in self._later_segments():
            data = self._synced_from(number, 0)
            if data.startswith(END_MARKER):
                continue  # it has not begun
            reader = wal.SegmentReader(number, read_record)
            frames = reader.feed(data)
            if frames and isinstance(frames[0].record, wal.SegmentHead):
                self._switch_segment(number, frames[0].record, about_to_perform)
                self.reader = reader
                for frame in frames:
                    self._apply_record(frame.record, about_to_perform)

    def _later_segments(self) -> list[int]:
        """Sorted. Hardly any sync makes a name durable: only then all of them are looked at."""
        if self._segments_version != self.directory.durable_changes:
            self._segments_version = self.directory.durable_changes
            numbers = map(wal.segment_number, self.directory.durable_files)
            self._segments = sorted(number for number in numbers if number is not None)
        return [number for number in self._segments if number > self.reader.segment]

    def _switch_segment(
        self, number: int, head: wal.SegmentHead, about_to_perform: Callable[[Write], None]
    ) -> None:
        if head.previous.segment == self.reader.segment:
            self._read_new_records(head.previous.offset, about_to_perform)
        if self.reader.end != head.previous:
            what = f"segment {number} says that the log ended at {_format_position(head.previous)}"
            raise self._violation(f"{what}, where {_format_position(self.reader.end)} is durable")
        if head.previous == NOWHERE:
            self.durable_state = DurableState(head.snapshot)  # a node is born here
        durable_state = self.durable_state
        told = (head.hard_state, head.snapshot, head.last_index)
        if told != (durable_state.hard_state, durable_state.snapshot, durable_state.last.index):
            durable = f"{durable_state.hard_state}, {durable_state.snapshot}, {durable_state.last}"
            raise self._violation(f"the head of segment {number} is {head} after {durable}")
        self.node_id = head.identity.node_id
        self._incarnation = head.incarnation

    def _read_new_records(
        self, until: int | None, about_to_perform: Callable[[Write], None]
    ) -> None:
        end = self.reader.end
        data = self._synced_from(end.segment, end.offset)
        if until is not None:
            data = data[: max(0, until - end.offset)]
        self.reader.resume()
        for frame in self.reader.feed(data):
            self._apply_record(frame.record, about_to_perform)

    def _synced_from(self, segment: int, offset: int) -> bytes:
        file = self.directory.durable_files.get(wal.segment_name(segment))
        return b"" if file is None else file.synced_content(offset)

    def _apply_record(self, record: wal.Record, about_to_perform: Callable[[Write], None]) -> None:
        if not isinstance(record, Write):
            return
        about_to_perform(record)
        mark = record.snapshot
        if mark is not None:
            content = self._snapshot_content(mark.last_included) if wal.has_file(mark) else b""
            self.durable_state.store_snapshot(mark.last_included, content)
        self.durable_state.apply_write(record)
        if mark is not None:
            self.snapshot_segment = self.reader.segment
            self.durable_state.compact(mark.before_log, mark.last_included)

    def _snapshot_content(self, last_included: EntryId) -> bytes:
        file = self.directory.durable_files.get(wal.snapshot_name(last_included))
        if file is None:
            raise self._violation(f"snapshot {last_included} is named, and its file is not durable")
        return file.synced_content()

    def _violation(self, what: str) -> PropertyViolated:
        return PropertyViolated(DURABLE_IS_RECOVERED, f"{self._name}: {what}", node=self._name)


class ReferenceKeyValueMachine:
    """Keys and values, as the entries of the log make them."""

    def __init__(self, scripts: Mapping[bytes, Request]) -> None:
        self.machine = KeyValueMachine()
        self._scripts = scripts  # by the tokens in their replies

    def begin_entry(self, index: Index) -> None:
        self.machine.begin_entry(index)

    def apply(self, command: bytes) -> bytes:
        stamp_ms = stamp_of(command)
        held_bytes = -1
        while held_bytes != self.machine.memory_bytes:  # until all that has expired is swept
            held_bytes = self.machine.memory_bytes
            run_to_end(self.machine.advance_time(stamp_ms))
        for request in requests_in(command):
            if request[2:3] == (OUTCOME,):
                self._verify_script_effects(request, stamp_ms)
            self.machine.apply(request, stamp_ms)
        return b""

    def _verify_script_effects(self, outcome: Request, stamp_ms: int) -> None:
        """The leader ran the script before it had the entry, on a copy of its state."""
        reply = outcome[4]
        script = next(
            (self._scripts[one] for one in TOKEN.findall(reply) if one in self._scripts), ()
        )
        if not script or b"OOM" in reply or b"MISCONF" in reply:  # by what the leader had room for
            return
        [again] = run_steps(ScriptEffects(self.machine, stamp_ms, MIB).rewrite_requests([script]))
        if again != outcome:
            told = " and ".join(format_bytes(b" ".join(one[3:])) for one in (outcome, again))
            raise PropertyViolated(
                SCRIPT_EFFECTS_MATCH, f"{format_bytes(b' '.join(script))} comes to {told}"
            )

    def snapshot(self) -> bytes:
        return b"".join(self.machine.snapshot())


@lru_cache(maxsize=64)
def requests_in(data: bytes) -> Sequence[Request]:
    """What an entry has a machine do; each node looks at the same entry. Tickets stand among them."""
    parser = RequestParser()
    parser.feed(data[HEADER_BYTES:])
    return parser.take(UNLIMITED)


def stamp_of(data: bytes) -> int:
    """The time of the log as of the entry that holds this, in milliseconds."""
    return int.from_bytes(data[1:HEADER_BYTES], "big")


def _format_position(position: wal.Position) -> str:
    return f"{position.segment}+{position.offset}"
