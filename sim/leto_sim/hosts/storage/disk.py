"""A simulated machine's disk: a real directory, with simulated syncs, faults and file times.

Writes go to the real files, so they also work from C. A power loss may undo any difference from the
synced content. After a host's last process has ended, every file is copied to a new inode. A dead
process's locks, buffers and memory maps then refer to files that no other process can see.
"""

# ruff: noqa: PTH116 - these run for each system call, where `pathlib` would be slow

import errno
import os
import stat
import time
from collections.abc import Callable, Collection, Sequence
from enum import Enum
from pathlib import Path
from typing import Any, Final

from leto_sim.hosts.aborts import simulator_step
from leto_sim.hosts.clock import HostClock
from leto_sim.hosts.current import outside
from leto_sim.hosts.errors import Killed, os_error
from leto_sim.hosts.storage.inodes import Inode, InodeTable, Tree
from leto_sim.hosts.storage.power_loss import Loss, PowerLoss
from leto_sim.hosts.storage.real_files import find_status, read_file
from leto_sim.hosts.storage.record_locks import RecordLocks
from leto_sim.hosts.threads import BaseProcess, PointKind, WaitQueue, current_thread, wake_all
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, Scheduler

TEMPORARY_DIRECTORY: Final = ".tmp"  # beside the hosts' directories
_TRACKING: Final = simulator_step("keeping track of a host's files")
_SYNC_MIN_US: Final = 200
_SYNC_TAIL_US: Final = MS
_DROP_PROBABILITY: Final = 0.5  # that a failed sync does not try its sectors again
_LAST_SPACE_PROBABILITY: Final = 0.5  # that a write to a nearly full disk uses up its space
# Python's default depends on its version and on the file system. The smallest size lets a small
# test reach the end of a buffer, which large data reaches in production.
_BUFFER_SIZES_BYTES: Final = (512, 4_096, 8_192, 131_072)


class DiskState(Enum):
    """The health of a disk."""

    HEALTHY = "healthy"
    FULL = "full"  # writes that make a file longer fail with ENOSPC
    FAILING = "failing"  # writes and syncs fail with EIO
    STALLED = "stalled"  # no sync completes


class Disk:
    """The simulated disk of one machine, which tracks what a power loss would leave of its files.

    Attributes:
        path: The real directory.
        device: The real device that it is on.
        state: Whether writes and syncs succeed. Change it with `set_state`.
        sync_delay_us: The time that each sync takes in addition, on a slow disk.
        has_short_write: Whether a full disk has space left, which ends in the middle of a write.
        buffer_bytes: The default size of the buffer of a file that is opened for writing.
        on_next_sync: Called once, while the next sync is in progress.
        openers: The `Inode.opener` of each path.
        unsimulated: The files that something has written without any simulated call.
    """

    def __init__(self, path: Path, scheduler: Scheduler, clock: HostClock, seed: int) -> None:
        """Create the empty directory `path`. `seed` determines how long each sync takes."""
        path.mkdir()
        status = path.stat()
        self.path, self.device = path, status.st_dev
        self.state = DiskState.HEALTHY
        self.sync_delay_us = 0
        self.has_short_write = False
        self.buffer_bytes = stream(seed, "buffer", path.name).choice(_BUFFER_SIZES_BYTES)
        self.on_next_sync: Callable[[], None] | None = None
        self.openers: dict[str, str] = {}
        self.unsimulated: set[str] = set()
        self.record_locks = RecordLocks()
        self._scheduler, self._clock = scheduler, clock
        self._rng = stream(seed, "disk", path.name)
        self._inodes = InodeTable(path)
        self._created_ns = status.st_mtime_ns  # by the real clock
        self._state_at_last_exit: dict[Inode, object] = {}
        self._syncs_done_at_us = 0  # when the last sync will be complete
        self._stalled_threads: WaitQueue = []
        self._power_loss_count = 0
        # The disk learns of each change before it happens, and completes its records later.
        self._new_paths: dict[str, int] = {}  # with the time of their creation
        self._unlinked: list[Inode] = []
        self._move_targets: list[str] = []
        self._modified_ns: dict[Inode, int] = {}
        self._synced_elsewhere: dict[int, bytes] = {}  # temporary files, by their inode's number

    def contains(self, path: str) -> bool:
        """Return whether an absolute path is the disk's directory, or is below it."""
        return f"{path}/".startswith(f"{self.path}/")

    # --- Operations of programs ---

    def before_write(self, file: int | str, offset: int | None, size: int) -> int:
        """Prepare a write to a descriptor or path, and return how many bytes the disk takes.

        `offset` is None for an append. Files on other disks are not affected.

        Raises:
            OSError: The disk is failing, or is full and the write would extend the file.
        """
        process, inode, file_size = self._begin_change(file, "write")
        if process is None or inode is None or not size:
            return size
        start = file_size if offset is None else offset
        if self.state is DiskState.FAILING:
            raise _injected_error(process, errno.EIO)
        if self.state is DiskState.FULL and start + size > file_size:
            if not self.has_short_write:
                raise _injected_error(process, errno.ENOSPC)
            if size > 1 and self._rng.random() < _LAST_SPACE_PROBABILITY:
                self.has_short_write, process.last_disk_error_us = False, self._scheduler.now
                size = self._rng.randrange(1, size)
        self._record_change(inode, file_size, start, start + size)
        return size

    def before_truncate(self, file: int | str, size: int, call: str = "truncate") -> None:
        """Prepare a change of a file's size."""
        _, inode, file_size = self._begin_change(file, call)
        if inode is not None:
            self._record_change(inode, file_size, size, max(size, file_size))

    def before_names_change(self, process: BaseProcess, call: str, paths: Sequence[str]) -> None:
        """Prepare a call that creates, deletes or replaces the entries at these absolute paths."""
        process.reach(PointKind.EFFECT, call)
        with outside(), _TRACKING:
            self._complete_records()
            undo: dict[Inode, dict[str, Inode | None]] = {}
            for path in paths:
                parent, name = os.path.split(path)
                directory, inode = self._inode_at(os.path.realpath(parent)), self._inode_at(path)
                if directory is None:  # the call itself will fail
                    continue
                undo.setdefault(directory, {})[name] = inode
                if inode is None and call in {"open", "mkdir"}:
                    self._new_paths[path] = self._clock.unix_us * 1000
                elif inode is not None:
                    self._unlinked.append(inode)
            for directory, previous in undo.items():
                directory.names_undo.append(previous)
                self._modified_ns[directory] = self._clock.unix_us * 1000

    def before_test_change(self, removed_directory: str | None) -> None:
        """Prepare a change by the test, in which a deleted directory's number may be reused."""
        with outside(), _TRACKING:
            self._complete_records()
            status = find_status(removed_directory) if removed_directory else None
            if status is not None and (inode := self._find_inode(status, searches=False)):
                self._unlinked.append(inode)

    def before_move(self, source: str, target: str) -> None:
        """Prepare a rename or link to this disk. A temporary file keeps what it has synced."""
        if source in self.openers:
            self.openers[target] = self.openers[source]
        self._move_targets.append(target)
        with outside(), _TRACKING:
            status = find_status(source, follow_symlinks=False)
            is_temporary = source.startswith(f"{self.path.parent}/")
            if is_temporary and status is not None and self._is_unknown_file(status):
                inode = self._inodes.at(source)
                synced = self._synced_elsewhere.pop(status.st_ino, b"")
                if inode.read().startswith(synced):  # or else the inode's number has been reused
                    inode.durable_content = bytearray(synced)
                self._modified_ns[inode] = self._clock.unix_us * 1000

    def on_opened(self, path: str, opener: str) -> None:
        """Note that a file is opened for writing, and by whom. It may not exist yet."""
        self.openers[path] = opener
        with outside(), _TRACKING:
            status = find_status(path)
            if status is not None and self._is_unknown_file(status) and self.contains(path):
                self._modified_ns[self._inodes.at(path)] = self._clock.unix_us * 1000

    def sync(self, file: int | str, extent: range | None = None) -> None:
        """Make a file, the byte range `extent` of it, or a directory durable, in simulated time.

        The calling thread blocks until the sync is complete. The content is then recorded as
        durable, unless the power is lost first.
        """
        thread = current_thread()
        if thread is None or thread.process.has_ended:
            raise Killed
        with outside():
            status = os.stat(file)
        if stat.S_ISFIFO(status.st_mode):
            raise os_error(errno.EINVAL)
        with outside(), _TRACKING:
            inode = self._find_inode(status, searches=True)
            if inode is None:
                self._sync_elsewhere(status)
                return
        thread.process.reach(PointKind.EFFECT, "fsync")
        thread.wait(
            lambda: self.state is not DiskState.STALLED,
            [self._stalled_threads],
            is_interruptible=False,
        )
        if self.state is DiskState.FAILING:
            if not inode.is_directory and self._rng.random() < _DROP_PROBABILITY:
                with outside(), _TRACKING:
                    inode.drop_unsynced_sectors()
            raise _injected_error(thread.process, errno.EIO)
        with outside(), _TRACKING:
            commit = self._inodes.prepare_sync(inode, extent)
        duration_us = _SYNC_MIN_US + int(self._rng.expovariate(1 / _SYNC_TAIL_US))
        done_at_us = self._scheduler.now + duration_us + self.sync_delay_us
        self._syncs_done_at_us = max(self._syncs_done_at_us, done_at_us)
        inode.syncs_in_progress += 1
        self._scheduler.at(
            self._syncs_done_at_us, self._finish_sync, inode, commit, self._power_loss_count
        )
        if self.on_next_sync is not None:
            self._scheduler.after(0, self.on_next_sync)
            self.on_next_sync = None
        thread.block_until(self._syncs_done_at_us)

    def _finish_sync(
        self, inode: Inode, commit: Callable[[], None], power_losses_at_start: int
    ) -> None:
        """Complete a sync by calling `commit`, unless the power was lost in the meantime."""
        inode.syncs_in_progress -= 1
        if power_losses_at_start == self._power_loss_count:
            commit()

    def _sync_elsewhere(self, status: os.stat_result) -> None:
        """Remember the content of a synced temporary file, which may be moved here later."""
        if stat.S_ISREG(status.st_mode) and status.st_nlink:
            for directory, _, names in os.walk(self.path.with_name(TEMPORARY_DIRECTORY)):
                for path in (f"{directory}/{name}" for name in names):
                    if (found := find_status(path)) and os.path.samestat(found, status):
                        self._synced_elsewhere[status.st_ino] = read_file(path)

    def _begin_change(
        self, file: int | str, call: str
    ) -> tuple[BaseProcess | None, Inode | None, int]:
        """Offer a crash point; return the caller, and the file's inode and size if it is here."""
        thread = current_thread()
        if thread is None or thread.process.has_ended:
            return None, None, 0
        with outside(), _TRACKING:
            status = find_status(file)
            if status is None:  # the call itself will fail
                return None, None, 0
            is_file = stat.S_ISREG(status.st_mode)
            searches = self.state is not DiskState.HEALTHY
            inode = self._find_inode(status, searches=searches) if is_file else None
        if inode is not None:
            began_us = self._scheduler.now
            thread.process.reach(PointKind.EFFECT, call)
            if self._scheduler.now != began_us:  # others may have written meanwhile
                with outside(), _TRACKING:
                    status = find_status(file) or status
        return thread.process, inode, status.st_size

    def _record_change(self, inode: Inode, file_size: int, start: int, end: int) -> None:
        with outside(), _TRACKING:
            inode.before_change(file_size, start, end)
        self._modified_ns[inode] = self._clock.unix_us * 1000

    def _find_inode(self, status: os.stat_result, *, searches: bool) -> Inode | None:
        """Return a file's inode, or None if it is not on this disk.

        Without `searches`, which reads all directories, a file that C code has created is missed.
        """
        if status.st_dev != self.device:
            return None
        if self._inodes.get(status) is None or stat.S_ISDIR(status.st_mode):
            self._complete_records()
        if searches and self._inodes.get(status) is None:
            self._inodes.walk()
        return self._inodes.get(status)

    def _inode_at(self, path: str) -> Inode | None:
        """Return the inode of a path, or None if there is none on this disk."""
        status = find_status(path, follow_symlinks=False)
        is_here = status is not None and status.st_dev == self.device and self.contains(path)
        return self._inodes.at(path) if is_here else None

    def _is_unknown_file(self, status: os.stat_result) -> bool:
        is_file = stat.S_ISREG(status.st_mode) and status.st_dev == self.device
        return is_file and self._inodes.get(status) is None

    def _complete_records(self) -> None:
        """Find the inodes that were created or moved, and release those that were deleted."""
        for path, created_ns in self._new_paths.items():
            if inode := self._inode_at(path):
                self._modified_ns.setdefault(inode, created_ns)
        self._new_paths.clear()
        while self._move_targets:
            self._inode_at(self._move_targets.pop())  # which notes the new path of a directory
        self._inodes.release_deleted(self._unlinked)
        self._unlinked.clear()

    # --- The status of files ---

    def apply_times(self) -> None:
        """Set the times of the changed files to those of the host's clock, before anyone looks."""
        if self._modified_ns:
            with outside(), _TRACKING:
                self._complete_records()
                for inode, time_ns in self._modified_ns.items():
                    self._inodes.set_time(inode, time_ns)
                self._modified_ns.clear()

    def hide_private_link(self, status: os.stat_result) -> os.stat_result:
        """Return a file's status without the hard link that the disk itself has made."""
        if not stat.S_ISREG(status.st_mode) or not self._is_known(status):
            return status
        pickled: Any = status.__reduce__()[1]
        fields = list(pickled[0])
        fields[stat.ST_NLINK] -= 1
        return os.stat_result(fields, pickled[1])

    def hide_real_times(self, status: os.stat_result) -> os.stat_result:
        """Return a file's status without the times that the real kernel has set during the run."""
        if not self._is_known(status):
            return status
        pickled: Any = status.__reduce__()[1]
        fields, named, modified_ns = list(pickled[0]), pickled[1], status.st_mtime_ns
        if self._is_real_time(modified_ns):  # C code has changed the file
            modified_ns = self._clock.unix_us * 1000
        for position, name in enumerate(("st_atime", "st_mtime", "st_ctime"), stat.ST_ATIME):
            if self._is_real_time(named[f"{name}_ns"]):
                fields[position] = modified_ns // 10**9
                named |= {name: modified_ns / 1e9, f"{name}_ns": modified_ns}
        return os.stat_result(fields, named)

    def _is_known(self, status: os.stat_result) -> bool:
        with outside(), _TRACKING:
            return status.st_dev == self.device and self._inodes.get(status) is not None

    def _is_real_time(self, time_ns: int) -> bool:
        with outside():
            return self._created_ns <= time_ns <= time.time_ns()

    # --- Operations of the host ---

    def set_state(self, state: DiskState) -> None:
        """Change the disk's health, and continue the syncs that a stall has held up."""
        self.state, self.has_short_write = state, False
        wake_all(self._stalled_threads)

    def sync_test_changes(self) -> None:
        """Mark as durable every file and directory that has changed since the last process ended.

        No program was running in that time, so the test itself has made these changes.
        """
        for inode in self._inodes.walk():
            if self._state_of(inode) != self._state_at_last_exit.get(inode):
                self._inodes.prepare_sync(inode)()
                status = self._inodes.status_of(inode)
                if status is not None and self._is_real_time(status.st_mtime_ns):
                    self._modified_ns[inode] = self._clock.unix_us * 1000
        self.apply_times()

    def copy_to_new_inodes(self) -> None:
        """Copy every file to a new inode, after the host's process has ended.

        That detaches the dead process's locks, buffers and memory maps from the files. Also
        remember the content, so that later changes by the test can be detected.
        """
        self._inodes.replace_tree(self.read_tree())
        self._state_at_last_exit = {inode: self._state_of(inode) for inode in self._inodes.walk()}

    def cut_power(self, seed: int, spared: Collection[str]) -> Sequence[Loss]:
        """Lose some of what was not synced, except at the `spared` paths; return what was lost."""
        power_loss = PowerLoss(seed, spared)
        self.restore(self.read_tree(power_loss))
        return power_loss.losses

    def erase(self) -> None:
        """Delete all files."""
        self.restore([(Path(), self._inodes.root, b"")])

    def restore(self, tree: Tree) -> None:
        """Replace all files with those of `tree`, durably, and cancel the syncs in progress."""
        self._power_loss_count += 1
        self.apply_times()
        self._inodes.replace_tree(tree)
        for _, inode, _ in tree:  # the page cache outlasts a process, but not the power
            inode.dropped_sectors.clear()
        self._state_at_last_exit = {}
        self.sync_test_changes()

    def read_tree(self, power_loss: PowerLoss | None = None) -> Tree:
        """Return all files, or the part of them that survives `power_loss`."""
        self.find_unsimulated_files()
        tree: list[tuple[Path, Inode, bytes]] = []
        seen: set[Inode] = set()
        pending = [(Path(), self._inodes.at(str(self.path)))]
        for path, inode in pending:
            content = b""
            if inode.is_directory and inode in seen:
                continue  # it was moved, and only one of its two parents was synced
            if inode.is_directory:
                entries = self._inodes.list_directory(inode)
                if power_loss is not None:
                    entries = power_loss.surviving_entries(str(path), inode, entries)
                pending += [(path / name, entry) for name, entry in entries.items()]
            elif inode not in seen or not stat.S_ISREG(inode.mode):
                content = inode.read()
                inode.opener = self.openers.get(str(self.path / path), inode.opener)
                if power_loss is not None and stat.S_ISREG(inode.mode):
                    content = power_loss.surviving_content(str(path), inode, content)
            seen.add(inode)
            tree.append((path, inode, content))
        return tree

    def find_unsimulated_files(self) -> None:
        """Add the files to `unsimulated` that Python never opened, and whose time is real."""
        self.apply_times()
        for directory, _, names in os.walk(self.path):
            for path in () if "__pycache__" in directory else (f"{directory}/{n}" for n in names):
                if path.removesuffix("-shm") not in self.openers:  # SQLite maps that file
                    status = find_status(path, follow_symlinks=False)
                    if status is None or not stat.S_ISREG(status.st_mode):
                        continue
                    if status.st_size and self._is_real_time(status.st_mtime_ns):
                        self.unsimulated.add(path)

    def _state_of(self, inode: Inode) -> object:
        """Return the current entries of a directory, or the current content of a file."""
        return self._inodes.list_directory(inode) if inode.is_directory else inode.read()


def _injected_error(process: BaseProcess, error_number: int) -> OSError:
    """Return the error of a faulty disk, and note that `process` has seen one."""
    process.last_disk_error_us = process.scheduler.now
    return os_error(error_number)
