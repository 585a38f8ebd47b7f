"""The archiver of a running node, which stores applied entries and takes periodic backups.

The archive has one folder for each node and cluster, with log files and backups; a folder's catalog
is the list of those files. A gap is a range of applied entries that is missing from the log files.

The archiver runs on the node's event loop, and leaves all file operations to short-lived threads.

Invariants:
    1. The node never waits for the archive, and does not stop because of it. While the archive
       fails, entries wait in memory. Beyond `PENDING_BYTES_MAX` they are dropped, which is a gap.
    2. The archive leaves free space for the node if it shares the disk of the data directory.
    3. After a gap, a backup is taken as soon as possible.
"""

import asyncio
import errno
import os
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final, TypeVar

from leto.archive.log_files import Batch
from leto.raft.entries import Entry, Noop
from leto.raft.status import Status
from leto.raft.types import Index
from leto.server.admin.status import ServerStatus
from leto.server.world import LogLevel, LogLine
from leto_adapters import logs
from leto_adapters.archive.folders import Folder, build_backup_description
from leto_adapters.archive.log_writer import LogWriter
from leto_adapters.archive.settings import ArchiveSettings
from leto_adapters.commands.backup_file import write_backup
from leto_adapters.commands.subcommand import Failed

PENDING_BYTES_MAX = 64 << 20
WRITE_INTERVAL_S = 0.2
RETRY_INTERVAL_S = 1.0
STALL_S = 30.0  # after this long without progress, the archive's disk counts as failing
CATALOG_CHECK_INTERVAL_S = 10.0
STOP_TIMEOUT_S: Final = 2.0
_SHARED_DISK_RESERVE_BYTES: Final = 256 << 20  # for the node's log, which grows until a snapshot
_BACKUP_RETRY_FACTOR: Final = 10  # failed backups take at most a tenth of the time

ResultT = TypeVar("ResultT")


class Archiver:
    """The writer of a node's archive. Pass `on_applied` to the server as its observer."""

    def __init__(
        self, settings: ArchiveSettings, data_directory: Path, status: Callable[[], ServerStatus]
    ) -> None:
        """Prepare to archive the node whose current status the function `status` returns."""
        self._settings = settings
        self._data_directory = data_directory
        self._status = status
        self._folders: dict[tuple[int, int], Folder] = {}  # by cluster id and node id
        self._pending: deque[tuple[Folder, Batch]] = deque()
        self._pending_bytes = 0
        self._writer: LogWriter | None = None
        self._needs_new_file = False
        self._backup_chunks: Iterator[bytes] | None = None  # the frozen state during a backup
        self._backup_progress_at_s = 0.0
        self._errors: dict[str, str] = {}  # why "entries" or "backups" cannot be written
        self._is_stopping = False

    def on_applied(self, entries: tuple[Entry, ...]) -> None:
        """Queue entries that the node has just applied, or drop them if the queue is full.

        Entries that the operator has told the node to skip (`pass_over`) are archived as no-ops.
        `correction_ms` is the offset from their timestamps to Unix time.
        """
        folder, status = self._current_folder(), self._status()
        if folder is None:
            return
        if self._pending_bytes >= PENDING_BYTES_MAX:
            self._set_error("entries", self._errors.get("entries", "the disk is too slow"))
            return
        if skipped_indexes := status.settings.pass_over:
            entries = tuple(
                Entry(entry.id, Noop()) if entry.id.index in skipped_indexes else entry
                for entry in entries
            )
        batch = Batch(entries, status.machine.correction_ms)
        self._pending.append((folder, batch))
        self._pending_bytes += batch.size_bytes

    async def archive_while(self, serving: Awaitable[ResultT]) -> ResultT:
        """Archive while `serving` runs, then try briefly to write the rest; return its result."""
        log_task = asyncio.create_task(self._archive_entries())
        backup_task = asyncio.create_task(self._maintain_backups())
        for task in (log_task, backup_task):
            task.add_done_callback(_raise_task_error)
        try:
            return await serving
        finally:
            self._is_stopping = True
            backup_task.cancel()
            await asyncio.wait([log_task], timeout=STOP_TIMEOUT_S)
            log_task.cancel()

    def _current_folder(self) -> Folder | None:
        """Return the folder for the node's current ids, or None if it is in no cluster yet."""
        status = self._status()
        if status.member is None or not status.member.storage.log.cluster_id:
            return None
        log = status.member.storage.log
        ids = log.cluster_id, log.identity.node_id
        if ids not in self._folders:
            self._folders[ids] = Folder.for_node(self._settings.directory, log.identity.name, *ids)
        return self._folders[ids]

    # --- entries -----------------------------------------------------------------

    async def _archive_entries(self) -> None:
        """Write the pending entries periodically, until the node has stopped and none are left."""
        while not self._is_stopping or (self._pending and "entries" not in self._errors):
            await asyncio.sleep(WRITE_INTERVAL_S)
            folder = self._pending[0][0] if self._pending else self._current_folder()
            if folder is None or (not self._pending and self._is_writing_to(folder)):
                continue
            try:
                await self._write_pending(folder)
            except OSError as error:
                self._writer = None
                self._set_error("entries", error.strerror or str(error))
                await asyncio.sleep(RETRY_INTERVAL_S)
            else:
                self._set_error("entries", None)

    def _is_writing_to(self, folder: Folder) -> bool:
        return self._writer is not None and self._writer.folder == folder

    async def _write_pending(self, folder: Folder) -> None:
        """Append the pending batches that belong into `folder`, and remove them from the queue.

        The write runs in a thread. If it takes longer than `STALL_S`, report an error and keep
        waiting.
        """
        batches = [batch for _, batch in takewhile(lambda item: item[0] is folder, self._pending)]
        writer = self._writer if self._is_writing_to(folder) else None
        if writer is None:
            del batches[1:]  # do not encode the whole queue at each attempt while the disk fails
        needs_new_file, self._needs_new_file = self._needs_new_file, False
        reserve_bytes = self._reserve_bytes()

        def append() -> LogWriter:
            """Write the batches, and return the writer for reuse. This runs in a thread."""
            open_writer = writer or LogWriter(folder)
            if needs_new_file:
                open_writer.finish_file()
            self._check_shared_disk(reserve_bytes)
            open_writer.append(batches)
            return open_writer

        append_future = _run_in_thread(append)
        try:
            if not (await asyncio.wait([append_future], timeout=STALL_S))[0]:
                self._set_error("entries", "the disk does not respond")
            self._writer = await append_future
        finally:
            append_future.cancel()
        for _ in batches:
            self._pending_bytes -= self._pending.popleft()[1].size_bytes

    # --- backups -----------------------------------------------------------------

    async def _maintain_backups(self) -> None:
        """Delete expired files and take backups: periodically, and at once when one is needed.

        A new backup is needed after a gap in the archived entries, and after a split has changed
        the shard's hash slots. A failed attempt is repeated after a delay.
        """
        loop = asyncio.get_running_loop()
        last_checked: tuple[Folder, Index, range | None] | None = None
        next_check_at_s = 0.0
        while True:
            await asyncio.sleep(WRITE_INTERVAL_S)
            folder, raft = self._current_folder(), self._status().raft
            if folder is None or raft is None or not self._is_up_to_date(raft):
                continue
            gap_end_index, slots = self._find_gap_end(folder), self._own_slots()
            has_new_slots = last_checked is not None and last_checked[2] != slots
            needs_check_now = (
                folder,
                gap_end_index,
                slots,
            ) != last_checked and "backups" not in self._errors
            if not needs_check_now and loop.time() < next_check_at_s:
                continue
            started_at_s = loop.time()
            try:
                await self._check_catalog(
                    folder, raft.last_applied if has_new_slots else gap_end_index
                )
            except (OSError, Failed) as error:
                reason = error.strerror if isinstance(error, OSError) else None
                self._set_error("backups", reason or str(error))
                retry_delay_s = _BACKUP_RETRY_FACTOR * (loop.time() - started_at_s)
                next_check_at_s = loop.time() + max(RETRY_INTERVAL_S, retry_delay_s)
            else:
                self._set_error("backups", None)
                last_checked = folder, gap_end_index, slots
                next_check_at_s = loop.time() + CATALOG_CHECK_INTERVAL_S

    def _is_up_to_date(self, raft: Status) -> bool:
        """Return whether the node has a leader, and has replayed its log after a restart.

        Otherwise a backup would be old, but look new.
        """
        log_end = None if self._writer is None else self._writer.end
        archived_index = 1 if log_end is None else log_end.last_index
        return raft.leader is not None and raft.last_applied >= archived_index

    def _own_slots(self) -> range | None:
        """Return the hash slots of the node's shard, or None if the cluster has only one."""
        store = self._status().store
        return None if store is None or store.shard_map is None else store.shard_map.own_slots

    def _find_gap_end(self, folder: Folder) -> Index:
        """Return the last applied entry that is known to be missing from the log files, or 0."""
        writer, raft = self._writer, self._status().raft
        if writer is None or writer.folder != folder or raft is None:
            return 0
        log_end = writer.end
        if not self._pending and (log_end is None or log_end.last_index < raft.last_applied):
            return raft.last_applied  # a snapshot was restored, or entries were dropped
        return 0 if log_end is None else log_end.run_first_index - 1

    async def _check_catalog(self, folder: Folder, gap_end_index: Index) -> None:
        """Delete the expired files, and take a backup if one is due.

        The time is that of the cluster, so that one wrong clock cannot make files expire.
        """
        status, retention_ms = self._status(), self._settings.retention_ms
        unix_ms = status.log_clock.unix_time_ms()
        await _run_in_thread(folder.create)
        await _run_in_thread(lambda: folder.delete_expired(unix_ms - retention_ms))
        catalog = await _run_in_thread(folder.read_catalog)
        if catalog.backups:
            status.record_backup(catalog.backups[-1].unix_ms)
        if catalog.is_backup_due(
            gap_end_index=gap_end_index, unix_ms=unix_ms, retention_ms=retention_ms
        ):
            await self._take_backup(folder)

    async def _take_backup(self, folder: Folder) -> None:
        """Freeze the state between two entries, and write it to a backup file in `folder`."""
        while (status := self._status()).is_loading or status.applier.is_mid_entry:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        if folder is not self._current_folder():
            return
        assert status.member is not None, "a node with a folder has booted"
        assert status.store is not None, "only a key-value server has an archive"
        index, unix_ms = status.member.raft_driver.applied_index, status.log_clock.unix_time_ms()
        description = build_backup_description(
            status.store, folder.cluster_id, status.settings.name, index, unix_ms
        )
        path, loop = folder.backup_path(index, unix_ms), asyncio.get_running_loop()
        self._backup_chunks = status.machine.snapshot(status.settings.limits.snapshot_chunk_bytes)
        self._backup_progress_at_s, self._needs_new_file = loop.time(), True
        chunks = self._fetch_chunks_from_loop(loop, self._reserve_bytes())
        write_future = _run_in_thread(lambda: write_backup(path, [description], chunks))
        try:
            while not (await asyncio.wait([write_future], timeout=STALL_S))[0]:
                is_stalled = loop.time() - self._backup_progress_at_s > STALL_S
                if is_stalled and self._backup_chunks is not None:
                    self._backup_chunks = None  # it would keep every overwritten value in memory
                    self._set_error("backups", "the disk does not respond")
            await write_future
        finally:
            self._backup_chunks = None
            write_future.cancel()
        status.record_backup(unix_ms)
        logs.write(LogLine(LogLevel.INFO, "backup archived", (("file", str(path)),)))

    def _fetch_chunks_from_loop(
        self, loop: asyncio.AbstractEventLoop, reserve_bytes: int
    ) -> Iterator[tuple[int, bytes]]:
        """Yield the backup's chunks to the writing thread, while `loop` produces them.

        Each chunk is paired with the number of its shard within the backup file, which is always 0.
        """

        async def next_chunk() -> bytes | None:
            """Pause to let the node work, then return the snapshot's next chunk, or None at its
            end.
            """
            await asyncio.sleep(self._status().settings.limits.snapshot_chunk_interval_us / 1e6)
            if self._backup_chunks is None:
                raise Failed("the backup was abandoned")
            self._backup_progress_at_s = loop.time()
            chunk = next(self._backup_chunks, None)
            if chunk is None:
                self._backup_chunks = None
            return chunk

        while True:
            self._check_shared_disk(reserve_bytes)
            chunk = asyncio.run_coroutine_threadsafe(next_chunk(), loop).result()
            if chunk is None:
                return
            yield 0, chunk

    # --- failures ----------------------------------------------------------------

    def _reserve_bytes(self) -> int:
        """Return the free space that the archive must leave for the node's log and snapshot."""
        status = self._status()
        node_reserve_bytes = status.settings.limits.disk_reserve_bytes + status.machine.memory_bytes
        return node_reserve_bytes + _SHARED_DISK_RESERVE_BYTES

    def _check_shared_disk(self, reserve_bytes: int) -> None:
        """Raise `OSError` if the archive is on the node's disk, and that has too little space."""
        directory = self._settings.directory
        if directory.stat().st_dev != self._data_directory.stat().st_dev:
            return
        usage = os.statvfs(directory)
        if usage.f_bavail * usage.f_frsize < reserve_bytes:
            raise OSError(
                errno.ENOSPC,
                "the disk is nearly full, and the remaining space is reserved for the data"
                " directory",
            )

    def _set_error(self, file_kind: str, reason: str | None) -> None:
        """Record why one kind of file cannot be written, or that it can; log any change."""
        had_errors = bool(self._errors)
        if reason is None:
            self._errors.pop(file_kind, None)
        else:
            self._errors[file_kind] = reason
        self._status().archive_error = next(iter(self._errors.values()), None)
        directory_field = ("directory", str(self._settings.directory))
        if reason is not None and not had_errors:
            fields = (directory_field, ("reason", reason))
            logs.write(LogLine(LogLevel.ERROR, "the archive cannot be written", fields))
        elif had_errors and not self._errors:
            logs.write(
                LogLine(LogLevel.INFO, "writing to the archive works again", (directory_field,))
            )


def _run_in_thread(function: Callable[[], ResultT]) -> asyncio.Future[ResultT]:
    """Call `function` in a daemon thread, so that a hanging disk cannot delay an exit."""
    outcome: Future[ResultT] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the awaiting task raises it
            outcome.set_exception(error)

    threading.Thread(target=run, name="leto-archive", daemon=True).start()
    return asyncio.wrap_future(outcome)


def _raise_task_error(task: asyncio.Task[None]) -> None:
    """Raise a task's unexpected exception in the event loop, whose handler stops the node."""
    with suppress(asyncio.CancelledError):
        task.result()
