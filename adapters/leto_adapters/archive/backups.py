"""The tasks that take a node's archived backups, delete expired files, and verify the others.

Times are those of the cluster, so that one wrong clock cannot make files expire. If all clocks
jump, `RetentionClock` delays the effect.

Invariants:
    1. After a gap or damage that keeps the latest state from being restored, a backup is taken as
       soon as possible.
    2. A backup is abandoned when the node replaces its data, which it would otherwise hold twice.
"""

import asyncio
import errno
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from leto.archive.retention_clock import RetentionClock
from leto.levels import EFFECTS_LEVEL
from leto.lineage import decode_lineage, related_cluster_ids
from leto.raft.types import Index
from leto.server.admin.backups import describe_backup
from leto.server.admin.status import ServerStatus
from leto.server.log.machine_files import as_machine_files
from leto.server.program.session_machine import SessionMachine
from leto.server.world import LogLevel, LogLine
from leto_adapters import logs
from leto_adapters.archive import retention
from leto_adapters.archive.continuity import FolderEnd
from leto_adapters.archive.disk import STALL_S, ArchiveDisk, run_in_thread
from leto_adapters.archive.entries import EntryArchiver
from leto_adapters.archive.folders import RECORD_FILE, Damage, Folder, format_time
from leto_adapters.archive.verification import FolderReport, verify_folder
from leto_adapters.errors import Failed
from leto_adapters.stored_files.backup_file import read_first_description, write_backup

POLL_INTERVAL_S = 0.2
CATALOG_CHECK_INTERVAL_S = 10.0
VERIFICATION_INTERVAL_S = 86_400.0
_BACKUP_RETRY_FACTOR: Final = 10  # failed backups take at most a tenth of the time
_VERIFICATION_PAUSE_FACTOR: Final = 4  # a verification works for at most a fifth of the time
_DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_TASK_NAME: Final = "backups"
_BACKUP_CHECK_INTERVAL_S: Final = 0.02  # a restore loads only a few megabytes in this time


class _StateReplaced(Exception):
    """The signal that a backup was abandoned, and must be taken of the node's new data."""


class BackupArchiver:
    """The owner of a node's archived backups, and of what is known about damaged files."""

    def __init__(self, disk: ArchiveDisk, entries: EntryArchiver) -> None:
        self._disk = disk
        self._entries = entries
        self._damage: Sequence[Damage] = ()  # until the files are deleted
        self._needs_backup_after_damage = False
        self._backup_chunks: Iterator[bytes] | None = None  # the frozen state during a backup
        self._backup_progress_at_s = 0.0
        self._retention_clock: RetentionClock | None = None

    async def run_backups(self) -> None:
        """Delete expired files and take backups: periodically, and at once when one is needed.

        A new backup is needed after a gap in the archived entries, after damage, after a split has
        changed the shard's hash slots, and after an object's switch to effects. A failed attempt is
        repeated after a delay.
        """
        disk, loop = self._disk, asyncio.get_running_loop()
        last_checked: tuple[Folder, Index, range | None, bool] | None = None
        next_check_at_s = 0.0
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            end, raft = self._entries.checked_end(), disk.status().raft
            # Until the node has replayed its log, a backup would be old, but look new.
            if not (end and raft and raft.leader and raft.last_applied >= max(1, end.last_index)):
                continue
            folder = end.folder
            gap_end_index, slots = self._entries.find_gap_end(folder), self._own_slots()
            has_new_slots = last_checked is not None and last_checked[2] != slots
            current = folder, gap_end_index, slots, self._has_effects()
            is_urgent = self._needs_backup_after_damage or last_checked != current
            if loop.time() < next_check_at_s and (not is_urgent or disk.error_of(_TASK_NAME)):
                continue
            started_at_s = loop.time()
            try:
                await self._check_catalog(
                    end, raft.last_applied if has_new_slots else gap_end_index
                )
            except _StateReplaced:
                continue
            except (OSError, Failed) as error:
                reason = error.strerror if isinstance(error, OSError) else None
                disk.set_error(_TASK_NAME, reason or str(error))
                retry_delay_s = _BACKUP_RETRY_FACTOR * (loop.time() - started_at_s)
                next_check_at_s = loop.time() + max(disk.retry_interval_s, retry_delay_s)
            else:
                disk.set_error(_TASK_NAME, None)
                last_checked = current
                next_check_at_s = loop.time() + CATALOG_CHECK_INTERVAL_S

    async def run_verifications(self) -> None:
        """Verify the node's folder when the node starts, and then once a day."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            if (end := self._entries.checked_end()) is None:
                continue
            folder = end.folder
            try:
                report = await run_in_thread(partial(_verify_slowly, folder))
            except OSError as error:
                self._set_damage([Damage(folder.path, f"it cannot be read: {error.strerror}")])
            else:
                self._on_verified(report)
            await asyncio.sleep(VERIFICATION_INTERVAL_S)

    def _on_verified(self, report: FolderReport) -> None:
        """Report the damaged files, and request a backup if the latest state depends on them."""
        # The record is rewritten every second.
        damage = [each for each in report.damage if each.path.name != RECORD_FILE]
        self._set_damage(damage)
        # A folder without any period and without damage still waits for its first backup.
        if report.is_newest_backup_damaged or (report.has_lost_end and (report.periods or damage)):
            self._needs_backup_after_damage = True

    def _set_damage(self, damage: Sequence[Damage]) -> None:
        for new in [each for each in damage if each not in self._damage]:
            fields = (("file", str(new.path)), ("reason", new.reason))
            logs.write(LogLine(LogLevel.ERROR, "the archive is damaged", fields))
        self._damage = damage
        self._disk.status().archive_damage = str(damage[0]) if damage else None

    def _trusted_time_ms(self, end: FolderEnd, unix_ms: int) -> int:
        """Return the time by which files expire, given the cluster's present time."""
        monotonic_ms = self._disk.status().turn.now // 1000
        if self._retention_clock is None:
            self._retention_clock = RetentionClock(self._disk.settings.retention_ms)
            # A start with a wrong clock looks like a long downtime, so both count as a jump.
            self._retention_clock.resume(
                end.complete_until_ms or unix_ms, end.backup_times_ms, monotonic_ms
            )
        return self._retention_clock.observe(unix_ms, monotonic_ms)

    def _own_slots(self) -> range | None:
        """Return the hash slots of the node's shard, or None if the cluster has only one."""
        store = self._disk.status().store
        return None if store is None or store.shard_map is None else store.shard_map.own_slots

    def _has_effects(self) -> bool:
        machine = self._disk.status().machine
        return isinstance(machine, SessionMachine) and machine.command_level >= EFFECTS_LEVEL

    async def _precedes_effects(self, backup: Path) -> bool:
        """Return whether a restore from this backup would run calls, perhaps with newer code."""
        if not self._has_effects():
            return False
        description = await run_in_thread(partial(read_first_description, backup))
        return int(description.get("command_level", EFFECTS_LEVEL)) < EFFECTS_LEVEL

    async def _check_catalog(self, end: FolderEnd, gap_end_index: Index) -> None:
        """Delete the expired files, and take a backup if one is due."""
        status, retention_ms = self._disk.status(), self._disk.settings.retention_ms
        folder, unix_ms = end.folder, self._disk.unix_ms()
        trusted_ms = self._trusted_time_ms(end, unix_ms)
        await run_in_thread(lambda: self._disk.create_folder(folder))
        self._disk.status().archive_folder = str(folder.path.absolute())
        await self._delete_expired(folder, unix_ms, trusted_ms)
        catalog = await run_in_thread(folder.read_catalog)
        is_needed = self._needs_backup_after_damage
        if backups := catalog.backups_until(unix_ms):
            newest = backups[-1]
            status.record_backup(newest.unix_ms)
            path = folder.backup_path(newest.index, newest.unix_ms)
            is_needed = is_needed or await self._precedes_effects(path)
        if not is_needed and not catalog.is_backup_due(
            gap_end_index=gap_end_index, unix_ms=unix_ms, retention_ms=retention_ms
        ):
            return
        try:
            await self._take_backup(folder)
        except OSError as error:
            if error.errno not in _DISK_FULL_ERRNOS:
                raise
            if not await self._replace_old_log_by_backup(folder, trusted_ms - retention_ms):
                raise

    async def _delete_expired(self, folder: Folder, unix_ms: int, trusted_ms: int) -> None:
        """Delete and log the expired files and folders, and forget the damage in deleted files."""
        retention_ms, damage = self._disk.settings.retention_ms, self._damage
        damaged_names = {each.path.name for each in damage}
        file_names = await run_in_thread(
            lambda: retention.delete_expired_files(
                folder, trusted_ms - retention_ms, damaged_names, unix_ms
            )
        )
        self._log_deletion("expired files deleted from the archive", folder, file_names)
        others = await self._report_other_folders(folder)
        for former in await run_in_thread(
            lambda: retention.delete_former_folders(folder, others.former, trusted_ms, retention_ms)
        ):
            fields = (("folder", str(former.path)),)
            logs.write(LogLine(LogLevel.INFO, "expired folder deleted from the archive", fields))
        deleted = await run_in_thread(lambda: [each for each in damage if not each.path.exists()])
        self._set_damage([each for each in self._damage if each not in deleted])

    async def _report_other_folders(self, folder: Folder) -> retention.OtherFolders:
        """Find the other folders with the node's name, and report those that may have lost data."""
        status = self._disk.status()
        view, machine = status.cluster_view, status.machine
        assert view is not None, "a node with a folder has booted"
        lineage = decode_lineage(view.raft.configuration.lineage)
        related_ids = {*related_cluster_ids(lineage), *view.identity.known_shard_ids}
        if status.store is not None:
            may_be_restored = status.store.is_recovered
        else:  # a machine without sessions has no epochs
            may_be_restored = not isinstance(machine, SessionMachine) or machine.epoch > 0
        others = await run_in_thread(
            lambda: retention.find_other_folders(
                folder, related_ids, has_predecessors=may_be_restored or bool(related_ids)
            )
        )
        # A folder that was written since this node started belongs to a cluster that still runs.
        started_at_ms = self._disk.unix_ms() - status.uptime_us // 1000
        ended = [each for each, end_ms in others.unrelated.items() if end_ms < started_at_ms]
        status.unrelated_archive_folders = [str(each.path) for each in ended]
        status.diverged_archive_folders = [str(each.path) for each in others.diverged]
        return others

    async def _replace_old_log_by_backup(self, folder: Folder, oldest_needed_ms: int) -> bool:
        """Free a full disk for a backup, if the whole log is too old to keep; return if it was."""
        reserve_bytes = self._disk.reserve_bytes()
        file_names = await run_in_thread(
            lambda: folder.read_catalog().logs_to_replace_by_backup(
                oldest_needed_ms, self._disk.usable_bytes(reserve_bytes)
            )
        )
        if not file_names:
            return False
        async with self._entries.replaced_by_backup():
            await run_in_thread(
                lambda: retention.delete_files([folder.path / name for name in file_names])
            )
            self._log_deletion("old log deleted from the full archive", folder, file_names)
            await self._take_backup(folder)
        return True

    def _log_deletion(self, message: str, folder: Folder, file_names: Sequence[str]) -> None:
        if file_names:
            fields = (
                ("folder", str(folder.path)),
                ("files", len(file_names)),
                ("first", file_names[0]),
                ("last", file_names[-1]),
                ("retention", self._disk.settings.retention_text),
            )
            logs.write(LogLine(LogLevel.INFO, message, fields))

    async def _take_backup(self, folder: Folder) -> None:
        """Freeze the state between two entries, and write it to a backup file in `folder`."""
        while not _can_freeze(status := self._disk.status()):  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        if folder is not self._disk.current_folder():
            return
        assert status.member is not None, "a node with a folder has booted"
        index, unix_ms = status.member.raft_driver.applied_index, self._disk.unix_ms()
        description = describe_backup(status, status.member, unix_ms)
        description["time"] = format_time(unix_ms)
        path, loop = folder.backup_path(index, unix_ms), asyncio.get_running_loop()
        self._backup_chunks = status.machine.snapshot(status.settings.limits.snapshot_chunk_bytes)
        self._backup_progress_at_s = loop.time()
        self._entries.begin_new_file()
        follows_damage = self._needs_backup_after_damage
        chunks = self._fetch_chunks_from_loop(loop, self._disk.reserve_bytes())
        write_future = run_in_thread(lambda: write_backup(path, [description], chunks))
        try:
            while not (await asyncio.wait([write_future], timeout=_BACKUP_CHECK_INTERVAL_S))[0]:
                if self._backup_chunks is not None and not status.admission.is_state_usable:
                    self._backup_chunks = None
                    with suppress(Failed):  # the thread must not fetch the next backup's chunks
                        await write_future
                    raise _StateReplaced
                is_stalled = loop.time() - self._backup_progress_at_s > STALL_S
                if is_stalled and self._backup_chunks is not None:
                    self._backup_chunks = None  # it would keep every overwritten value in memory
                    self._disk.set_error(_TASK_NAME, "the disk does not respond")
            await write_future
        finally:
            self._backup_chunks = None
            write_future.cancel()
        if follows_damage:
            self._needs_backup_after_damage = False
        status.record_backup(unix_ms)
        logs.write(LogLine(LogLevel.INFO, "backup archived", (("file", str(path)),)))

    def _fetch_chunks_from_loop(
        self, loop: asyncio.AbstractEventLoop, reserve_bytes: int
    ) -> Iterator[tuple[int, bytes]]:
        """Yield the backup's chunks to the writing thread, while `loop` produces them.

        Each chunk is paired with the number of its shard within the backup file, which is always 0.
        """
        # The pause before each chunk lets the node work.
        pause_s = self._disk.status().settings.limits.snapshot_chunk_interval_us / 1e6

        def produce_chunk(result: Future[bytes | None]) -> None:
            if self._backup_chunks is None:
                result.set_exception(Failed("the backup was abandoned"))
                return
            self._backup_progress_at_s = loop.time()
            try:
                chunk = next(self._backup_chunks, None)
            except Exception as error:  # noqa: BLE001 - a program's own machine may raise anything
                result.set_exception(Failed(f"the state machine cannot write a copy: {error}"))
                return
            if chunk is None:
                self._backup_chunks = None
            result.set_result(chunk)

        while True:
            self._disk.check_shared_disk(reserve_bytes)
            result: Future[bytes | None] = Future()
            loop.call_soon_threadsafe(loop.call_later, pause_s, produce_chunk, result)
            while not wait([result], timeout=1).done:
                if loop.is_closed():
                    raise Failed("the node has stopped")
            chunk = result.result()
            if chunk is None:
                return
            yield 0, chunk


def _can_freeze(status: ServerStatus) -> bool:
    """Return whether a copy of the state machine would be exactly that of the applied index."""
    if status.member is None or not status.admission.is_state_usable or status.applier.is_mid_entry:
        return False
    files = as_machine_files(status.machine)  # it commits several entries together
    return files is None or files.applied.index >= status.member.raft_driver.applied_index


def _verify_slowly(folder: Folder) -> FolderReport:
    """Verify a folder, and sleep after each file to leave the disk and processor to the node."""
    resumed_at_s = time.monotonic()

    def pause() -> None:
        nonlocal resumed_at_s
        time.sleep(_VERIFICATION_PAUSE_FACTOR * (time.monotonic() - resumed_at_s))
        resumed_at_s = time.monotonic()

    return verify_folder(folder, pause)
