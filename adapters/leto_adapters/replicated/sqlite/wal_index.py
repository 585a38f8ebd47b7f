"""The WAL's index: the file `-shm`, in which SQLite's connections share what they know of the WAL.

Among other things, it counts the frames that checkpoints have copied to the database file. It lasts
while any connection of any process is open. If its header is invalid, as after a writer's crash,
the next transaction builds it again, from the committed frames with a valid salt and checksum. None
of those then counts as copied, and open read transactions keep their snapshots. See
https://sqlite.org/walformat.html.

Closing any descriptor of a file releases all of the process's POSIX locks on it, and SQLite's
readers keep theirs on this file. So it is reached through SQLite's own VFS, which shares one
descriptor among all connections.
"""

import ctypes
import os
import sqlite3
from contextlib import ExitStack
from ctypes import CFUNCTYPE, POINTER, c_int, c_void_p
from pathlib import Path
from typing import Final

from leto_adapters.sqlite_api import Vfs, default_vfs

_HEADER: Final = range(96)  # the offsets of both of its copies
_COPIED_COUNT: Final = range(96, 100)
# An older SQLite cannot build the index during a read transaction, which would keep the node from
# starting. There, the index stays, and only its count is reset.
_CLEARED: Final = _HEADER if sqlite3.sqlite_version_info >= (3, 33) else _COPIED_COUNT
_REGION_BYTES: Final = 32 << 10
_OPEN_DATABASE: Final = 0x102  # MAIN_DB and READWRITE
_NAME_PADDING: Final = bytes(8)  # SQLite looks for parameters on both sides of a file's name


class _FileMethods(ctypes.Structure):
    """The structure `sqlite3_io_methods`, version 2."""

    _fields_ = (
        ("version", c_int),
        ("close", CFUNCTYPE(c_int, c_void_p)),
        ("from_read_to_characteristics", c_void_p * 11),
        ("map_index", CFUNCTYPE(c_int, c_void_p, c_int, c_int, c_int, POINTER(c_void_p))),
        ("lock_and_barrier", c_void_p * 2),
        ("unmap_index", CFUNCTYPE(c_int, c_void_p, c_int)),
    )


def invalidate_wal_index(database: Path) -> None:
    """Make SQLite forget what it has copied from a WAL. No writer or checkpoint may be running.

    Raises:
        OSError: The index cannot be opened.
    """
    index = Path(f"{database}-shm")
    if not index.exists():
        return
    try:
        vfs = default_vfs()
    except sqlite3.NotSupportedError:
        descriptor = os.open(index, os.O_WRONLY)  # it is never closed, so that the locks stay
        os.pwrite(descriptor, bytes(len(_CLEARED)), _CLEARED.start)
        return
    code = _clear_through(vfs, database)
    # If it is busy, a reader has just found no other connection, and is emptying the index itself.
    if code not in (sqlite3.SQLITE_OK, sqlite3.SQLITE_BUSY):
        raise OSError(f"cannot open {index}: SQLite reports the error {code}")


def _clear_through(vfs: Vfs, database: Path) -> int:
    """Overwrite a part of the index with zeros, and return SQLite's result code."""
    name = ctypes.create_string_buffer(
        _NAME_PADDING + os.fsencode(database.resolve()) + _NAME_PADDING
    )
    file, region = ctypes.create_string_buffer(vfs.file_bytes), c_void_p()
    name_address = ctypes.addressof(name) + len(_NAME_PADDING)
    code: int = vfs.open(ctypes.byref(vfs), name_address, file, _OPEN_DATABASE, None)
    if code != sqlite3.SQLITE_OK:
        return code
    methods = POINTER(_FileMethods).from_buffer(file).contents
    with ExitStack() as stack:
        stack.callback(methods.close, file)
        stack.callback(methods.unmap_index, file, 0)  # without deleting it
        code = methods.map_index(file, 0, _REGION_BYTES, 0, region)  # without extending it
        if region.value:  # otherwise no connection was open, so SQLite has emptied the index
            ctypes.memset(region.value + _CLEARED.start, 0, len(_CLEARED))
    return int(code)
