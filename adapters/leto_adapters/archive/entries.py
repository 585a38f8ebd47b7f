"""The task that appends a node's applied entries to its archive, and updates the folder's record.

Once a second, the task requests a read barrier. When that has passed, the node has applied every
write that was acknowledged before the request. When the archive has those entries too, the record
says that it is complete up to the time of the request. After an orderly stop, the record also names
the last entry, so that damage to the last batch cannot pass for the torn end of a crash.

Invariants:
    1. The node never waits for the archive, and does not stop because of it. While the archive
       fails, entries wait in memory. Beyond `PENDING_BYTES_MAX` they are dropped, which is a gap.
    2. Nothing is added to a folder that the node's log contradicts; see `continuity`.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import takewhile
from typing import Final

import attrs

from leto.archive.folder_record import FolderRecord
from leto.archive.log_files import Batch, LogEnd
from leto.raft.actions import Outcome, Readable
from leto.raft.entries import Entry, Noop
from leto.raft.types import Index
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.archive import origin
from leto_adapters.archive.continuity import FolderEnd, read_folder_end
from leto_adapters.archive.disk import ArchiveDisk
from leto_adapters.archive.folders import Folder
from leto_adapters.archive.log_writer import LogWriter

PENDING_BYTES_MAX = 64 << 20
WRITE_INTERVAL_S = 0.2
BARRIER_INTERVAL_S = 1.0
_TASK_NAME: Final = "entries"


@attrs.frozen
class _Barrier:
    """A passed read barrier: no write that was acknowledged before `unix_ms` follows `index`."""

    folder: Folder
    index: Index
    unix_ms: int


class EntryArchiver:
    """The queue of applied entries, and the task that writes them."""

    def __init__(self, disk: ArchiveDisk) -> None:
        self._disk = disk
        self._pending: deque[tuple[Folder, Batch]] = deque()
        self._pending_bytes = 0
        self._writer: LogWriter | None = None
        self._found_end: FolderEnd | None = None  # of the folder that is being written
        self._needs_new_file = False
        self._barrier: _Barrier | None = None  # the latest one, until the record has it
        self._next_barrier_at_s = 0.0
        self._write_lock = asyncio.Lock()
        self._superseded_index: Index = 0  # pending entries up to here need not be written
        self._is_stopping = False

    @property
    def log_end(self) -> LogEnd | None:
        """The extent of the latest run in the log files, or None if it is unknown or empty."""
        return None if self._writer is None else self._writer.end

    def checked_end(self) -> FolderEnd | None:
        """Return where the current folder ended, if the log is known to agree with it so far."""
        end = self._found_end
        if end is None or end.folder is not self._disk.current_folder():
            return None
        return None if self._has_diverged(end, end.folder) else end

    def on_applied(self, entries: tuple[Entry, ...]) -> None:
        """Queue entries that the node has just applied, or drop them if the queue is full.

        Entries that the operator has told the node to skip (`pass_over`) are archived as no-ops.
        """
        disk = self._disk
        folder, status = disk.current_folder(), disk.status()
        if folder is None:
            return
        if self._pending_bytes >= PENDING_BYTES_MAX:
            disk.set_error(_TASK_NAME, disk.error_of(_TASK_NAME) or "the disk is too slow")
            return
        if skipped_indexes := status.settings.pass_over:
            entries = tuple(
                Entry(entry.id, Noop()) if entry.id.index in skipped_indexes else entry
                for entry in entries
            )
        batch = Batch(entries, disk.correction_ms())
        self._pending.append((folder, batch))
        self._pending_bytes += batch.size_bytes

    def begin_new_file(self) -> None:
        """Put further entries into a new file, so that the current one can expire."""
        self._needs_new_file = True

    def find_gap_end(self, folder: Folder) -> Index:
        """Return the last applied entry that is known to be missing from the log files, or 0."""
        raft, log_end = self._disk.status().raft, self.log_end
        if not self._is_writing_to(folder) or raft is None:
            return 0
        if not self._pending and (log_end is None or log_end.last_index < raft.last_applied):
            return raft.last_applied  # a snapshot was restored, or entries were dropped
        return 0 if log_end is None else log_end.run_first_index - 1

    @asynccontextmanager
    async def replaced_by_backup(self) -> AsyncGenerator[None]:
        """Leave the free space to a backup in the block, and then drop the entries before it.

        Use this when the log files were deleted, so that no replay could reach those entries.
        """
        async with self._write_lock:
            last_index = self._pending[-1][1].entries[-1].id.index if self._pending else 0
            yield
            self._superseded_index = last_index

    def stop(self) -> None:
        """Make `run` return once it has written the pending entries, or has failed to."""
        self._is_stopping = True

    async def run(self) -> None:
        """Write the pending entries periodically, until `stop` is called."""
        disk = self._disk
        while not self._is_stopping or (self._pending and disk.error_of(_TASK_NAME) is None):
            await asyncio.sleep(WRITE_INTERVAL_S)
            self._request_barrier_if_due()
            self._drop_superseded()
            folder = self._pending[0][0] if self._pending else disk.current_folder()
            if folder is None or self._write_lock.locked():
                continue
            if not self._pending and self._barrier is None and self._is_writing_to(folder):
                continue
            try:
                async with self._write_lock:
                    await self._write_pending(await self._choose_folder(folder))
            except OSError as error:
                self._writer = None
                disk.set_error(_TASK_NAME, error.strerror or str(error))
                await asyncio.sleep(disk.retry_interval_s)
            else:
                disk.set_error(_TASK_NAME, None)
        if self._writer is not None:
            try:
                await disk.run_watched(_TASK_NAME, partial(self._record_end, self._writer))
            except OSError as error:
                disk.set_error(_TASK_NAME, error.strerror or str(error))

    def _is_writing_to(self, folder: Folder) -> bool:
        return self._writer is not None and self._writer.folder == folder

    def _drop_superseded(self) -> None:
        while self._pending and self._pending[0][1].entries[-1].id.index <= self._superseded_index:
            self._pending_bytes -= self._pending.popleft()[1].size_bytes

    def _request_barrier_if_due(self) -> None:
        status, folder = self._disk.status(), self._disk.current_folder()
        member, now_s = status.member, asyncio.get_running_loop().time()
        if member is None or folder is None or member.raft_driver.status.leader is None:
            return
        if now_s < self._next_barrier_at_s:
            return
        self._next_barrier_at_s = now_s + BARRIER_INTERVAL_S
        unix_ms = self._disk.unix_ms()

        def on_outcome(outcome: Outcome) -> None:
            if isinstance(outcome, Readable) and folder is self._disk.current_folder():
                self._barrier = _Barrier(folder, member.raft_driver.applied_index, unix_ms)

        member.raft_driver.request_read(on_outcome)

    def _pending_for(self, folder: Folder) -> Iterator[Batch]:
        return (batch for _, batch in takewhile(lambda item: item[0] is folder, self._pending))

    async def _choose_folder(self, folder: Folder) -> Folder:
        """Return the folder that the entries which are queued for `folder` really belong into."""
        disk, end = self._disk, self._found_end
        if end is None or end.folder is not folder:
            end = await self._read_end(folder)
        if self._has_diverged(end, folder):
            if (raft := disk.status().raft) is None or raft.leader is None:
                # This may be a copy of a running node, whose folders it must leave alone.
                raise OSError(f"{end.folder.path} has entries that the data directory lacks")
            logs.log(
                LogLevel.ERROR,
                "the archive has entries that the data directory lacks; it continues in a new folder",
                old_folder=str(end.folder.path),
            )
            end = FolderEnd(end.folder.successor, complete_until_ms=end.complete_until_ms)
        if end is self._found_end:
            return folder
        await disk.run_watched(_TASK_NAME, partial(self._finish_check, end.folder))
        self._found_end = end
        if end.folder is not folder:
            disk.replace_folder(folder, end.folder)
            self._pending = deque(
                (end.folder if each is folder else each, batch) for each, batch in self._pending
            )
        return await self._choose_folder(end.folder)  # more entries may have been applied meanwhile

    async def _read_end(self, folder: Folder) -> FolderEnd:
        disk, view = self._disk, self._disk.status().cluster_view
        assert view is not None, "a node with a folder has booted"

        def read() -> FolderEnd:
            end = read_folder_end(folder, disk.data_directory, view.boot_last_index)
            disk.create_folder(end.folder)  # raises if it only seems empty, being unmounted
            return end

        end = await disk.run_watched(_TASK_NAME, read)
        return attrs.evolve(end, is_of_other_copy=True) if end.differs_from_log(view.raft) else end

    def _has_diverged(self, end: FolderEnd, folder: Folder) -> bool:
        """Return whether the node's log, as queued for `folder`, does not continue from `end`."""
        barrier = self._barrier
        return (
            end.is_of_other_copy
            or (barrier is not None and barrier.folder is folder and barrier.index < end.last_index)
            or end.differs_from(self._pending_for(folder))
        )

    async def _write_pending(self, folder: Folder) -> None:
        """Append the pending batches that belong into `folder`, and remove them from the queue."""
        batches = list(self._pending_for(folder))
        writer = self._writer if self._is_writing_to(folder) else None
        if writer is None:
            del batches[1:]  # do not encode the whole queue at each attempt while the disk fails
        needs_new_file, self._needs_new_file = self._needs_new_file, False
        barrier, self._barrier = self._barrier, None
        reserve_bytes = self._disk.reserve_bytes()

        def append() -> LogWriter:
            """Write the batches, and return the writer for reuse. This runs in a thread."""
            open_writer = writer or self._open_writer(folder)
            if needs_new_file:
                open_writer.finish_file()
            self._disk.create_folder(folder)
            self._disk.check_shared_disk(reserve_bytes)
            open_writer.append(batches)
            if barrier is not None and barrier.folder is folder:
                self._record_barrier(open_writer, barrier)
            return open_writer

        self._writer = await self._disk.run_watched(_TASK_NAME, append)
        for _ in batches:
            self._pending_bytes -= self._pending.popleft()[1].size_bytes

    # --- blocking methods, for threads -----------------------------------------------

    def _finish_check(self, folder: Folder) -> None:
        """Make `folder` the node's own, before it receives any entry or backup."""
        data_directory = self._disk.data_directory
        self._disk.create_folder(folder)  # first, since a new folder records a divergence
        origin.finish_check(data_directory)
        if origin.read_last_folder(data_directory) != folder:
            self._update_record(folder)  # while the last folder still names its predecessor
            origin.write_last_folder(data_directory, folder)

    def _open_writer(self, folder: Folder) -> LogWriter:
        """Create the folder if necessary, make its record current, and return a new writer."""
        self._disk.create_folder(folder)
        self._update_record(folder)
        return LogWriter(folder)

    def _update_record(self, folder: Folder) -> None:
        stored_record = folder.read_record()
        record = self._with_current_settings(folder, stored_record)
        if record != stored_record:
            folder.write_record(record, is_durable=True)

    def _with_current_settings(self, folder: Folder, record: FolderRecord | None) -> FolderRecord:
        """Return `record`, or a new record if that is None, with the node's retention period."""
        retention_ms = self._disk.settings.retention_ms
        if record is not None:
            return attrs.evolve(record, retention_ms=retention_ms)
        predecessor_id = origin.find_predecessor_id(self._disk.data_directory, folder.cluster_id)
        return FolderRecord(retention_ms=retention_ms, predecessor_id=predecessor_id)

    def _record_barrier(self, writer: LogWriter, barrier: _Barrier) -> None:
        """Record that the folder is complete up to the barrier, if it has the barrier's entry."""
        folder = writer.folder
        if writer.end is None or writer.end.last_index < barrier.index:
            backups = folder.read_catalog().backups
            if not backups or backups[-1].index < barrier.index:
                return
        record = attrs.evolve(
            self._with_current_settings(folder, folder.read_record()),
            complete_index=barrier.index,
            complete_until_ms=barrier.unix_ms,
        )
        folder.write_record(record, is_durable=False)  # an older record would be true too

    def _record_end(self, writer: LogWriter) -> None:
        """Record that the folder has received all entries up to the writer's last one."""
        record = writer.folder.read_record()
        if record and writer.end and writer.end.last_index > record.complete_index:
            record = attrs.evolve(record, complete_index=writer.end.last_index)
            writer.folder.write_record(record, is_durable=True)
