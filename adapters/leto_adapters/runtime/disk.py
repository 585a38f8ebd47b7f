"""A node's disk thread, which runs jobs (lists of file operations) in order.

This implements clause 4 of the contract in `leto.server.world`: jobs and their operations run in
order, each job gets one outcome, and no job runs after a failure. File formats are not known here.
The thread also measures free space, notices if another program deletes an open file, and retries an
operation that lacks disk space or file descriptors.

One thread is enough, because the jobs are ordered anyway. A thread is needed because fdatasync has
no non-blocking form.

Invariants:
    1. Everything that `SyncFile` and `SyncDirectory` cover is durable before the job completes.
    2. A failed sync is never retried: the kernel marks the unwritten pages as clean, so a retry
       would succeed without writing them. A write that failed for lack of space may be retried,
       because it starts at the same offset and syncs only the data that it writes.
"""

import contextlib
import errno
import fcntl
import os
import sys
import time
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Event, Thread
from typing import Final, TypeAlias, assert_never

from leto.server.log.latency_histogram import LatencyHistogram
from leto.server.world import (
    DiskJob,
    DiskJobDone,
    DiskJobFailed,
    DiskSpaceMeasured,
    FilesDeleted,
    LogLevel,
)
from leto.wal import (
    Delete,
    DiskOperation,
    ReadAt,
    Rename,
    SyncDirectory,
    SyncFile,
    Truncate,
    WriteAt,
)
from leto_adapters import logs
from leto_adapters.runtime.clock import monotonic_us

Outcome: TypeAlias = DiskJobDone | DiskJobFailed | DiskSpaceMeasured | FilesDeleted

NO_SPACE_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
NO_DESCRIPTOR_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE})
RETRY_S = 0.1  # the delay before retrying an operation that lacked space or descriptors
LARGE_FILE_BYTES: Final = 128 << 20  # from this size, a deleted file is freed in the background

SPACE_CHECK_INTERVAL_BUSY_S = 0.25  # how often to measure free space while there are jobs
SPACE_CHECK_INTERVAL_IDLE_S = 1.0
SPACE_CHECK_INTERVAL_BYTES = 4 << 20  # also after writing this much: a fast disk fills quickly

# After each system call, the disk thread must reacquire the GIL from a possibly busy event loop.
# Median (99th percentile) of a 2 kB pwrite and fdatasync on two cores: 0.28 ms (1.6) with an idle
# loop. With a busy loop: 5.6 ms (11.9) at Python's default interval of 5 ms, 0.37 ms (0.67) at 50
# us, and 0.35 ms (1.0) at 20 us.
SWITCH_INTERVAL_S = 50e-6

# Writing and syncing in one system call saves 0.04 ms, whether the loop is idle or busy. The flag
# exists only on Linux, and is 0 elsewhere.
WRITE_DURABLY: int = getattr(os, "RWF_DSYNC", 0)
# macOS has no fdatasync, and its fsync does not flush the drive's cache. None on other systems.
FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
# The errors of file systems that lack it, such as network shares. Any other error is a failed sync.
_UNSUPPORTED_ERRNOS: Final = frozenset(
    {errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL}
)


class Files:
    """A blocking executor of disk operations in one directory, which keeps used files open.

    Args:
        directory: The directory's file descriptor. The caller closes it.
    """

    def __init__(self, directory: int) -> None:
        self._directory = directory
        self._descriptors: dict[str, int] = {}
        self._synced_files: set[str] = set()  # files unchanged since their last sync
        self._durable_write_flag = WRITE_DURABLY  # 0 once the system has rejected the flag
        self._reported_deleted: set[str] = set()  # open files that `find_deleted` has returned
        self.is_directory_deleted = False  # as of the last `find_deleted`
        self.written_bytes = 0  # the total since this object was created
        self.sync_latency = LatencyHistogram()  # of each system call that makes data durable

    def perform(self, step: DiskOperation, following: DiskOperation | None = None) -> bytes | None:
        """Perform one file operation, blocking until it is complete.

        Args:
            step: The file operation to perform.
            following: The next one, if known. If it syncs the file just written, both may be
                done in one system call, and performing the sync afterwards costs nothing. That call
                syncs only the new data, so the rest of the file must already be synced.

        Returns:
            The data for a `ReadAt`, otherwise None.

        Raises:
            OSError: The file operation failed.
        """
        match step:
            case WriteAt(file=file, offset=offset, data=data):
                is_sync_next = isinstance(following, SyncFile) and following.file == file
                is_durable = (
                    is_sync_next
                    and file in self._synced_files
                    and self._write_durably(file, offset, data)
                )
                if not is_durable:
                    self._write(file, offset, data)
            case SyncFile(file=file):
                if file not in self._synced_files:
                    self._sync(self._descriptor(file), data_only=True)
                    self._synced_files.add(file)
            case SyncDirectory():
                self._sync(self._directory, data_only=False)
            case Rename(file=file, to=new_name):
                self._rename(file, new_name)
            case Truncate(file=file, size_bytes=size_bytes):
                self._synced_files.discard(file)
                os.ftruncate(self._descriptor(file), size_bytes)
            case Delete(file=file):
                self._delete(file)
            case ReadAt() if step.is_check:
                return self._read_uncached(step)
            case ReadAt(file=file, offset=offset, size_bytes=size_bytes):
                return self._read(file, offset, size_bytes)
            case _:
                assert_never(step)
        return None

    def find_deleted(self) -> FilesDeleted | None:
        """Return what another program has deleted since the last call, or None if nothing.

        Only open files are checked, which includes all that a node uses. They stay usable through
        their descriptors until the process ends.
        """
        missing_files = {file for file in self._descriptors if not self._exists(file)}
        newly_missing_files = tuple(sorted(missing_files - self._reported_deleted))
        self._reported_deleted = missing_files
        was_directory_deleted = self.is_directory_deleted
        if missing_files and os.fstat(self._directory).st_nlink == 0:
            self.is_directory_deleted = True
        if not newly_missing_files and self.is_directory_deleted == was_directory_deleted:
            return None
        return FilesDeleted(newly_missing_files, self.is_directory_deleted)

    def _exists(self, file: str) -> bool:
        """Return False if the directory certainly has no such file."""
        try:
            os.stat(file, dir_fd=self._directory)
        except OSError as error:
            return error.errno != errno.ENOENT
        return True

    def close(self) -> None:
        """Close all open files."""
        for file in list(self._descriptors):
            self._close_file(file)

    def _descriptor(self, file: str, *, create: bool = False) -> int:
        """Return the cached descriptor of `file`, opening the file on first use."""
        descriptor = self._descriptors.get(file)
        if descriptor is None:
            assert file == os.path.basename(file), f"expected a file name, not a path: {file!r}"  # noqa: PTH119
            flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
            descriptor = os.open(file, flags, 0o600, dir_fd=self._directory)
            self._descriptors[file] = descriptor
        return descriptor

    def _close_file(self, file: str) -> None:
        """Close a file's cached descriptor, if it has one, and forget the file's state."""
        self._reported_deleted.discard(file)
        self._synced_files.discard(file)
        descriptor = self._descriptors.pop(file, None)
        if descriptor is not None:
            os.close(descriptor)

    def _sync(self, descriptor: int, *, data_only: bool) -> None:
        """Sync a file or the directory, and record how long that took."""
        started_at = monotonic_us()
        sync_descriptor(descriptor, data_only=data_only)
        self.sync_latency.record(monotonic_us() - started_at)

    def _write(self, file: str, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset` without syncing, creating the file if necessary."""
        self._synced_files.discard(file)
        descriptor = self._descriptor(file, create=True)
        self.written_bytes += len(data)
        written = os.pwrite(descriptor, data, offset)
        while written < len(data):  # a short write: over 2 GiB, or the disk is nearly full
            written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)

    def _write_durably(self, file: str, offset: int, data: bytes) -> bool:
        """Write and sync in one system call; return False if unsupported or the write was short.

        `_durable_write_flag` is Linux's RWF_DSYNC, or 0 if the system does not support that flag.
        """
        if not self._durable_write_flag:
            return False
        started_at = monotonic_us()
        try:
            written = os.pwritev(self._descriptor(file), (data,), offset, self._durable_write_flag)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            self._durable_write_flag = 0
            return False
        self.sync_latency.record(monotonic_us() - started_at)
        self.written_bytes += written
        return written == len(data)

    def _read(self, file: str, offset: int, size_bytes: int) -> bytes:
        """Read `size_bytes` at `offset`, or fewer only if the file ends before that."""
        descriptor = self._descriptor(file)
        data = os.pread(descriptor, size_bytes, offset)
        while len(data) < size_bytes:
            more = os.pread(descriptor, size_bytes - len(data), offset + len(data))
            if not more:  # end of file
                break
            data += more
        return data

    def _read_uncached(self, read_op: ReadAt) -> bytes:
        """Read from the device rather than the page cache; return no data for a bad sector."""
        if sys.platform == "linux":
            descriptor = self._descriptor(read_op.file)
            os.posix_fadvise(descriptor, read_op.offset, read_op.size_bytes, os.POSIX_FADV_DONTNEED)
        try:
            return self._read(read_op.file, read_op.offset, read_op.size_bytes)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return b""

    def _rename(self, file: str, new_name: str) -> None:
        """Rename a file, and keep its open descriptor under the new name."""
        try:
            os.rename(file, new_name, src_dir_fd=self._directory, dst_dir_fd=self._directory)
        except FileNotFoundError:
            if file not in self._descriptors:
                raise
            # Another program has deleted it. `find_deleted` will report the new name as missing.
            self._delete(new_name)
        self._close_file(new_name)
        if file in self._descriptors:
            self._descriptors[new_name] = self._descriptors.pop(file)
        self._synced_files.discard(file)

    def _delete(self, file: str) -> None:
        """Delete a file if it exists, without waiting until the blocks of a large one are free."""
        self._close_file(file)
        with contextlib.suppress(FileNotFoundError):
            if os.stat(file, dir_fd=self._directory).st_size < LARGE_FILE_BYTES:
                os.unlink(file, dir_fd=self._directory)
                return
            descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._directory)
            try:
                os.unlink(file, dir_fd=self._directory)
            finally:
                close_deleted_file(descriptor)


class FreeSpaceMonitor:
    """A rate-limited probe of the free space in a directory's file system. Not thread-safe."""

    def __init__(self, directory: int) -> None:
        self._directory = directory
        self._next_measurement_at_s = 0.0
        self._next_measurement_at_bytes = 0

    def measure_if_due(self, written_bytes: int) -> DiskSpaceMeasured | None:
        """Measure the free space if enough time has passed or enough bytes have been written.

        `written_bytes` is the total written so far. Return None if no measurement is due.
        """
        now = time.monotonic()
        if now < self._next_measurement_at_s and written_bytes < self._next_measurement_at_bytes:
            return None
        self._next_measurement_at_s = now + SPACE_CHECK_INTERVAL_BUSY_S
        self._next_measurement_at_bytes = written_bytes + SPACE_CHECK_INTERVAL_BYTES
        stats = os.fstatvfs(self._directory)
        return DiskSpaceMeasured(stats.f_bavail * stats.f_frsize)


class _Closing(Exception):
    """The signal that the disk was closed while an operation was waiting to be retried."""


class Disk:
    """A node's disk thread, with its queues of jobs and outcomes.

    Args:
        directory: The data directory's file descriptor. The caller closes it.
        wake: Called from the disk thread when an outcome is available. It must arrange for the
            owner's thread to call `pop_outcome` until that returns None.
    """

    def __init__(self, directory: int, wake: Callable[[], None]) -> None:
        """Start the disk thread for the data directory with the file descriptor `directory`.

        The thread calls `wake` when it has an outcome, such as a finished job, for `pop_outcome`.
        """
        self._files = Files(directory)
        self.sync_latency = self._files.sync_latency  # only the disk thread changes it
        self._space_monitor = FreeSpaceMonitor(directory)
        self._wake = wake
        self._jobs: SimpleQueue[DiskJob | None] = SimpleQueue()
        self._outcomes: deque[Outcome | Exception] = deque()
        self._is_closing = Event()
        self._worker = Thread(target=self._run_worker, name="leto-disk", daemon=True)
        self._worker.start()

    def submit(self, job: DiskJob) -> None:
        """Queue a job to run after all earlier ones."""
        self._jobs.put(job)

    def pop_outcome(self) -> Outcome | None:
        """Remove and return the oldest outcome, or None if there is none.

        Raises:
            Exception: An unexpected error occurred in the disk thread.
        """
        if not self._outcomes:
            return None
        outcome = self._outcomes.popleft()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def close(self) -> None:
        """Finish the queued jobs, without waiting for disk space, and stop the thread."""
        self._is_closing.set()
        self._jobs.put(None)
        self._worker.join()

    def _run_worker(self) -> None:
        """Run jobs in the disk thread until one fails or the disk is closed."""
        is_healthy = True
        while is_healthy and (job := self._next_job()) is not None:
            outcome = self._run_job(job)
            if outcome is not None:
                self._post_outcome(outcome)
            is_healthy = isinstance(outcome, DiskJobDone)
        self._files.close()

    def _next_job(self) -> DiskJob | None:
        """Wait for the next job, and return it; return None after `close`.

        Meanwhile, periodically report deleted files and the free space. A deleted directory is
        reported as 0 free bytes, so that the server rejects writes.
        """
        while True:
            free_space = self._space_monitor.measure_if_due(self._files.written_bytes)
            if free_space is not None:
                self._report_deletions()
                directory_exists = not self._files.is_directory_deleted
                self._post_outcome(free_space if directory_exists else DiskSpaceMeasured(0))
            try:
                job = self._jobs.get(timeout=SPACE_CHECK_INTERVAL_IDLE_S)
            except Empty:
                pass
            else:
                return job

    def _report_deletions(self) -> None:
        """Report the files, or the directory, that another program has deleted."""
        deleted = self._files.find_deleted()
        if deleted is not None:
            self._post_outcome(deleted)

    def _post_outcome(self, outcome: Outcome | Exception) -> None:
        """Queue an outcome for the owner's thread, and wake that thread if necessary."""
        self._outcomes.append(outcome)
        if len(self._outcomes) == 1:  # otherwise a wake-up is already pending
            self._wake()

    def _run_job(self, job: DiskJob) -> Outcome | Exception | None:
        """Perform a job's file operations in order; return the outcome or an unexpected exception.

        The outcome carries the job's id (`job.job`), and the data of its reads or an error message.
        Return None if the disk was closed while an operation was waiting to be retried.
        """
        results: list[bytes] = []
        last_index = len(job.steps) - 1
        for index, operation in enumerate(job.steps):
            next_operation = job.steps[index + 1] if index < last_index else None
            try:
                result = self._perform_with_retry(operation, next_operation)
            except _Closing:
                return None
            except OSError as error:
                return DiskJobFailed(job.job, f"{_describe_operation(operation)}: {error.strerror}")
            except Exception as error:  # noqa: BLE001 - a bug; `pop_outcome` re-raises it
                return error
            if result is not None:
                results.append(result)
        return DiskJobDone(job.job, tuple(results))

    def _perform_with_retry(
        self, operation: DiskOperation, next_operation: DiskOperation | None
    ) -> bytes | None:
        """Perform a file operation, retrying while the process lacks descriptors or disk space.

        A full disk or a deleted directory is reported to the server as 0 free bytes. A failed sync
        is never retried, because the kernel may have dropped the unwritten pages. Raise `_Closing`
        if the disk is closed meanwhile. `next_operation` allows a write and the sync after it to be
        combined.
        """
        has_warned = False
        while True:
            try:
                return self._files.perform(operation, next_operation)
            except OSError as error:
                if error.errno in NO_DESCRIPTOR_ERRNOS:  # so the operation had no effect
                    if not has_warned:
                        event, file = "cannot open a file; retrying", _describe_operation(operation)
                        logs.log(LogLevel.ERROR, event, file=file, reason=str(error.strerror))
                        has_warned = True
                elif error.errno in NO_SPACE_ERRNOS and not isinstance(
                    operation, SyncFile | SyncDirectory
                ):
                    self._post_outcome(DiskSpaceMeasured(0))
                else:
                    self._report_deletions()
                    if error.errno != errno.ENOENT or not self._files.is_directory_deleted:
                        raise
                    self._post_outcome(DiskSpaceMeasured(0))
            if self._is_closing.wait(RETRY_S):
                raise _Closing


def sync_descriptor(descriptor: int, *, data_only: bool = False) -> None:
    """Flush a file or directory to stable storage, with the strongest call that is supported.

    With `data_only`, metadata that is not needed to read the data back may stay unwritten.
    """
    if FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, FULL_SYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED_ERRNOS:
                raise
            os.fsync(descriptor)
    elif data_only:
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def _describe_operation(operation: DiskOperation) -> str:
    """Return the operation's type and file name, for an error message."""
    file = "" if isinstance(operation, SyncDirectory) else f" {operation.file}"
    return type(operation).__name__ + file


def close_deleted_file(descriptor: int) -> None:
    """Close a deleted file, in a new thread if it is large.

    The last close frees the file's blocks, which takes about a second for each gigabyte. That must
    delay neither the event loop nor the writes of the log, or the cluster elects a new leader.
    """
    if os.fstat(descriptor).st_size < LARGE_FILE_BYTES:
        os.close(descriptor)
    else:
        Thread(target=os.close, args=(descriptor,), name="leto-delete", daemon=True).start()
