"""The disk of a running node's archive: its free space, its failures and its threads.

Invariants:
    1. The archive leaves free space for the node if it shares the disk of the data directory.
    2. A folder that has vanished is not created again. Its file system may only be unmounted, and a
       second archive below the mount point would hide that.
"""

import asyncio
import errno
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Final

from leto.server.admin.status import ServerStatus
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.archive.folders import Folder
from leto_adapters.archive.origin import read_last_folder
from leto_adapters.archive.settings import ArchiveSettings

STALL_S: Final = 30.0  # after this long without progress, the disk counts as failing
RETRY_INTERVAL_S = 1.0
_SHARED_DISK_RESERVE_BYTES: Final = 256 << 20  # for the node's log, which grows until a snapshot


class ArchiveDisk:
    """The state that the tasks which write a node's archive have in common."""

    def __init__(
        self, settings: ArchiveSettings, data_directory: Path, status: Callable[[], ServerStatus]
    ) -> None:
        self.settings = settings
        self.data_directory = data_directory
        self.status = status
        self.retry_interval_s = RETRY_INTERVAL_S
        self._folders: dict[tuple[int, int], Folder] = {}  # by cluster id and node id
        self._errors: dict[str, str] = {}  # why each task fails
        self._correction_ms = 0  # as last measured

    def current_folder(self) -> Folder | None:
        """Return the folder for the node's current ids, or None if it is in no cluster yet."""
        status = self.status()
        if status.member is None or not status.member.storage.log.cluster_id:
            return None
        log = status.member.storage.log
        ids = log.cluster_id, log.identity.node_id
        if ids not in self._folders:
            self._folders[ids] = Folder.for_node(self.settings.directory, log.identity.name, *ids)
        return self._folders[ids]

    def replace_folder(self, old: Folder, new: Folder) -> None:
        """Make `current_folder` return `new` where it has returned `old`."""
        self._folders = {ids: new if each is old else each for ids, each in self._folders.items()}

    async def run_watched[ResultT](
        self, task_name: str, function: Callable[[], ResultT]
    ) -> ResultT:
        """Call `function` in a thread. After `STALL_S`, report an error and keep waiting."""
        future = run_in_thread(function)
        try:
            if not (await asyncio.wait([future], timeout=STALL_S))[0]:
                self.set_error(task_name, "the disk does not respond")
            return await future
        finally:
            future.cancel()

    def correction_ms(self) -> int:
        """Return the offset from the timestamps of entries to Unix time.

        The log of an embedded node does not follow a jump of the wall clocks, and stores no such
        offset. So the node measures it.
        """
        status = self.status()
        if status.machine.keeps_unix_time:
            return status.machine.correction_ms
        self._correction_ms = status.log_clock.measure_correction_ms(self._correction_ms)
        return self._correction_ms

    def unix_ms(self) -> int:
        """Return the cluster's Unix time."""
        status = self.status()
        return status.log_clock.unix_time_ms() - status.machine.correction_ms + self.correction_ms()

    def reserve_bytes(self) -> int:
        """Return the free space that the archive must leave for the node's log and snapshot."""
        status = self.status()
        node_reserve_bytes = status.settings.limits.disk_reserve_bytes + status.machine.memory_bytes
        return node_reserve_bytes + _SHARED_DISK_RESERVE_BYTES

    def error_of(self, task_name: str) -> str | None:
        """Return why a task fails, or None if it works."""
        return self._errors.get(task_name)

    def set_error(self, task_name: str, reason: str | None) -> None:
        """Record why a task fails, or that it works again; log any change."""
        had_errors = bool(self._errors)
        if reason is None:
            self._errors.pop(task_name, None)
        else:
            self._errors[task_name] = reason
        self.status().archive_error = next(iter(self._errors.values()), None)
        path = str(self.settings.directory)
        if reason is not None and not had_errors:
            logs.log(LogLevel.ERROR, "the archive cannot be written", directory=path, reason=reason)
        elif had_errors and not self._errors:
            logs.log(LogLevel.INFO, "writing to the archive works again", directory=path)

    # --- blocking methods, for threads -----------------------------------------------

    def create_folder(self, folder: Folder) -> None:
        """Create a folder unless it exists. Raise `OSError` if the node's last one has vanished."""
        if folder.path.is_dir():
            return
        last, archive = read_last_folder(self.data_directory), folder.path.parent.resolve()
        if archive == self.data_directory.resolve():
            raise OSError(errno.EINVAL, "it is a link to the data directory")
        if last is not None and last.path.parent.resolve() == archive and not last.path.is_dir():
            raise OSError(
                errno.ENOENT,
                f"the folder {last.path} has vanished; mount its file system, or create the empty"
                f" directory {folder.path} to start a new archive",
            )
        folder.create()

    def usable_bytes(self, reserve_bytes: int) -> int:
        """Return the free space that the archive may use, which is negative if it uses too much."""
        usage = os.statvfs(self.settings.directory)
        return usage.f_bavail * usage.f_frsize - (reserve_bytes if self._is_shared() else 0)

    def check_shared_disk(self, reserve_bytes: int) -> None:
        """Raise `OSError` if the archive is on the node's disk, and that has too little space."""
        if self._is_shared() and self.usable_bytes(reserve_bytes) < 0:
            raise OSError(
                errno.ENOSPC,
                "the disk is nearly full, and the remaining space is reserved for the data"
                " directory",
            )

    def _is_shared(self) -> bool:
        return self.settings.directory.stat().st_dev == self.data_directory.stat().st_dev


def run_in_thread[ResultT](function: Callable[[], ResultT]) -> asyncio.Future[ResultT]:
    """Like `start_thread`, but return a future that a task can await."""
    return asyncio.wrap_future(start_thread(function))


def start_thread[ResultT](function: Callable[[], ResultT]) -> Future[ResultT]:
    """Call `function` in a daemon thread, so that a hanging disk cannot delay an exit."""
    outcome: Future[ResultT] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the awaiting task raises it
            outcome.set_exception(error)

    threading.Thread(target=run, name="leto-archive", daemon=True).start()
    return outcome
