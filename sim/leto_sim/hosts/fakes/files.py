"""Fakes for syncs, for writes to a faulty disk, and for the order of directory listings.

They apply only to processes on hosts with a simulated disk.
"""

import io
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Self, cast

from leto_sim.hosts.disk import Disk, DiskState
from leto_sim.hosts.fakes.fake import Function, call_real, fake_method, fakes_of, rejecting

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process

if sys.platform != "win32":
    import fcntl

_SYNC_WRITE_FLAGS: Final = getattr(os, "RWF_DSYNC", 0) | getattr(os, "RWF_SYNC", 0)
_BLOCK_BYTES: Final = 4_096
_BLOCKS: Final = 1 << 24
_INODES: Final = 1 << 20
_NAME_BYTES_MAX: Final = 255


def _disk(process: "Process") -> Disk:
    return cast("Disk", process.disk)


def _sync(process: "Process", file: Any) -> None:
    """Implement `os.fsync` for a descriptor or a file object, on the simulated disk."""
    _disk(process).sync(file if isinstance(file, int) else file.fileno())


def _fcntl(process: "Process", file: Any, command: int, *arguments: Any) -> Any:
    """Implement `fcntl.fcntl`: simulate macOS's `F_FULLFSYNC`, and pass other commands through."""
    if command == getattr(fcntl, "F_FULLFSYNC", None):
        _sync(process, file)
        return 0
    return call_real(fcntl.fcntl, file, command, *arguments)


def _check_write(process: "Process", descriptor: int, data: Any) -> None:
    """Raise the error of a faulty disk for a write at the descriptor's position."""
    disk = process.disk
    if disk is None or disk.state is DiskState.HEALTHY:
        return
    end = None
    with suppress(OSError):  # a pipe or a terminal has no position
        if not fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND:
            end = os.lseek(descriptor, 0, os.SEEK_CUR) + memoryview(data).nbytes
    disk.check_write(descriptor, end)


def _write_file(process: "Process", real: Function, file: io.FileIO, data: Any) -> Any:
    """Implement `FileIO.write`: raise any injected disk error, or else call the `real` method."""
    _check_write(process, file.fileno(), data)
    return real(file, data)


def _write(process: "Process", descriptor: int, data: Any) -> Any:
    _check_write(process, descriptor, data)
    return call_real(os.write, descriptor, data)


def _pwrite(process: "Process", descriptor: int, data: Any, offset: int) -> int:
    """Implement `os.pwrite`: raise any injected disk error, or else do the real write."""
    _disk(process).check_write(descriptor, offset + memoryview(data).nbytes)
    written: int = call_real(os.pwrite, descriptor, data, offset)
    return written


def _pwritev(
    process: "Process", descriptor: int, buffers: Sequence[bytes], offset: int, flags: int = 0
) -> int:
    """Implement `os.pwritev`, and sync the written range if `flags` request that."""
    written = _pwrite(process, descriptor, b"".join(buffers), offset)
    if flags & _SYNC_WRITE_FLAGS:
        _disk(process).sync(descriptor, range(offset, offset + written))
    return written


def _allocate(process: "Process", descriptor: int, offset: int, size: int) -> None:
    _disk(process).check_write(descriptor, offset + size)
    call_real(os.posix_fallocate, descriptor, offset, size)


def _open(process: "Process", *arguments: Any, **options: Any) -> int:
    """Implement `os.open`; remember a file on the host's disk, to close it after the run.

    `_REAL[0]` is the real `os.open`. It is called directly, because `call_real` would hide the call
    from the audit hook that checks the path.
    """
    descriptor: int = _REAL[0](*arguments, **options)
    status = os.fstat(descriptor)
    if status.st_dev == _disk(process).device:
        process.open_files[descriptor] = status.st_ino
    return descriptor


def _close(process: "Process", descriptor: int) -> None:
    process.open_files.pop(descriptor, None)
    call_real(os.close, descriptor)


def _statvfs(process: "Process", _file: object) -> "os.statvfs_result":
    """Implement `os.statvfs` with fixed sizes: the disk is half free, or full if so injected."""
    free_blocks = 0 if _disk(process).state is DiskState.FULL else _BLOCKS // 2
    sizes = _BLOCK_BYTES, _BLOCK_BYTES, _BLOCKS, free_blocks, free_blocks
    return os.statvfs_result((*sizes, _INODES, _INODES, _INODES, 0, _NAME_BYTES_MAX))


class _SortedScan:
    """The result of `os.scandir` in the order of the names, whatever the real file system is."""

    def __init__(self, _process: "Process", *arguments: Any, **options: Any) -> None:
        with call_real(os.scandir, *arguments, **options) as entries:
            self._entries: Iterator[Any] = iter(sorted(entries, key=lambda entry: entry.name))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return next(self._entries)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None: ...

    def close(self) -> None: ...


_REAL: Final = (os.open,)  # in a tuple, which patching leaves alone
FAKES: Final = [
    *fakes_of(
        os,
        {
            "close": _close,
            "fdatasync": _sync,
            "fstatvfs": _statvfs,
            "fsync": _sync,
            "listdir": lambda _process, path=None: sorted(call_real(os.listdir, path)),
            "open": _open,
            "posix_fallocate": _allocate,
            "pwrite": _pwrite,
            "pwritev": _pwritev,
            "scandir": _SortedScan,
            "statvfs": _statvfs,
            "sync": rejecting("os.sync; call os.fsync for each file and directory"),
            "write": _write,
            "writev": lambda process, file, buffers: _write(process, file, b"".join(buffers)),
        },
        needs_disk=True,
    ),
    *fakes_of(sys.modules.get("fcntl"), {"fcntl": _fcntl}, needs_disk=True),
]
METHODS: Final = [fake_method(io.FileIO, "write", _write_file)]
