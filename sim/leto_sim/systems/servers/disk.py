"""A simulated file system with slow operations, and torn writes after power cuts.

A server submits disk jobs, each a sequence of operations, and gets each result as an event.

It guarantees only contract 4 of `leto.server.world`: synced data survives a power cut, and so does
an arbitrary subset of the unsynced sectors and directory changes. Killing a process loses nothing.

A failed sync behaves as on Linux: it can mark data as clean without writing it. Reads still return
that data, but no later sync makes it durable unless it is written again.
"""

import pickle
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum
from random import Random
from typing import Final, assert_never

import attrs

from leto.raft.types import Micros
from leto.server import world
from leto.wal import disk_ops
from leto_sim.world.time import Scheduler

SECTOR_BYTES = 512
_SYNC: Final = (disk_ops.SyncFile, disk_ops.SyncDirectory)
_RENAME_OR_DELETE: Final = disk_ops.Rename | disk_ops.Delete
_MEASUREMENTS_PER_CAPACITY: Final = 32
RETRY_US: Final = 100_000  # the retry interval for a write to a full disk


class StepFailed(Exception):
    """A disk operation failed, as it would with an error from the operating system."""


@attrs.define(eq=False)
class SimulatedFile:
    """A file that keeps the last synced content of each dirty sector, to simulate power cuts."""

    content: bytearray = attrs.field(factory=bytearray)  # the content as reads see it
    synced_size: int = 0  # the durable length
    _old_sectors: dict[int, bytes] = attrs.field(factory=dict[int, bytes], init=False)
    # `_old_sectors` has the durable content of each sector written since the last sync.
    # Those of them that a failed sync has marked as clean.
    _dropped_sectors: set[int] = attrs.field(factory=set[int], init=False)

    def write_at(self, offset: int, data: bytes) -> None:
        """Write `data` at `offset`, filling any gap after the end of the file with zeros."""
        if offset > len(self.content):
            self.resize(offset)
        self._save_old_sectors(offset, offset + len(data))
        self.content[offset : offset + len(data)] = data

    def resize(self, size_bytes: int) -> None:
        """Truncate the file, or extend it with zeros."""
        size_before = len(self.content)
        self._save_old_sectors(min(size_bytes, size_before), max(size_bytes, size_before))
        del self.content[size_bytes:]
        self.content.extend(bytes(size_bytes - len(self.content)))

    def sync(self) -> None:
        """Make the length and the dirty sectors durable."""
        dropped = sorted(self._dropped_sectors)
        self._old_sectors = {sector: self._old_sectors[sector] for sector in dropped}
        self.synced_size = len(self.content)

    def fail_sync(self, rng: Random) -> None:
        """Mark some or all of the dirty sectors as clean, without making them durable."""
        probability = rng.choice((0.5, 1.0))
        self._dropped_sectors.update(
            sector for sector in self._old_sectors if rng.random() < probability
        )

    def synced_content(self, offset: int = 0) -> bytes:
        """Return the content as of the last sync, from `offset` on."""
        if not self._old_sectors:
            return bytes(self.content[offset : self.synced_size])
        return bytes(self._with_sectors(self._old_sectors, self.synced_size)[offset:])

    def damage(self, offset: int, damaged_bytes: bytes) -> None:
        """Overwrite both the cached and the durable content, to simulate corruption."""
        self.content[offset : offset + len(damaged_bytes)] = damaged_bytes
        for position, byte in enumerate(damaged_bytes, offset):
            sector, sector_offset = divmod(position, SECTOR_BYTES)
            old_content = self._old_sectors.get(sector)
            if old_content is not None and sector_offset < len(old_content):
                self._old_sectors[sector] = (
                    old_content[:sector_offset] + bytes([byte]) + old_content[sector_offset + 1 :]
                )

    def cut_power(self, rng: Random, loss_probability: float) -> None:
        """Revert each unsynced sector with `loss_probability`, and make the rest durable.

        The file's length becomes the old one, the new one or something in between.
        """
        lost_sectors = {
            sector: old_state
            for sector, old_state in self._old_sectors.items()
            if rng.random() < loss_probability or sector in self._dropped_sectors
        }
        self._dropped_sectors.clear()
        old_state, new = self.synced_size, len(self.content)
        intermediate_size = rng.randint(min(old_state, new), max(old_state, new))
        self.content = self._with_sectors(
            lost_sectors, rng.choice((old_state, new, intermediate_size))
        )
        self.sync()

    def _with_sectors(self, sectors: dict[int, bytes], size_bytes: int) -> bytearray:
        """Return a copy of the content with `sectors` substituted, resized to `size_bytes`."""
        image = self.content.copy()
        for sector, sector_content in sectors.items():
            start = sector * SECTOR_BYTES
            image.extend(bytes(max(0, start + SECTOR_BYTES - len(image))))
            image[start : start + SECTOR_BYTES] = sector_content.ljust(SECTOR_BYTES, b"\0")
        image.extend(bytes(max(0, size_bytes - len(image))))
        del image[size_bytes:]
        return image

    def _save_old_sectors(self, start: int, end: int) -> None:
        """Save the durable content of the sectors in a byte range, before they are changed."""
        for sector in range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES)):
            self._dropped_sectors.discard(sector)
            if sector not in self._old_sectors:
                begin = sector * SECTOR_BYTES
                self._old_sectors[sector] = bytes(self.content[begin : begin + SECTOR_BYTES])


class SimulatedDirectory:
    """A data directory in which creations, renames and deletions are volatile until synced."""

    def __init__(self) -> None:
        self.durable_changes = 0  # the number of directory changes that have become durable
        self.max_synced_sizes: dict[str, int] = {}  # the largest synced size that each name has had
        self._names: dict[str, SimulatedFile] = {}
        self.durable_files: dict[str, SimulatedFile] = {}  # the entries that survive a power cut
        # Directory changes since the last sync: a name and its new file, or None for a deletion.
        self._unsynced: list[tuple[str, SimulatedFile | None]] = []
        self.capacity_bytes: int | None = None  # of its file system; None if there is no limit
        self._is_dirty = False  # a failed sync clears this, and any change sets it again

    def copy(self) -> SimulatedDirectory:
        """Return an independent copy, with the same unsynced changes."""
        # This is many times as fast as `deepcopy`.
        copied: SimulatedDirectory = pickle.loads(pickle.dumps(self))  # noqa: S301 - its own bytes
        return copied

    def listing(self) -> tuple[world.FileFound, ...]:
        """Return the name and size of each file, sorted by name."""
        return tuple(
            world.FileFound(name, len(file.content)) for name, file in sorted(self._names.items())
        )

    @property
    def used_bytes(self) -> int:
        """The total size of the files."""
        return sum(len(file.content) for file in self._names.values())

    def has_space_for(self, operations: Iterable[disk_ops.DiskOperation]) -> bool:
        """Return whether the files stay within `capacity_bytes` during these operations."""
        if self.capacity_bytes is None:
            return True
        sizes = {name: len(file.content) for name, file in self._names.items()}
        for operation in operations:
            match operation:
                case disk_ops.WriteAt(file=name, offset=offset, data=data):
                    sizes[name] = max(sizes.get(name, 0), offset + len(data))
                case disk_ops.Truncate(file=name, size_bytes=size_bytes):
                    sizes[name] = size_bytes
                case disk_ops.Rename(file=name, to=to):
                    sizes[to] = sizes.pop(name, 0)
                case disk_ops.Delete(file=name):
                    sizes.pop(name, None)
                case _:
                    pass
            if sum(sizes.values()) > self.capacity_bytes:
                return False
        return True

    def names_of(self, file: SimulatedFile) -> list[str]:
        """Return the file's current name and its durable name, without duplicates.

        They differ after a rename that is not synced yet. A deleted file may have neither.
        """
        entries = (*self._names.items(), *self.durable_files.items())
        return list(dict.fromkeys(name for name, named_file in entries if named_file is file))

    def remove_durably(self, file: SimulatedFile) -> None:
        """Remove a file, as another program might, so that no power cut brings it back."""
        for names in (self._names, self.durable_files):
            for name in [name for name, named_file in names.items() if named_file is file]:
                del names[name]
        self._unsynced = [change for change in self._unsynced if change[1] is not file]
        self.durable_changes += 1

    def read(self, name: str) -> bytes:
        return bytes(self._file(name).content)

    def perform(self, operation: disk_ops.DiskOperation) -> bytes | None:
        """Perform one disk operation. Return the data for a read, and None otherwise."""
        match operation:
            case disk_ops.WriteAt(file=name, offset=offset, data=data):
                self._open_or_create(name).write_at(offset, data)
            case disk_ops.SyncFile(file=name):
                file = self._file(name)
                file.sync()
                self.max_synced_sizes[name] = max(
                    file.synced_size, self.max_synced_sizes.get(name, 0)
                )
            case disk_ops.SyncDirectory():
                while self._is_dirty and self._unsynced:
                    self._make_durable(self._unsynced.pop(0))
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
                assert_never(operation)
        return None

    def perform_partly(self, operation: disk_ops.DiskOperation, rng: Random) -> None:
        """Perform an operation that a crash interrupts: only a random prefix of a write happens."""
        if isinstance(operation, disk_ops.WriteAt):
            data = operation.data[: rng.randint(0, len(operation.data))]
            if data:
                self._open_or_create(operation.file).write_at(operation.offset, data)

    def fail(self, operation: disk_ops.DiskOperation, rng: Random) -> None:
        """Perform an operation that ends with an I/O error."""
        match operation:
            case disk_ops.SyncFile(file=name):
                self._file(name).fail_sync(rng)
            case disk_ops.SyncDirectory():
                self._is_dirty = False
            case _:
                self.perform_partly(operation, rng)

    def cut_power(self, rng: Random) -> None:
        """Lose a random subset of the unsynced directory changes and sectors."""
        loss_probability = rng.choice((0.0, 0.5, rng.random(), 1.0))
        for change in self._unsynced:
            if rng.random() >= loss_probability:
                self._make_durable(change)
        self._unsynced.clear()
        self._names = dict(self.durable_files)
        for _, file in sorted(self._names.items()):
            file.cut_power(rng, loss_probability)

    def _set_name(self, name: str, file: SimulatedFile | None) -> None:
        """Bind `name` to `file`, or delete it if `file` is None. The change is not durable yet."""
        _bind_name(self._names, name, file)
        self._unsynced.append((name, file))
        self._is_dirty = True

    def _make_durable(self, change: tuple[str, SimulatedFile | None]) -> None:
        """Make one directory change durable: a name with its new file, or None for a deletion."""
        _bind_name(self.durable_files, *change)
        self.durable_changes += 1

    def _file(self, name: str) -> SimulatedFile:
        """Return the file with this name, or raise `StepFailed`."""
        file = self._names.get(name)
        if file is None:
            raise StepFailed(f"there is no file {name!r}")
        return file

    def _open_or_create(self, name: str) -> SimulatedFile:
        if name not in self._names:
            self._set_name(name, SimulatedFile())
        return self._names[name]


def _bind_name(names: dict[str, SimulatedFile], name: str, file: SimulatedFile | None) -> None:
    """Bind `name` to `file` and remove the file's old name; delete `name` if `file` is None."""
    if file is None:
        names.pop(name, None)
        return
    for former_name in [
        former_name for former_name, bound_file in names.items() if bound_file is file
    ]:
        del names[former_name]
    names[name] = file


class FreeSpace(Enum):
    """How much of a disk is free: enough, only the server's reserve, or nothing."""

    ENOUGH = "enough"
    RESERVE = "the server's reserve"
    NONE = "none"


@attrs.frozen(kw_only=True)
class DiskTiming:
    """The durations of disk operations. A sync takes a minimum plus an exponential tail."""

    step_us: int = 20
    search_us: int = 0  # the extra seek time of a read
    sync_least_us: int = 200
    sync_tail_us: int = 600

    def duration_us(self, operation: disk_ops.DiskOperation, rng: Random) -> Micros:
        """Draw the time that one disk operation takes."""
        if isinstance(operation, _SYNC):
            return self.sync_least_us + int(rng.expovariate(1 / self.sync_tail_us))
        return self.step_us + (self.search_us if isinstance(operation, disk_ops.ReadAt) else 0)


@attrs.define(eq=False)
class DiskQueue:
    """The queue that performs one process's disk jobs in order, in simulated time."""

    _directory: SimulatedDirectory
    _scheduler: Scheduler
    _rng: Random
    timing: DiskTiming
    _deliver: Callable[[world.ServerEvent], None]
    cannot_read: bool = False  # set by the nemesis
    free_space: FreeSpace = FreeSpace.ENOUGH  # set by the nemesis
    sync_delay_us: Micros = 0  # added to each job that syncs; set by the nemesis
    # Called once, during the next job that renames or deletes a file.
    on_rename_or_delete: Callable[[], None] | None = None
    _queue: deque[world.DiskJob] = attrs.field(factory=deque[world.DiskJob])
    _finish_times: deque[Micros] = attrs.field(factory=deque[Micros])  # one per queued job
    _stalled_until: Micros = 0
    _measured_bytes: int = 0  # the size of the files when this queue last reported the free space
    _failing: bool = False
    _closed: bool = False

    def submit(self, job: world.DiskJob) -> None:
        """Queue a job, and schedule its completion after all earlier jobs."""
        if self._closed:
            return
        starts_at = max(
            self._scheduler.now,
            self._stalled_until,
            self._finish_times[-1] if self._finish_times else 0,
        )
        ends_at = starts_at + sum(
            self.timing.duration_us(operation, self._rng) for operation in job.steps
        )
        if self.sync_delay_us and any(isinstance(operation, _SYNC) for operation in job.steps):
            ends_at += self.sync_delay_us
        self._queue.append(job)
        self._finish_times.append(ends_at)
        if self.on_rename_or_delete is not None and any(
            isinstance(operation, _RENAME_OR_DELETE) for operation in job.steps
        ):
            self._scheduler.at(self._rng.randint(starts_at, ends_at), self.on_rename_or_delete)
            self.on_rename_or_delete = None
        self._scheduler.at(ends_at, self._finish_job)

    def stall(self, duration_us: Micros) -> None:
        """Delay all queued jobs by `duration_us`, and start no new job for that long."""
        self._stalled_until = max(self._stalled_until, self._scheduler.now + duration_us)
        self._finish_times = deque([end + duration_us for end in self._finish_times])

    def fail(self) -> None:
        """Make the next job to finish fail after a random number of its operations."""
        self._failing = True

    def interrupt(self) -> None:
        """Stop because the process ends, after a random prefix of the current job's operations."""
        self._closed = True
        if self._queue:
            operations = self._queue[0].steps
            done_count = self._rng.randint(0, len(operations))
            with suppress(StepFailed):
                for operation in operations[:done_count]:
                    if self._lacks_space_for([operation]):
                        return
                    self._directory.perform(operation)
                for operation in operations[done_count : done_count + 1]:
                    self._directory.perform_partly(operation, self._rng)

    def _finish_job(self) -> None:
        """Perform the oldest job and deliver its result, unless the disk is stalled or full."""
        if self._closed:
            return
        # The disk has stalled since the job was queued.
        if self._finish_times[0] > self._scheduler.now:
            self._scheduler.at(self._finish_times[0], self._finish_job)
        elif self._lacks_space_for(self._queue[0].steps):
            self._scheduler.after(RETRY_US, self._finish_job)
            self._deliver(world.DiskSpaceMeasured(0))
        else:
            self._finish_times.popleft()
            self._deliver(self._perform(self._queue.popleft()))
            self._measure_after_growth()

    def _measure_after_growth(self) -> None:
        """Report the free space of a small disk when its files have grown, as the runtime does."""
        capacity_bytes = self._directory.capacity_bytes
        if capacity_bytes is None or self._closed or self.free_space is not FreeSpace.ENOUGH:
            return
        used_bytes = self._directory.used_bytes
        if abs(used_bytes - self._measured_bytes) >= capacity_bytes // _MEASUREMENTS_PER_CAPACITY:
            self._measured_bytes = used_bytes
            self._deliver(world.DiskSpaceMeasured(capacity_bytes - used_bytes))

    def _lacks_space_for(self, operations: Sequence[disk_ops.DiskOperation]) -> bool:
        """Return whether one of the operations is a write for which the disk has no space."""
        if self.free_space is FreeSpace.NONE:
            return any(isinstance(operation, disk_ops.WriteAt) for operation in operations)
        return not self._directory.has_space_for(operations)

    def _perform(self, job: world.DiskJob) -> world.ServerEvent:
        """Perform a job, and return the event for its success or failure.

        A failure closes the queue.
        """
        completed_operation_count = (
            self._rng.randint(0, len(job.steps)) if self._failing else len(job.steps)
        )
        try:
            results = [
                self._perform_operation(operation)
                for operation in job.steps[:completed_operation_count]
            ]
            if completed_operation_count < len(job.steps):
                self._directory.fail(job.steps[completed_operation_count], self._rng)
        except StepFailed as failure:
            reason = str(failure)
        else:
            if not self._failing:
                return world.DiskJobDone(
                    job.job, tuple([data for data in results if data is not None])
                )
            reason = "input/output error"
        self._closed = True
        self._queue.clear()
        return world.DiskJobFailed(job.job, reason)

    def _perform_operation(self, operation: disk_ops.DiskOperation) -> bytes | None:
        """Perform one disk operation; a read fails while `cannot_read` is set."""
        if self.cannot_read and isinstance(operation, disk_ops.ReadAt):
            raise StepFailed(f"input/output error while reading {operation.file}")
        return self._directory.perform(operation)
