"""A simulated machine's disk: a real directory, and each file's content as of its last fsync.

Writes go to the real files, so they also work from C. A power loss may undo any difference from the
synced content. After a process has ended, every file is copied to a new inode. The dead process's
file locks, buffers and memory maps then refer to files that no other process can see.
"""

import errno
import os
import shutil
import stat
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum
from pathlib import Path
from typing import Final

import attrs

from leto_sim.hosts.current import current_process, current_thread, outside
from leto_sim.hosts.errors import Killed, os_error
from leto_sim.hosts.power_loss import Loss, PowerLoss
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, Scheduler

_SYNC_MIN_US: Final = 200
_SYNC_TAIL_US: Final = MS


class DiskState(Enum):
    """The health of a disk."""

    HEALTHY = "healthy"
    FULL = "full"  # writes that make a file longer fail with ENOSPC
    FAILING = "failing"  # writes and syncs fail with EIO


@attrs.define(eq=False)
class Inode:
    """A file, directory or symbolic link, with the state that survives a power loss.

    Attributes:
        descriptor: An open descriptor, which keeps the inode's number from being reused. It is None
            for a symbolic link, and for a file that has been deleted.
        opener: Who last opened the file for writing, such as `at store.py:12`.
    """

    mode: int
    descriptor: int | None = None
    content: bytes = b""  # used in place of the descriptor; the target of a link
    durable_content: bytearray = attrs.Factory(bytearray)
    durable_names: Mapping[str, "Inode"] = attrs.Factory(dict)
    syncs_in_progress: int = 0
    opener: str = ""

    def read(self) -> bytes:
        """Return the current content, including writes that have not been synced."""
        if self.descriptor is None:
            return self.content
        return os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0)

    def close(self) -> None:
        if self.descriptor is not None:
            os.close(self.descriptor)
            self.descriptor = None


class Disk:
    """The simulated disk of one machine, which tracks what a power loss would leave of its files.

    Attributes:
        path: The real directory.
        device: The real device that it is on.
        state: Whether writes and syncs succeed.
        sync_delay_us: The time that each sync takes in addition, on a slow disk.
        on_next_sync: Called once, while the next sync is in progress.
        openers: The `Inode.opener` of each path.
    """

    def __init__(self, path: Path, scheduler: Scheduler, seed: int) -> None:
        """Create the empty directory `path`. `seed` determines how long each sync takes."""
        path.mkdir()
        self.path = path
        self.device = path.stat().st_dev
        self.state = DiskState.HEALTHY
        self.sync_delay_us = 0
        self.on_next_sync: Callable[[], None] | None = None
        self.openers: dict[str, str] = {}
        self._scheduler = scheduler
        self._rng = stream(seed, "disk", path.name)
        self._inodes: dict[int, Inode] = {}  # by the number of the real inode
        self._links: dict[tuple[str, bytes], Inode] = {}  # symbolic ones, by name and target
        self._root = self._inode_at(str(path))
        self._state_at_last_exit: dict[
            Inode, object
        ] = {}  # the content of each inode when the last process ended
        self._syncs_done_at_us = 0  # when the last sync will be complete
        self._power_loss_count = 0

    # --- Operations of programs ---

    def check_write(self, file: int | str, end: int | None = None) -> None:
        """Raise the error of an injected disk fault, if any, for a write to a descriptor or path.

        `end` is the offset at which the write ends, or None for an append. A failing disk rejects
        every write, and a full disk those that extend the file. Files on other disks are not
        affected.
        """
        if self.state is DiskState.HEALTHY:
            return
        with outside():
            is_on_disk, size = self._find_inode(file) is not None, os.stat(file).st_size  # noqa: PTH116
        if is_on_disk and self.state is DiskState.FAILING:
            raise _injected_error(errno.EIO)
        if is_on_disk and (end is None or end > size):
            raise _injected_error(errno.ENOSPC)

    def sync(self, file: int | str, extent: range | None = None) -> None:
        """Make a file, the byte range `extent` of it, or a directory durable, in simulated time.

        The calling thread blocks until the sync is complete. `commit` then records the content as
        durable, unless the power is lost first. `on_next_sync` is a one-time callback with which a
        test injects a fault during the sync.
        """
        thread = current_thread()
        if thread is None or thread.process.has_ended:
            raise Killed
        with outside():
            inode = self._find_inode(file)
            if inode is None:
                return  # a temporary or a deleted file
            commit = self._prepare_sync(inode, extent)
        if self.state is DiskState.FAILING:
            raise _injected_error(errno.EIO)
        duration_us = (
            _SYNC_MIN_US + self.sync_delay_us + int(self._rng.expovariate(1 / _SYNC_TAIL_US))
        )
        self._syncs_done_at_us = max(self._syncs_done_at_us, self._scheduler.now + duration_us)
        inode.syncs_in_progress += 1
        self._scheduler.at(
            self._syncs_done_at_us, self._finish_sync, inode, commit, self._power_loss_count
        )
        if self.on_next_sync is not None:
            self._scheduler.after(0, self.on_next_sync)
            self.on_next_sync = None
        thread.block_until(self._syncs_done_at_us)

    def _prepare_sync(self, inode: Inode, extent: range | None) -> Callable[[], None]:
        """Read the current state of an inode, and return a function that makes that durable."""
        if stat.S_ISDIR(inode.mode):
            entries = self._list_directory(inode)
            self._release_deleted(inode.durable_names.values())
            return lambda: setattr(inode, "durable_names", entries)
        if extent is None or inode.descriptor is None:
            content = bytearray(inode.read())
            return lambda: setattr(inode, "durable_content", content)
        extent_content = os.pread(inode.descriptor, len(extent), extent.start)

        def commit() -> None:
            inode.durable_content += bytes(max(0, extent.start - len(inode.durable_content)))
            inode.durable_content[extent.start : extent.start + len(extent_content)] = (
                extent_content
            )

        return commit

    def _finish_sync(
        self, inode: Inode, commit: Callable[[], None], power_losses_at_start: int
    ) -> None:
        """Complete a sync by calling `commit`, unless the power was lost in the meantime."""
        inode.syncs_in_progress -= 1
        if power_losses_at_start == self._power_loss_count:
            commit()

    # --- Operations of the host ---

    def sync_test_changes(self) -> None:
        """Mark as durable every file and directory that has changed since the last process ended.

        No program was running in that time, so the test itself has made these changes.
        """
        for inode in self._walk(self._root):
            if self._state_of(inode) != self._state_at_last_exit.get(inode):
                self._prepare_sync(inode, None)()

    def copy_to_new_inodes(self) -> None:
        """Copy every file to a new inode, after the host's process has ended.

        That detaches the dead process's locks, buffers and memory maps from the files. Also
        remember the content, so that later changes by the test can be detected.
        """
        self._rebuild(None)
        self._state_at_last_exit = {
            inode: self._state_of(inode) for inode in self._walk(self._root)
        }

    def cut_power(self, seed: int, spared: Collection[str]) -> Sequence[Loss]:
        """Lose some of what was not synced, except at the `spared` paths; return what was lost."""
        self._power_loss_count += 1
        power_loss = PowerLoss(seed, spared)
        self._rebuild(power_loss)
        self._sync_all()
        return power_loss.losses

    def erase(self) -> None:
        """Delete all files. Counting this as a power loss cancels the syncs in progress."""
        self._power_loss_count += 1
        self._replace_tree([(Path(), self._root, b"")])
        self._sync_all()

    def close(self) -> None:
        for inode in self._inodes.values():
            inode.close()
        self._inodes.clear()

    def _sync_all(self) -> None:
        """Mark everything as durable, by treating every file and directory as changed."""
        self._state_at_last_exit = {}
        self.sync_test_changes()

    def _state_of(self, inode: Inode) -> object:
        """Return the current entries of a directory, or the current content of a file."""
        return self._list_directory(inode) if stat.S_ISDIR(inode.mode) else inode.read()

    # --- Copying the tree ---

    def _rebuild(self, power_loss: PowerLoss | None) -> None:
        """Replace the directory tree by a copy of it, or of the part that survives `power_loss`.

        `inode.opener` is the source line that last opened the file for writing, for failure
        reports.
        """
        tree: list[tuple[Path, Inode, bytes]] = []  # each directory comes before its entries
        seen: set[Inode] = set()
        pending = [(Path(), self._root)]
        for path, inode in pending:
            is_directory, content = stat.S_ISDIR(inode.mode), b""
            if is_directory and inode in seen:
                continue  # it was moved, and only one of its two parents was synced
            if is_directory:
                entries = self._list_directory(inode)
                if power_loss is not None:
                    entries = power_loss.surviving_entries(str(path), inode, entries)
                pending += [(path / name, entry) for name, entry in entries.items()]
            elif inode not in seen:
                content = inode.read()
                inode.opener = self.openers.get(str(self.path / path), inode.opener)
                if power_loss is not None and stat.S_ISREG(inode.mode):
                    content = power_loss.surviving_content(str(path), inode, content)
            seen.add(inode)
            tree.append((path, inode, content))
        self._replace_tree(tree)

    def _replace_tree(self, tree: Sequence[tuple[Path, Inode, bytes]]) -> None:
        """Delete the real directory, and write `tree` in its place.

        `tree` lists (relative path, inode, content), with each directory before its entries. An
        inode that appears again becomes a hard link.
        """
        shutil.rmtree(self.path)
        self._release_deleted(list(self._inodes.values()))
        first_paths: dict[Inode, Path] = {}
        for relative_path, inode, content in tree:
            path = self.path / relative_path
            if stat.S_ISLNK(inode.mode):
                path.symlink_to(os.fsdecode(content))
            elif first_paths.setdefault(inode, path) != path:
                path.hardlink_to(first_paths[inode])
            else:
                path.mkdir() if stat.S_ISDIR(inode.mode) else path.write_bytes(content)
                inode.descriptor, inode.content = os.open(path, os.O_RDONLY), b""
                os.fchmod(inode.descriptor, stat.S_IMODE(inode.mode))
                self._inodes[os.fstat(inode.descriptor).st_ino] = inode

    # --- Finding inodes ---

    def note_renamed(self, source: str, target: str) -> None:
        """After a rename, move the record of which source line opened the file to its new path."""
        if source in self.openers:
            self.openers[target] = self.openers.pop(source)

    def _find_inode(self, file: int | str) -> Inode | None:
        """Return the inode of a descriptor or a path, or None if it is not on this disk."""
        status = os.stat(file)  # noqa: PTH116 - also for a descriptor
        if status.st_dev != self.device:
            return None
        if status.st_ino not in self._inodes:
            self._walk(self._root)
        return self._inodes.get(status.st_ino)

    def _walk(self, directory: Inode) -> list[Inode]:
        """Return a directory and all that is below it."""
        inodes = [directory]
        for inode in self._list_directory(directory).values():
            inodes += self._walk(inode) if stat.S_ISDIR(inode.mode) else [inode]
        return inodes

    def _list_directory(self, directory: Inode) -> Mapping[str, Inode]:
        """Return a directory's current entries, sorted by name; none if it has been deleted."""
        descriptor = directory.descriptor
        names = [] if descriptor is None else sorted(os.listdir(descriptor))  # noqa: PTH208
        return {name: self._inode_at(name, descriptor) for name in names}

    def _inode_at(self, name: str, directory: int | None = None) -> Inode:
        """Return the `Inode` for `name` in the directory with this descriptor; create if new."""
        status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if stat.S_ISLNK(status.st_mode):
            target = os.fsencode(os.readlink(name, dir_fd=directory))
            return self._links.setdefault((name, target), Inode(status.st_mode, content=target))
        if status.st_ino not in self._inodes:
            descriptor = os.open(name, os.O_RDONLY | os.O_NONBLOCK, dir_fd=directory)
            self._inodes[status.st_ino] = Inode(status.st_mode, descriptor)
        inode = self._inodes[status.st_ino]
        inode.mode = status.st_mode
        return inode

    def _release_deleted(self, inodes: Collection[Inode]) -> None:
        """Close the inodes of deleted files, and keep their last content in memory.

        A power loss may undo the deletion, and then needs that content.
        """
        for inode in inodes:
            if inode.descriptor is not None and not (status := os.fstat(inode.descriptor)).st_nlink:
                inode.content = b"" if stat.S_ISDIR(inode.mode) else inode.read()
                del self._inodes[status.st_ino]
                inode.close()


def _injected_error(error_number: int) -> OSError:
    """Return the error of a faulty disk, and note that the calling process has seen one."""
    if process := current_process():
        process.last_disk_error_us = process.kernel.scheduler.now
    return os_error(error_number)
