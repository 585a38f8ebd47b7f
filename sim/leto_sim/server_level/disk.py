"""The disk of a simulated machine: files that a power cut tears, slow steps, damage.

It promises no more than contract 4 of `leto.server.world`: what was synced survives a power cut,
and of all since then any subset of the sectors and names. A killed process loses nothing.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from random import Random
from typing import TYPE_CHECKING, Final, assert_never

import attrs

from leto.raft.status import Status
from leto.raft.types import Micros
from leto.server import world
from leto.wal import SegmentReader, disk_ops, has_file, segment_number, snapshot_name
from leto_sim.faults import DiskDamage
from leto_sim.result import PropertyViolated
from leto_sim.world.time import Scheduler

if TYPE_CHECKING:
    from leto_sim.server_level.cluster import ServerMachine

SECTOR_BYTES = 512
_RENAME_OR_DELETE: Final = disk_ops.Rename | disk_ops.Delete
RETRY_US: Final = 100_000  # how soon a step that found no room is tried again


class StepFailed(Exception):
    """The operating system would refuse this step."""


@attrs.define(eq=False)
class SimulatedFile:
    content: bytearray = attrs.field(factory=bytearray)  # what a read returns
    synced_size: int = 0  # the length that the platters know
    _old_sectors: dict[int, bytes] = attrs.field(factory=dict[int, bytes], init=False)
    # Of each sector written since the last sync: what the platters still hold.

    def write_at(self, offset: int, data: bytes) -> None:
        """Writes; a hole between the end and `offset` reads as zeros."""
        if offset > len(self.content):
            self.resize(offset)
        self._save_old_sectors(offset, offset + len(data))
        self.content[offset : offset + len(data)] = data

    def resize(self, size_bytes: int) -> None:
        size_before = len(self.content)
        self._save_old_sectors(min(size_bytes, size_before), max(size_bytes, size_before))
        del self.content[size_bytes:]
        self.content.extend(bytes(size_bytes - len(self.content)))

    def sync(self) -> None:
        self._old_sectors.clear()
        self.synced_size = len(self.content)

    def synced_content(self, offset: int = 0) -> bytes:
        """What is sure to survive from `offset` on: the content as of the last sync."""
        if not self._old_sectors:
            return bytes(self.content[offset : self.synced_size])
        return bytes(self._with_sectors(self._old_sectors, self.synced_size)[offset:])

    def damage(self, offset: int, data: bytes) -> None:
        self.content[offset : offset + len(data)] = data
        for position, byte in enumerate(data, offset):
            sector, place = divmod(position, SECTOR_BYTES)
            old = self._old_sectors.get(sector)
            if old is not None and place < len(old):
                self._old_sectors[sector] = old[:place] + bytes([byte]) + old[place + 1 :]

    def cut_power(self, rng: Random, loss: float) -> None:
        """Loses each unsynced sector with the probability `loss`; the rest is on the platters."""
        lost = {sector: old for sector, old in self._old_sectors.items() if rng.random() < loss}
        old, new = self.synced_size, len(self.content)
        between = rng.randint(min(old, new), max(old, new))
        self.content = self._with_sectors(lost, rng.choice((old, new, between)))
        self.sync()

    def _with_sectors(self, sectors: dict[int, bytes], size_bytes: int) -> bytearray:
        image = self.content.copy()
        for sector, old in sectors.items():
            start = sector * SECTOR_BYTES
            image.extend(bytes(max(0, start + SECTOR_BYTES - len(image))))
            image[start : start + SECTOR_BYTES] = old.ljust(SECTOR_BYTES, b"\0")
        image.extend(bytes(max(0, size_bytes - len(image))))
        del image[size_bytes:]
        return image

    def _save_old_sectors(self, start: int, end: int) -> None:
        for sector in range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES)):
            if sector not in self._old_sectors:
                begin = sector * SECTOR_BYTES
                self._old_sectors[sector] = bytes(self.content[begin : begin + SECTOR_BYTES])


class SimulatedDirectory:
    def __init__(self) -> None:
        self.durable_changes = 0  # of names
        self.most_synced: dict[str, int] = {}  # bytes, of each name that was ever synced
        self._names: dict[str, SimulatedFile] = {}
        self.durable_files: dict[str, SimulatedFile] = {}  # whose names survive a power cut
        # Names that were given to a file, or removed, since the last sync.
        self._unsynced: list[tuple[str, SimulatedFile | None]] = []

    def listing(self) -> tuple[world.FileFound, ...]:
        return tuple(
            world.FileFound(name, len(file.content)) for name, file in sorted(self._names.items())
        )

    def read(self, name: str) -> bytes:
        return bytes(self._file(name).content)

    def perform(self, step: disk_ops.Step) -> bytes | None:
        """A read returns what it read."""
        match step:
            case disk_ops.WriteAt(file=name, offset=offset, data=data):
                self._open_or_create(name).write_at(offset, data)
            case disk_ops.SyncFile(file=name):
                file = self._file(name)
                file.sync()
                self.most_synced[name] = max(file.synced_size, self.most_synced.get(name, 0))
            case disk_ops.SyncDirectory():
                for change in self._unsynced:
                    self._make_durable(change)
                self._unsynced.clear()
            case disk_ops.ReadAt(file=name, offset=offset, size_bytes=size_bytes):
                return bytes(self._file(name).content[offset : offset + size_bytes])
            case disk_ops.Truncate(file=name, size_bytes=size_bytes):
                self._file(name).resize(size_bytes)
            case disk_ops.Rename(file=name, to=to):
                self._set_name(to, self._file(name))
            case disk_ops.Delete(file=name):
                if name in self._names:
                    self._set_name(name, None)
            case _:
                assert_never(step)
        return None

    def perform_partly(self, step: disk_ops.Step, rng: Random) -> None:
        """Begins a step that a crash interrupts: of a write, a prefix arrives."""
        if isinstance(step, disk_ops.WriteAt):
            data = step.data[: rng.randint(0, len(step.data))]
            if data:
                self._open_or_create(step.file).write_at(step.offset, data)

    def cut_power(self, rng: Random) -> None:
        loss = rng.choice((0.0, 0.5, rng.random(), 1.0))
        for change in self._unsynced:
            if rng.random() >= loss:
                self._make_durable(change)
        self._unsynced.clear()
        self._names = dict(self.durable_files)
        for _, file in sorted(self._names.items()):
            file.cut_power(rng, loss)

    def _set_name(self, name: str, file: SimulatedFile | None) -> None:
        _rename(self._names, name, file)
        self._unsynced.append((name, file))

    def _make_durable(self, change: tuple[str, SimulatedFile | None]) -> None:
        _rename(self.durable_files, *change)
        self.durable_changes += 1

    def _file(self, name: str) -> SimulatedFile:
        file = self._names.get(name)
        if file is None:
            raise StepFailed(f"there is no file {name!r}")
        return file

    def _open_or_create(self, name: str) -> SimulatedFile:
        if name not in self._names:
            self._set_name(name, SimulatedFile())
        return self._names[name]


def _rename(names: dict[str, SimulatedFile], name: str, file: SimulatedFile | None) -> None:
    if file is None:
        names.pop(name, None)
        return
    for former in [former for former, known in names.items() if known is file]:
        del names[former]
    names[name] = file


class FreeSpace(Enum):
    ENOUGH = "enough"
    RESERVE = "the server's reserve"
    NONE = "none"


@attrs.frozen(kw_only=True)
class DiskTiming:
    step_us: int = 20
    search_us: int = 0  # besides, before it reads
    sync_least_us: int = 200
    sync_tail_us: int = 600

    def duration_us(self, step: disk_ops.Step, rng: Random) -> Micros:
        if isinstance(step, disk_ops.SyncFile | disk_ops.SyncDirectory):
            return self.sync_least_us + int(rng.expovariate(1 / self.sync_tail_us))
        return self.step_us + (self.search_us if isinstance(step, disk_ops.ReadAt) else 0)


@attrs.define(eq=False)
class DiskQueue:
    """Performs the jobs of one life of a process one after another, in virtual time."""

    _directory: SimulatedDirectory
    _scheduler: Scheduler
    _rng: Random
    timing: DiskTiming
    _deliver: Callable[[world.Fact], None]
    cannot_read: bool = False  # written by the faults
    free_space: FreeSpace = FreeSpace.ENOUGH  # the same
    on_rename_or_delete: Callable[[], None] | None = (
        None  # called in the middle of the next job that does
    )
    _queue: deque[world.DiskJob] = attrs.field(factory=deque[world.DiskJob])
    _finish_times: deque[Micros] = attrs.field(factory=deque[Micros])  # when each of them is done
    _failing: bool = False
    _closed: bool = False

    def submit(self, job: world.DiskJob) -> None:
        if self._closed:
            return
        begin = (
            max(self._finish_times[-1], self._scheduler.now)
            if self._finish_times
            else self._scheduler.now
        )
        end = begin + sum(self.timing.duration_us(step, self._rng) for step in job.steps)
        self._queue.append(job)
        self._finish_times.append(end)
        if self.on_rename_or_delete is not None and any(
            isinstance(one, _RENAME_OR_DELETE) for one in job.steps
        ):
            self._scheduler.at(self._rng.randint(begin, end), self.on_rename_or_delete)
            self.on_rename_or_delete = None
        self._scheduler.at(end, self._end_job)

    def stall(self, duration_us: Micros) -> None:
        self._finish_times = deque([end + duration_us for end in self._finish_times])

    def fail(self) -> None:
        """Lets the next job to end fail, somewhere on its way."""
        self._failing = True

    def interrupt(self) -> None:
        """The process ends now: of the job under way some steps are done, and one in part."""
        self._closed = True
        if self._queue:
            steps = self._queue[0].steps
            done = self._rng.randint(0, len(steps))
            with suppress(StepFailed):
                for step in steps[:done]:
                    if self._is_out_of_space(step):
                        return
                    self._directory.perform(step)
                for step in steps[done : done + 1]:
                    self._directory.perform_partly(step, self._rng)

    def _end_job(self) -> None:
        if self._closed:
            return
        if self._finish_times[0] > self._scheduler.now:  # the disk stalled meanwhile
            self._scheduler.at(self._finish_times[0], self._end_job)
        elif any(map(self._is_out_of_space, self._queue[0].steps)):
            self._scheduler.after(RETRY_US, self._end_job)
            self._deliver(world.DiskSpaceMeasured(0))
        else:
            self._finish_times.popleft()
            self._deliver(self._perform(self._queue.popleft()))

    def _is_out_of_space(self, step: disk_ops.Step) -> bool:
        return self.free_space is FreeSpace.NONE and isinstance(step, disk_ops.WriteAt)

    def _perform(self, job: world.DiskJob) -> world.Fact:
        steps_done = self._rng.randint(0, len(job.steps)) if self._failing else len(job.steps)
        try:
            read = [self._perform_step(step) for step in job.steps[:steps_done]]
        except StepFailed as failure:
            reason = str(failure)
        else:
            if not self._failing:
                return world.DiskJobDone(job.job, tuple([one for one in read if one is not None]))
            reason = "input/output error"
        self._closed = True
        self._queue.clear()
        return world.DiskJobFailed(job.job, reason)

    def _perform_step(self, step: disk_ops.Step) -> bytes | None:
        if self.cannot_read and isinstance(step, disk_ops.ReadAt):
            raise StepFailed(f"input/output error while reading {step.file}")
        return self._directory.perform(step)


@attrs.frozen(eq=False)
class InjectedDamage:
    name: str
    file: SimulatedFile
    offset: int
    damaged_bytes: bytes
    incarnation: int  # of the machine's server, in which it was inflicted

    def is_present_in(self, directory: SimulatedDirectory) -> bool:
        """Whether a server that starts there would come across it."""
        if directory.durable_files.get(self.name) is not self.file:
            return False
        return (
            self.file.synced_content(self.offset)[: len(self.damaged_bytes)] == self.damaged_bytes
        )

    def __str__(self) -> str:
        return f"{len(self.damaged_bytes)} bytes of {self.name} at offset {self.offset}"


def inject_damage(
    damage: DiskDamage, machine: "ServerMachine", rng: Random
) -> InjectedDamage | None:
    """Damages a whole file that a boot must find whole; None if chance finds nothing to do."""
    files, places = machine.directory.durable_files, _damageable_files(machine)
    if not places:
        return None
    # The last is the snapshot, or the newest segment.
    name, size_bytes = rng.choice((places[-1], rng.choice(places)))
    file, content = files[name], files[name].synced_content()
    if damage is DiskDamage.FLIPPED:
        offset = rng.randrange(size_bytes)
        after = bytes([content[offset] ^ 1 << rng.randrange(8)])
    else:
        offset = SECTOR_BYTES * rng.randrange(-(-size_bytes // SECTOR_BYTES))
        damaged_bytes = min(SECTOR_BYTES, size_bytes - offset)
        other = (
            files[rng.choice(sorted(files))].synced_content()
            if damage is DiskDamage.ASTRAY
            else b""
        )
        sector = SECTOR_BYTES * rng.randrange(-(-len(other) // SECTOR_BYTES) or 1)
        after = other[sector : sector + damaged_bytes].ljust(damaged_bytes, b"\0")
    is_wounded = any(wound.file is file for wound in machine.damages)
    if is_wounded or content[offset : offset + len(after)] == after:
        return None
    file.damage(offset, after)
    machine.damages.append(InjectedDamage(name, file, offset, after, machine.incarnation_count))
    return machine.damages[-1]


def check_damage_detected(machine: "ServerMachine", status: Status) -> None:
    """No server goes on from a log or a snapshot that was damaged before it started."""
    mark = machine.disk.durable_state.snapshot
    has_restored = mark is not None and status.last_applied >= mark.last_included.index
    restored = snapshot_name(mark.last_included) if mark is not None and has_restored else ""
    for wound in machine.damages:
        is_read = segment_number(wound.name) is not None or wound.name == restored
        if (
            wound.incarnation < machine.incarnation_count
            and is_read
            and wound.is_present_in(machine.directory)
        ):
            what = f"{machine.name} has restored {wound}"
            raise PropertyViolated("nothing damaged is restored", what, node=machine.name)


def _damageable_files(machine: "ServerMachine") -> list[tuple[str, int]]:
    """The files that a boot must find whole, by name, and how many bytes of each."""
    # Spared is what tells damage from a torn tail: the frames behind the furthest sync mark.
    found: list[tuple[str, int]] = []
    synced, files = machine.disk.reader.furthest_synced, machine.directory.durable_files
    for name in sorted(files):
        number = segment_number(name)
        if number is not None and number <= synced.segment:
            reader = SegmentReader(number)
            reader.feed(files[name].synced_content() if number < synced.segment else b"")
            is_last = number == synced.segment
            found.append((name, synced.offset if is_last else reader.end.offset))
    mark = machine.disk.durable_state.snapshot
    if mark is not None and has_file(mark) and snapshot_name(mark.last_included) in files:
        found.append((snapshot_name(mark.last_included), mark.size_bytes))
    return [place for place in found if place[1]]
