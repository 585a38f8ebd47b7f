"""The reader of committed pages in C (`sqlite_api.c`), which needs no interpreter lock.

It verifies the same checksums as `tree`. Whatever it cannot read, including a damaged page, is read
again in Python, which reports the error.

It uses the store's `sqlite3` connection, and so sees the same snapshot. `sqlite3` does not expose a
connection's handle, but SQLite passes it to each automatic extension, so the C code is one.

Invariant: the C code has the store's handle only from `begin` to `end`.
"""

import ctypes
import sqlite3
import weakref
from array import array
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Final

from leto_adapters import sqlite_api
from leto_adapters.database.storage.tree import PAGE_BYTES
from leto_adapters.replicated.sqlite.readers import connect_read_only

_POINTER: Final = ctypes.c_void_p
# In the order of the structure `leto_functions`.
_SQLITE_FUNCTIONS: Final = (
    *("blob_open", "blob_reopen", "blob_bytes", "blob_read", "blob_close"),
    *("mutex_alloc", "mutex_try", "mutex_leave"),
)


class NativeReader:
    """One connection's reader. `create_native_reader` creates one.

    Attributes:
        address: The address of its state in C.
        read_function: The address of the function that implements SQLite's `xRead` with it.
        serves_sqlite: Whether that function may read pages without Python.
    """

    def __init__(self, library: ctypes.PyDLL) -> None:
        self._library = library
        self._store_handle: int | None = None
        self._has_begun = self.serves_sqlite = False
        self._page = ctypes.create_string_buffer(PAGE_BYTES)
        self.read_function = sqlite_api.address_of(library, "leto_read")
        self.address: int = library.leto_reader_new()
        if not self.address:
            raise MemoryError
        # A daemon thread may still be reading at the exit.
        weakref.finalize(self, library.leto_reader_free, self.address).atexit = False

    def open_store(self, file: Path) -> sqlite3.Connection:
        """Open the store that later reads use. Call `end` before closing it."""
        opened_count = self._library.leto_opened_count()
        store = connect_read_only(file)
        # This is None if a finalizer or a signal handler has opened another connection meanwhile.
        self._store_handle = self._library.leto_opened_since(opened_count)
        return store

    def begin(self, root: int, size_bytes: int, skipped_pages: Iterable[int]) -> None:
        """Serve reads from the tree with this root, whose snapshot the store has open.

        SQLite's reads of `skipped_pages`, and of a few others, still go to Python.
        """
        self._has_begun = self.serves_sqlite = True
        skipped = array("I", skipped_pages)
        self._library.leto_reader_begin(
            self.address, self._store_handle, root, size_bytes, *skipped.buffer_info()
        )

    def divert(self, root: int) -> None:
        """Send all of SQLite's reads to Python, which can still call `read`."""
        if self.serves_sqlite:
            self.begin(root, 0, ())  # each read is beyond the end of an empty file
            self.serves_sqlite = False

    def read(self, number: int) -> bytes | None:
        """Return a page, or None if it is damaged or the reader has not begun."""
        if self._has_begun and self._library.leto_reader_page(self.address, number, self._page):
            return self._page.raw
        return None

    def end(self) -> None:
        """Leave all further reads to Python, and release the store."""
        if self._has_begun:
            self._library.leto_reader_end(self.address)
            self._has_begun = self.serves_sqlite = False


def create_native_reader() -> NativeReader | None:
    """Return a reader, or None if the pages must be read in Python."""
    library = find_library()
    return None if library is None else NativeReader(library)


def find_library() -> ctypes.PyDLL | None:
    """Return the C code, or None if it is missing or cannot be used with the default VFS."""
    # Another VFS, such as that of a simulated host, may be written in Python. `end` would then hold
    # the interpreter lock while it waits for a read that needs it.
    return _load_library() if sqlite_api.default_vfs_name() == "unix" else None


@cache
def _load_library() -> ctypes.PyDLL | None:
    """Give the extension the functions that it calls; return None if anything is missing."""
    with suppress(ImportError, OSError, AttributeError):
        # Unlike CDLL, this keeps the interpreter lock, which takes milliseconds to get back.
        library = ctypes.PyDLL(str(sqlite_api.EXTENSION))
        _declare_functions(library)
        xxhash = ctypes.CDLL(import_module("xxhash._xxhash").__file__)
        functions = [
            *map(sqlite_api.function_address, _SQLITE_FUNCTIONS),
            sqlite_api.address_of(xxhash, "XXH3_64bits_withSeed"),
        ]
        auto_extension = sqlite_api.function_address("auto_extension")
        if auto_extension and all(functions):
            (_POINTER * len(functions)).in_dll(library, "leto_functions")[:] = [*functions]
            register = ctypes.CFUNCTYPE(ctypes.c_int, _POINTER)(auto_extension)
            register(library.leto_on_connection_opened)
            library.leto_register_fork_handlers()
            return library
    return None


def _declare_functions(library: ctypes.PyDLL) -> None:
    library.leto_opened_since.restype = library.leto_reader_new.restype = _POINTER
    library.leto_reader_begin.argtypes = (
        _POINTER,
        _POINTER,
        ctypes.c_uint64,
        ctypes.c_int64,
        _POINTER,
        ctypes.c_int,
    )
    library.leto_reader_page.argtypes = _POINTER, ctypes.c_uint32, _POINTER
    library.leto_reader_end.argtypes = library.leto_reader_free.argtypes = (_POINTER,)
