"""The archiver of a running node, which stores applied entries and takes periodic backups.

Its tasks run on the node's event loop, and leave all file operations to short-lived threads.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from leto.server.admin.status import ServerStatus
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.archive.backups import BackupArchiver
from leto_adapters.archive.disk import ArchiveDisk
from leto_adapters.archive.entries import EntryArchiver
from leto_adapters.archive.settings import ArchiveSettings

STOP_TIMEOUT_S: Final = 2.0


class Archiver:
    """The writer of a node's archive. Pass `on_applied` to the server as its observer."""

    def __init__(
        self, settings: ArchiveSettings, data_directory: Path, status: Callable[[], ServerStatus]
    ) -> None:
        """Prepare to archive the node whose current status the function `status` returns."""
        disk = ArchiveDisk(settings, data_directory, status)
        self._settings = settings
        self._disk = disk
        self._entries = EntryArchiver(disk)
        self._backups = BackupArchiver(disk, self._entries)
        self.on_applied = self._entries.on_applied

    async def archive_while[ResultT](self, serving: Awaitable[ResultT]) -> ResultT:
        """Archive while `serving` runs, then try briefly to write the rest; return its result."""
        self._log_settings()
        entries_task = asyncio.create_task(self._entries.run())
        other_tasks = [
            asyncio.create_task(self._backups.run_backups()),
            asyncio.create_task(self._backups.run_verifications()),
        ]
        for task in (entries_task, *other_tasks):
            task.add_done_callback(self._report_task_error)
        try:
            return await serving
        finally:
            self._entries.stop()
            for task in other_tasks:
                task.cancel()
            try:
                await asyncio.wait([entries_task], timeout=STOP_TIMEOUT_S)
            finally:
                entries_task.cancel()
            await asyncio.wait([entries_task, *other_tasks])

    def _report_task_error(self, task: asyncio.Task[None]) -> None:
        """Raise a task's unexpected exception in the event loop, and make it a health condition.

        The loop's handler stops the `leto` program, but an embedded node keeps running.
        """
        if not task.cancelled() and (error := task.exception()) is not None:
            self._disk.set_error(task.get_name(), f"{error!r} has stopped it until the next start")
            raise error

    def _log_settings(self) -> None:
        retention = self._settings.retention_text
        directory = str(self._settings.directory)
        logs.log(LogLevel.INFO, "archiving", directory=directory, retention=retention)
        if self._settings.has_ambiguous_unit:
            event = "M in the archive's retention is read as months"
            remedy = "write mo for months, or min for minutes"
            logs.log(LogLevel.WARNING, event, retention=retention, remedy=remedy)
