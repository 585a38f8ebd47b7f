"""The files of a node: one thread that performs disk jobs, one after the other.

Responsible for clause 4 of the contract in `leto.server.world`: jobs in the order
given, a job's steps in order, each job answered once, none performed after a failure.
It knows no file's format. The same thread measures how much room there is, and where a step
finds none it waits, and tries again; so it does if the process has too many files open.

One thread is enough, because the jobs are one ordered lane anyway; and it is a thread
because nothing in the kernel reports when an fdatasync would not block.

Invariants:
    1. What `SyncFile` and `SyncDirectory` covered is durable before the job is answered.
    2. A failed sync is never tried again: the pages that it could not write count as
       clean from then on, and a second attempt would succeed without having written them.
       A write that found no room may be tried again: it starts where it started before,
       and what it syncs is no more than it writes.
"""

import contextlib
import errno
import fcntl
import os
import time
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Event, Thread
from typing import Final, TypeAlias, assert_never

from leto.server.world import (
    DiskJob,
    DiskJobDone,
    DiskJobFailed,
    DiskSpaceMeasured,
    LogLevel,
    LogLine,
)
from leto.wal import Delete, ReadAt, Rename, Step, SyncDirectory, SyncFile, Truncate, WriteAt
from leto_adapters import logs

Outcome: TypeAlias = DiskJobDone | DiskJobFailed | DiskSpaceMeasured

NO_SPACE_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
NO_DESCRIPTOR_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE})
RETRY_S = 0.1  # how soon a step that found no room is tried again

MEASURE_BUSY_S = 0.25  # how often the room is measured while there are jobs
MEASURE_IDLE_S = 1.0
MEASURE_BYTES = 4 << 20  # and as soon as so much was written: a fast disk is full in no time

# After each system call the thread must win back the interpreter lock, from a loop that may be
# fully busy. Measured on two cores, pwrite and fdatasync of 2 kB, median (99th percentile): idle
# loop 0.28 ms (1.6); busy loop 5.6 ms (11.9) at Python's default of 5 ms; 0.37 ms (0.67) at 50 us;
# 0.35 ms (1.0) at 20 us.
SWITCH_INTERVAL_S = 50e-6

# Writing and syncing in one call takes 0.04 ms less than in two, beside an idle and a busy loop.
# Linux has it; 0 elsewhere.
WRITE_DURABLY: int = getattr(os, "RWF_DSYNC", 0)
# macOS has no fdatasync, and its fsync leaves the data in the drive's memory. None elsewhere.
FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)


class Files:
    """The steps of disk jobs, on one directory; a file once used stays open."""

    def __init__(self, directory: int) -> None:
        self._directory = directory  # a descriptor, owned by the caller
        self._descriptors: dict[str, int] = {}
        self._synced_files: set[str] = set()  # files without a change since they were synced
        self._write_flags = WRITE_DURABLY  # 0 once the system has refused them
        self.written_bytes = 0  # ever

    def perform(self, step: Step, following: Step | None = None) -> bytes | None:
        """Do one step now, blocking; what it read, if it reads.

        A write is synced in the same call if that is the `following` step, which has nothing
        left to do then.

        Raises:
            OSError: the step failed.
        """
        match step:
            case WriteAt(file=file, offset=offset, data=data):
                is_to_be_synced = isinstance(following, SyncFile) and following.file == file
                is_durable = (
                    is_to_be_synced
                    and file in self._synced_files
                    and self._write_durably(file, offset, data)
                )
                if not is_durable:
                    self._write(file, offset, data)
            case SyncFile(file=file):
                if file not in self._synced_files:
                    _sync(self._descriptor(file), data_only=True)
                    self._synced_files.add(file)
            case SyncDirectory():
                _sync(self._directory)
            case Rename(file=file, to=to):
                self._rename(file, to)
            case Truncate(file=file, size_bytes=size_bytes):
                self._synced_files.discard(file)
                os.ftruncate(self._descriptor(file), size_bytes)
            case Delete(file=file):
                self._delete(file)
            case ReadAt(file=file, offset=offset, size_bytes=size_bytes):
                return self._read(file, offset, size_bytes)
            case _:
                assert_never(step)
        return None

    def close(self) -> None:
        """Close every file."""
        for file in list(self._descriptors):
            self._close_file(file)

    def _descriptor(self, file: str, *, create: bool = False) -> int:
        descriptor = self._descriptors.get(file)
        if descriptor is None:
            assert file == os.path.basename(file), f"a plain name (contract 5): {file!r}"  # noqa: PTH119
            flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
            descriptor = os.open(file, flags, 0o600, dir_fd=self._directory)
            self._descriptors[file] = descriptor
        return descriptor

    def _close_file(self, file: str) -> None:
        self._synced_files.discard(file)
        descriptor = self._descriptors.pop(file, None)
        if descriptor is not None:
            os.close(descriptor)

    def _write(self, file: str, offset: int, data: bytes) -> None:
        self._synced_files.discard(file)
        descriptor = self._descriptor(file, create=True)
        self.written_bytes += len(data)
        written = os.pwrite(descriptor, data, offset)
        while written < len(data):  # the kernel may take less, at 2 GiB or near a full disk
            written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)

    def _write_durably(self, file: str, offset: int, data: bytes) -> bool:
        """Write and sync in one call; False if the system does not, or not all of it."""
        if not self._write_flags:
            return False
        try:
            written = os.pwritev(self._descriptor(file), (data,), offset, self._write_flags)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            self._write_flags = 0
            return False
        self.written_bytes += written
        return written == len(data)

    def _read(self, file: str, offset: int, size_bytes: int) -> bytes:
        descriptor = self._descriptor(file)
        data = os.pread(descriptor, size_bytes, offset)
        while len(data) < size_bytes:
            more = os.pread(descriptor, size_bytes - len(data), offset + len(data))
            if not more:  # the end of the file
                break
            data += more
        return data

    def _rename(self, file: str, to: str) -> None:
        os.rename(file, to, src_dir_fd=self._directory, dst_dir_fd=self._directory)
        self._close_file(to)
        if file in self._descriptors:
            self._descriptors[to] = self._descriptors.pop(file)
        self._synced_files.discard(file)

    def _delete(self, file: str) -> None:
        self._close_file(file)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(file, dir_fd=self._directory)


class FreeSpaceMonitor:
    """Measures how much room there is beside the node's files; used by one thread."""

    def __init__(self, directory: int) -> None:
        self._directory = directory
        self._next_measurement_at_s = 0.0
        self._next_measurement_at_bytes = 0

    def measure_if_due(self, written_bytes: int) -> DiskSpaceMeasured | None:
        """A measurement, if one is due when so much has ever been written."""
        now = time.monotonic()
        if now < self._next_measurement_at_s and written_bytes < self._next_measurement_at_bytes:
            return None
        self._next_measurement_at_s = now + MEASURE_BUSY_S
        self._next_measurement_at_bytes = written_bytes + MEASURE_BYTES
        system = os.fstatvfs(self._directory)
        return DiskSpaceMeasured(system.f_bavail * system.f_frsize)


class _Closing(Exception):
    """No writer waits any longer for there to be room."""


class Disk:
    """The disk thread of a node.

    Args:
        directory: the descriptor of the node's directory; owned by the caller.
        wake: called from the disk thread when there is something to `pop_outcome`; it has the
            owner's thread call `pop_outcome` soon.
    """

    def __init__(self, directory: int, wake: Callable[[], None]) -> None:
        self._files = Files(directory)
        self._space_monitor = FreeSpaceMonitor(directory)
        self._wake = wake
        self._jobs: SimpleQueue[DiskJob | None] = SimpleQueue()
        self._outcomes: deque[Outcome | Exception] = deque()
        self._is_closing = Event()
        self._worker = Thread(target=self._run_worker, name="leto-disk", daemon=True)
        self._worker.start()

    def submit(self, job: DiskJob) -> None:
        """Have the job performed after those submitted before."""
        self._jobs.put(job)

    def pop_outcome(self) -> Outcome | None:
        """Return the next outcome, in the order of the jobs, if there is one.

        Raises:
            Exception: the disk thread itself is broken.
        """
        if not self._outcomes:
            return None
        outcome = self._outcomes.popleft()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def close(self) -> None:
        """Let the jobs submitted so far be performed, as far as there is room; end the thread."""
        self._is_closing.set()
        self._jobs.put(None)
        self._worker.join()

    def _run_worker(self) -> None:
        """The thread: until told to end, or until a job fails."""
        is_well = True
        while is_well and (job := self._next_job()) is not None:
            outcome = self._run_job(job)
            if outcome is not None:
                self._post_outcome(outcome)
            is_well = isinstance(outcome, DiskJobDone)
        self._files.close()

    def _next_job(self) -> DiskJob | None:
        """Wait for it, and measure the room meanwhile; None: there will be no other."""
        while True:
            measured = self._space_monitor.measure_if_due(self._files.written_bytes)
            if measured is not None:
                self._post_outcome(measured)
            try:
                job = self._jobs.get(timeout=MEASURE_IDLE_S)
            except Empty:
                pass
            else:
                return job

    def _post_outcome(self, outcome: Outcome | Exception) -> None:
        self._outcomes.append(outcome)
        if len(self._outcomes) == 1:  # else the owner has yet to come for an earlier one
            self._wake()

    def _run_job(self, job: DiskJob) -> Outcome | Exception | None:
        """None: it waits for room, and must not any longer."""
        results: list[bytes] = []
        last = len(job.steps) - 1
        for number, step in enumerate(job.steps):
            following = job.steps[number + 1] if number < last else None
            try:
                result = self._perform_with_retry(step, following)
            except _Closing:
                return None
            except OSError as error:
                return DiskJobFailed(job.job, f"{_describe_step(step)}: {error.strerror}")
            except Exception as error:  # noqa: BLE001 - ours to fix: the owner raises it again
                return error
            if result is not None:
                results.append(result)
        return DiskJobDone(job.job, tuple(results))

    def _perform_with_retry(self, step: Step, following: Step | None) -> bytes | None:
        has_warned = False
        while True:
            try:
                return self._files.perform(step, following)
            except OSError as error:
                if (
                    error.errno in NO_DESCRIPTOR_ERRNOS
                ):  # nothing was done: the file was to be opened
                    if not has_warned:
                        fields = (("file", _describe_step(step)), ("reason", str(error.strerror)))
                        logs.write(LogLine(LogLevel.ERROR, "the disk waits: no file opens", fields))
                        has_warned = True
                elif error.errno in NO_SPACE_ERRNOS and not isinstance(
                    step, SyncFile | SyncDirectory
                ):
                    self._post_outcome(DiskSpaceMeasured(0))
                else:
                    raise
            if self._is_closing.wait(RETRY_S):
                raise _Closing


def _sync(descriptor: int, *, data_only: bool = False) -> None:
    if FULL_SYNC is not None:
        fcntl.fcntl(descriptor, FULL_SYNC)
    elif data_only:
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def _describe_step(step: Step) -> str:
    """The step without its data, for a message."""
    file = "" if isinstance(step, SyncDirectory) else f" {step.file}"
    return type(step).__name__ + file
