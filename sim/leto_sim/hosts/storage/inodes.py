"""The files and directories of a disk, each with its synced state and its changes since then.

Changes are kept as undo records. Undoing the latest few gives a state that existed at some time
since the last sync, even if C code has made other changes that were not recorded.

No file is kept open, because a disk can have more files than a process may open. Instead, each file
has a *private link*: a hard link outside the host's directory. It leads to the file after a rename
or a deletion, and keeps the inode's number from being reused. A directory cannot have such a link,
so it is searched for when it has moved.
"""

# ruff: noqa: PTH102, PTH108, PTH115, PTH119, PTH208 - `pathlib` is too slow for each system call

import os
import stat
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import attrs

from leto_sim.hosts.storage.real_files import full_access, make_socket_file, read_file, remove_tree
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
        path: The private link of a file, or where a directory was last seen. It is None for a
            symbolic link, a socket or a FIFO, and after a deletion.
        number: The number of the real inode, while there is a path.
        content: The content while there is no path; the target of a symbolic link.
        opener: Who last opened the file for writing, such as `at store.py:12`.
        dropped_sectors: The content of each sector that a failed sync has given up writing.
    """

    mode: int
    path: str | None = None
    number: int = 0
    content: bytes = b""
    times_ns: tuple[int, int] = (0, 0)  # of access and modification, while there is no path
    durable_content: bytearray = attrs.Factory(bytearray)
    durable_names: Mapping[str, Inode] = attrs.Factory(dict)
    syncs_in_progress: int = 0
    opener: str = ""
    dropped_sectors: dict[int, bytes] = attrs.Factory(dict)
    content_undo: deque[_Overwritten] = attrs.Factory(lambda: deque(maxlen=_UNDO_RECORDS_MAX))
    names_undo: deque[Mapping[str, Inode | None]] = attrs.Factory(
        lambda: deque(maxlen=_UNDO_RECORDS_MAX)
    )

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    def read(self) -> bytes:
        """Return the current content, including writes that have not been synced."""
        return self.content if self.path is None else read_file(self.path)

    def before_change(self, size: int, start: int, end: int) -> None:
        """Record that the bytes from `start` to `end` of a file of `size` are about to change."""
        undo = self.content_undo
        if start < size and self.path is not None:
            data = read_file(self.path, start, min(end, size) - start)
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

    def names_before(self, current: Mapping[str, Inode], change_count: int) -> dict[str, Inode]:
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
        self._path, self._links = str(path), str(path.with_name(f".{path.name}.links"))
        os.mkdir(self._links)
        self._by_number: dict[int, Inode] = {}  # by the number of the real inode
        self._special: dict[tuple[str, int, bytes], Inode] = {}  # by name, type and link target
        self._hidden_modes: Mapping[str, int] = {}  # see `_with_access`
        self.root = Inode(stat.S_IFDIR)
        self.at(self._path)

    def get(self, status: os.stat_result) -> Inode | None:
        """Return the inode of the real file that has this status, if it is known."""
        inode = self._by_number.get(status.st_ino)
        if inode is not None and inode.is_directory and not stat.S_ISDIR(status.st_mode):
            self._release(inode)  # it was deleted, and its number has been reused
            return None
        return inode

    def at(self, path: str) -> Inode:
        """Return the inode of an absolute path; create it if it is new."""
        status = os.lstat(path)
        mode = self._hidden_modes.get(path, status.st_mode)
        if not stat.S_ISREG(mode) and not stat.S_ISDIR(mode):
            target = os.fsencode(os.readlink(path) if stat.S_ISLNK(mode) else "")
            key = os.path.basename(path), stat.S_IFMT(mode), target
            inode = self._special.setdefault(key, Inode(mode, content=target))
        else:
            inode = self.root if path == self._path else self.get(status) or Inode(mode)
            if inode.path is None or inode.is_directory:
                self._attach(inode, path, status.st_ino)
        inode.mode = mode
        return inode

    def list_directory(self, directory: Inode) -> Mapping[str, Inode]:
        """Return a directory's current entries, sorted by name; none if it has been deleted."""
        path = self._locate(directory)
        if path is None:
            return {}
        return self._with_access(
            lambda: {name: self.at(f"{path}/{name}") for name in sorted(os.listdir(path))}
        )

    def walk(self, directory: Inode | None = None) -> list[Inode]:
        """Return a directory, by default the root, and all that is below it."""
        inodes = [directory or self.at(self._path)]
        for inode in self.list_directory(inodes[0]).values():
            inodes += self.walk(inode) if inode.is_directory else [inode]
        return inodes

    def status_of(self, inode: Inode) -> os.stat_result | None:
        """Return the real status of a file or directory, or None if it is not at its `path`."""
        if (path := inode.path) is None:
            return None
        try:
            status = self._with_access(lambda: os.lstat(path))
        except FileNotFoundError, NotADirectoryError:
            return None
        return status if status.st_ino == inode.number else None

    def set_time(self, inode: Inode, time_ns: int) -> None:
        """Set the times of access and modification, unless the inode has been deleted."""
        if (path := self._locate(inode)) is not None:
            self._with_access(lambda: os.utime(path, ns=(time_ns, time_ns)))

    def prepare_sync(self, inode: Inode, extent: range | None = None) -> Callable[[], None]:
        """Read the current state of an inode, and return a function that makes that durable."""
        names: Mapping[str, Inode] = {}
        if inode.is_directory:
            names, content = self.list_directory(inode), bytearray()
            self.release_deleted(
                [old for old in inode.durable_names.values() if not old.is_directory]
            )
        elif extent is None or inode.path is None:
            content, extent = inode.content_to_sync(), None
        else:
            content = bytearray(read_file(inode.path, extent.start, len(extent)))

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
        for inode in list(self._by_number.values()):
            self._release(inode)
        remove_tree(self._path)
        first_paths: dict[Inode, Path] = {}
        for relative_path, inode, content in tree:
            path = self._path / relative_path
            if stat.S_ISLNK(inode.mode):
                path.symlink_to(os.fsdecode(content))
            elif not stat.S_ISREG(inode.mode) and not inode.is_directory:
                make_socket_file(str(path)) if stat.S_ISSOCK(inode.mode) else os.mkfifo(path)
                path.chmod(stat.S_IMODE(inode.mode))
            elif first_paths.setdefault(inode, path) != path:
                path.hardlink_to(first_paths[inode])
            else:
                path.mkdir() if inode.is_directory else path.write_bytes(content)
                self._attach(inode, str(path), path.stat().st_ino)
        # A directory's mode may forbid access to its entries, so these come first.
        for inode, path in reversed(first_paths.items()):
            os.utime(path, ns=inode.times_ns)
            path.chmod(stat.S_IMODE(inode.mode))

    def release_deleted(self, inodes: Collection[Inode]) -> None:
        """Release each file that has only its private link, and each directory that is gone."""
        for inode in inodes:
            status = self.status_of(inode)
            if status is None or (not inode.is_directory and status.st_nlink == 1):
                self._release(inode)

    def _attach(self, inode: Inode, path: str, number: int) -> None:
        """Let `inode` stand for the real file or directory at `path`."""
        if inode.path is not None:
            del self._by_number[inode.number]
        inode.path = path if inode.is_directory else f"{self._links}/{number}"
        inode.number, inode.content, self._by_number[number] = number, b"", inode
        if not inode.is_directory:
            os.link(path, inode.path)

    def _release(self, inode: Inode) -> None:
        """Detach an inode from its real file. Keep its content, which a power loss may restore."""
        if inode.path is None:
            return
        if status := self.status_of(inode):
            inode.times_ns = status.st_atime_ns, status.st_mtime_ns
        if not inode.is_directory:
            inode.content = inode.read()
            os.unlink(inode.path)
        del self._by_number[inode.number]
        inode.path = None

    def _locate(self, inode: Inode) -> str | None:
        """Return a path that leads to the inode, or None if it has been deleted."""
        if inode.is_directory and inode.path is not None and self.status_of(inode) is None:
            self.walk()  # which updates the paths of all directories
            self.release_deleted([inode])
        return inode.path

    def _with_access[ResultT](self, operation: Callable[[], ResultT]) -> ResultT:
        """Do an operation; repeat it with full access if a program's `chmod` has prevented it."""
        try:
            return operation()
        except PermissionError:
            try:
                with full_access(self._path) as self._hidden_modes:
                    return operation()
            finally:
                self._hidden_modes = {}
