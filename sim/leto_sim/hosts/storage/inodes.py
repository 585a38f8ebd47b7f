"""The files and directories of a disk, each with its synced state and its changes since then.

Changes are kept as undo records. Undoing the latest few gives a state that existed at some time
since the last sync, even if C code has made other changes that were not recorded.
"""

import os
import shutil
import stat
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import attrs

from leto_sim.systems.servers.disk import SECTOR_BYTES

_UNDO_RECORDS_MAX: Final = 16


class _Overwritten(NamedTuple):
    """The size of a file before a change, and the bytes that the change has destroyed."""

    size: int
    offset: int
    data: bytes


@attrs.define(eq=False)
class Inode:
    """A file, directory or special file, with the state that survives a power loss.

    Attributes:
        descriptor: An open descriptor, which keeps the inode's number from being reused. It is None
            for a symbolic link, a socket or a FIFO, and for a file that has been deleted.
        content: The content while there is no descriptor; the target of a symbolic link.
        opener: Who last opened the file for writing, such as `at store.py:12`.
        dropped_sectors: The content of each sector that a failed sync has given up writing.
    """

    mode: int
    descriptor: int | None = None
    content: bytes = b""
    times_ns: tuple[int, int] = (0, 0)  # of access and modification, while there is no descriptor
    durable_content: bytearray = attrs.Factory(bytearray)
    durable_names: Mapping[str, "Inode"] = attrs.Factory(dict)
    syncs_in_progress: int = 0
    opener: str = ""
    dropped_sectors: dict[int, bytes] = attrs.Factory(dict)
    content_undo: deque[_Overwritten] = attrs.Factory(lambda: deque(maxlen=_UNDO_RECORDS_MAX))
    names_undo: deque[Mapping[str, "Inode | None"]] = attrs.Factory(
        lambda: deque(maxlen=_UNDO_RECORDS_MAX)
    )

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    def read(self) -> bytes:
        """Return the current content, including writes that have not been synced."""
        if self.descriptor is None:
            return self.content
        return os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0)

    def close(self) -> None:
        if self.descriptor is not None:
            os.close(self.descriptor)
            self.descriptor = None

    def before_change(self, size: int, start: int, end: int) -> None:
        """Record that the bytes from `start` to `end` of a file of `size` are about to change."""
        undo = self.content_undo
        if start < size and self.descriptor is not None:
            data = os.pread(self.descriptor, min(end, size) - start, start)
            undo.append(_Overwritten(size, start, data))
        elif undo and undo[-1].data:  # one record serves a whole series of appends
            undo.append(_Overwritten(size, size, b""))
        if self.dropped_sectors:
            for sector in range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES)):
                self.dropped_sectors.pop(sector, None)

    def content_before(self, current: bytes, change_count: int) -> bytes:
        """Return the file's content before its last `change_count` recorded changes."""
        image = bytearray(current)
        for size, offset, data in islice(reversed(self.content_undo), change_count):
            image = image[:size].ljust(size, b"\0")
            image[offset : offset + len(data)] = data
        return bytes(image)

    def names_before(self, current: Mapping[str, "Inode"], change_count: int) -> dict[str, "Inode"]:
        """Return the directory's entries before its last `change_count` recorded changes."""
        names: dict[str, Inode | None] = dict(current)
        for previous in islice(reversed(self.names_undo), change_count):
            names.update(previous)
        return {name: inode for name, inode in sorted(names.items()) if inode is not None}

    def drop_unsynced_sectors(self) -> None:
        """Mark the changed sectors as clean without writing them, as Linux does after an error."""
        content = self.read()
        for start in range(0, len(content), SECTOR_BYTES):
            sector = content[start : start + SECTOR_BYTES]
            if sector != self.durable_content[start : start + SECTOR_BYTES]:
                self.dropped_sectors[start // SECTOR_BYTES] = sector

    def content_to_sync(self) -> bytearray:
        """Return what a sync would make durable: the current content, except dropped sectors."""
        content = bytearray(self.read())
        for number, dropped in self.dropped_sectors.items():
            sector = slice(number * SECTOR_BYTES, number * SECTOR_BYTES + len(dropped))
            if content[sector] == dropped:
                content[sector] = self.durable_content[sector].ljust(len(dropped), b"\0")
        return content


Tree: TypeAlias = Sequence[tuple[Path, Inode, bytes]]
"""The relative path, inode and content of each file, with each directory before its entries."""


class InodeTable:
    """The inodes of a real directory tree. All methods must be called outside the simulation."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._by_number: dict[int, Inode] = {}  # by the number of the real inode
        self._special: dict[tuple[str, int, bytes], Inode] = {}  # by name, type and link target
        self.root = self.at(str(path))

    def get(self, number: int) -> Inode | None:
        """Return the inode with this real number, if it is known."""
        return self._by_number.get(number)

    def at(self, name: str, directory: int | None = None) -> Inode:
        """Return the inode of a path, or of a name in an open directory; create it if it is new."""
        status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        mode = status.st_mode
        if not stat.S_ISREG(mode) and not stat.S_ISDIR(mode):
            target = os.fsencode(os.readlink(name, dir_fd=directory) if stat.S_ISLNK(mode) else "")
            key = Path(name).name, stat.S_IFMT(mode), target
            return self._special.setdefault(key, Inode(mode, content=target))
        if status.st_ino not in self._by_number:
            descriptor = os.open(name, os.O_RDONLY, dir_fd=directory)
            self._by_number[status.st_ino] = Inode(mode, descriptor)
        inode = self._by_number[status.st_ino]
        inode.mode = mode
        return inode

    def list_directory(self, directory: Inode) -> Mapping[str, Inode]:
        """Return a directory's current entries, sorted by name; none if it has been deleted."""
        descriptor = directory.descriptor
        names = [] if descriptor is None else sorted(os.listdir(descriptor))  # noqa: PTH208
        return {name: self.at(name, descriptor) for name in names}

    def walk(self, directory: Inode | None = None) -> list[Inode]:
        """Return a directory, by default the root, and all that is below it."""
        inodes = [directory or self.root]
        for inode in self.list_directory(inodes[0]).values():
            inodes += self.walk(inode) if inode.is_directory else [inode]
        return inodes

    def prepare_sync(self, inode: Inode, extent: range | None = None) -> Callable[[], None]:
        """Read the current state of an inode, and return a function that makes that durable."""
        names: Mapping[str, Inode] = {}
        if inode.is_directory:
            names, content = self.list_directory(inode), bytearray()
            self.release_deleted(inode.durable_names.values())
        elif extent is None or inode.descriptor is None:
            content, extent = inode.content_to_sync(), None
        else:
            content = bytearray(os.pread(inode.descriptor, len(extent), extent.start))

        def commit() -> None:
            inode.content_undo.clear()
            inode.names_undo.clear()
            if extent is None:
                inode.durable_content, inode.durable_names = content, names
            else:
                inode.durable_content += bytes(max(0, extent.start - len(inode.durable_content)))
                inode.durable_content[extent.start : extent.start + len(content)] = content

        return commit

    def replace_tree(self, tree: Tree) -> None:
        """Delete the real directory, and write `tree` in its place.

        An inode that appears in it again becomes a hard link.
        """
        for inode in self._by_number.values():
            _remember_times(inode)
        shutil.rmtree(self._path)
        self.release_deleted(list(self._by_number.values()))
        first_paths: dict[Inode, Path] = {}
        for relative_path, inode, content in tree:
            path = self._path / relative_path
            if stat.S_ISLNK(inode.mode):
                path.symlink_to(os.fsdecode(content))
            elif not stat.S_ISREG(inode.mode) and not inode.is_directory:
                os.mknod(path, inode.mode)
            elif first_paths.setdefault(inode, path) != path:
                path.hardlink_to(first_paths[inode])
            else:
                path.mkdir() if inode.is_directory else path.write_bytes(content)
                inode.descriptor, inode.content = os.open(path, os.O_RDONLY), b""
                os.fchmod(inode.descriptor, stat.S_IMODE(inode.mode))
                self._by_number[os.fstat(inode.descriptor).st_ino] = inode
        for inode, path in first_paths.items():
            inode.dropped_sectors.clear()
            os.utime(path, ns=inode.times_ns)

    def release_deleted(self, inodes: Collection[Inode]) -> None:
        """Close the inodes of deleted files, and keep their last content in memory.

        A power loss may undo the deletion, and then needs that content.
        """
        for inode in inodes:
            if inode.descriptor is not None and not (status := os.fstat(inode.descriptor)).st_nlink:
                inode.content = b"" if inode.is_directory else inode.read()
                if inode.times_ns == (0, 0):
                    _remember_times(inode)
                del self._by_number[status.st_ino]
                inode.close()

    def close(self) -> None:
        for inode in self._by_number.values():
            inode.close()
        self._by_number.clear()


def _remember_times(inode: Inode) -> None:
    if inode.descriptor is not None:
        status = os.fstat(inode.descriptor)
        inode.times_ns = status.st_atime_ns, status.st_mtime_ns
