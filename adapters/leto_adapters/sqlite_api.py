"""The addresses of C functions of the SQLite library that Python's `sqlite3` uses.

The replicated database and the simulator both register a VFS, for which `sqlite3` has no function.
Most Pythons export SQLite's symbols. Some, such as uv's, hide them but can load extensions, and
SQLite passes a table of its functions to each extension. `sqlite_api.c` is such an extension, which
the package's build compiles.

This module also knows where that library puts its temporary files.
"""

import ctypes
import os
import sqlite3
import threading
from contextlib import closing, suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Final

EXTENSION: Final = Path(__file__).with_name("sqlite-api.so")

_TEMPORARY_DIRECTORIES: Final = ("/var/tmp", "/usr/tmp", "/tmp", ".")  # noqa: S108 - SQLite's list
_offered_directories: Final[list[Path]] = []
_offers_lock: Final = threading.Lock()

# The positions in the structure `sqlite3_api_routines`, which only ever grows at its end.
_POSITIONS: Final = {"vfs_find": 141, "vfs_register": 142, "vfs_unregister": 143, "randomness": 148}
# Only the reader of pages in C needs these, and a build of SQLite may lack them.
_OPTIONAL_POSITIONS: Final = {
    "blob_bytes": 121,
    "blob_close": 122,
    "blob_open": 123,
    "blob_read": 124,
    "mutex_alloc": 130,
    "mutex_leave": 133,
    "mutex_try": 134,
    "blob_reopen": 176,
    "auto_extension": 192,
}


def function_address(name: str) -> int:
    """Return the address of a function, such as `"vfs_find"` for `sqlite3_vfs_find`.

    The result is 0 for an optional function that this SQLite lacks.

    Raises:
        sqlite3.NotSupportedError: There is no way to find the functions in this Python.
    """
    return _addresses()[name]


def default_vfs() -> Vfs:
    """Return the VFS with which `sqlite3` opens files now. It raises as `function_address` does."""
    vfs: Vfs = _FIND_VFS(function_address("vfs_find"))(None).contents
    return vfs


def default_vfs_name() -> str:
    """Return the name of `default_vfs`."""
    name: bytes = default_vfs().name
    return name.decode()


def has_temporary_directory() -> bool:
    """Return whether one of the usual places for SQLite's temporary files is writable."""
    configured = [os.environ.get(name, "") for name in ("SQLITE_TMPDIR", "TMPDIR")]
    return any(
        os.access(path, os.W_OK | os.X_OK) and Path(path).is_dir()
        for path in [*filter(None, configured), *_TEMPORARY_DIRECTORIES]
    )


def offer_temporary_directory(directory: Path) -> None:
    """Let all of this process's connections use `directory`, if they have no usual place."""
    if not has_temporary_directory():
        with _offers_lock:
            _offered_directories.append(directory)
            _use_oldest_offer()


def withdraw_temporary_directory(directory: Path) -> None:
    """Undo `offer_temporary_directory`, because the directory may be deleted from now on."""
    if directory in _offered_directories:
        with _offers_lock:
            _offered_directories.remove(directory)
            _use_oldest_offer()


def _use_oldest_offer() -> None:
    path = str(_offered_directories[0].absolute()) if _offered_directories else ""
    quoted = path.replace("'", "''")  # a pragma takes no parameters
    with closing(sqlite3.connect(":memory:")) as connection:
        if connection.execute("pragma temp_store_directory").fetchone() != (path,):
            connection.execute(f"pragma temp_store_directory = '{quoted}'")


def address_of(library: ctypes.CDLL, name: str) -> int:
    """Return the address of a library's function, or 0 if it does not export that."""
    return ctypes.cast(getattr(library, name, 0), ctypes.c_void_p).value or 0


@cache
def _addresses() -> dict[str, int]:
    with suppress(AttributeError, OSError):
        addresses = exported_addresses()
        if all(map(addresses.get, _POSITIONS)) and _belong_to_sqlite3(addresses):
            return addresses
    if not hasattr(sqlite3.Connection, "enable_load_extension"):
        remedy = "and cannot load extensions: use another build of Python"
    elif not EXTENSION.exists():
        remedy = (
            "and Leto was built without a C compiler: install one, and then Leto again, with"
            " `--no-binary leto-raft`"
        )
    else:
        return addresses_from_extension(EXTENSION)
    raise sqlite3.NotSupportedError(f"this Python hides the functions of SQLite, {remedy}")


def exported_addresses() -> dict[str, int]:
    """Look the functions up among the symbols that the module `_sqlite3` can see."""
    library = ctypes.CDLL(getattr(import_module("_sqlite3"), "__file__", None))
    return {
        name: address_of(library, f"sqlite3_{name}") for name in _POSITIONS | _OPTIONAL_POSITIONS
    }


def addresses_from_extension(extension: Path) -> dict[str, int]:
    """Load the compiled `sqlite_api.c` into SQLite, and read the table that it was given."""
    library = ctypes.CDLL(str(extension))  # keeps it loaded after the connection has closed
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.enable_load_extension(True)  # noqa: FBT003 - positional only
        connection.load_extension(str(extension))
    table = ctypes.POINTER(ctypes.c_void_p).in_dll(library, "leto_sqlite_api")
    positions = _POSITIONS | _OPTIONAL_POSITIONS
    return {name: table[position] or 0 for name, position in positions.items()}


class Vfs(ctypes.Structure):
    """The structure `sqlite3_vfs`, with only the fields spelled out that Leto uses."""

    _fields_ = (
        ("version", ctypes.c_int),
        ("file_bytes", ctypes.c_int),
        ("path_bytes_max", ctypes.c_int),
        ("next", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("data", ctypes.c_void_p),
        (
            "open",
            ctypes.CFUNCTYPE(ctypes.c_int, *[ctypes.c_void_p] * 3, ctypes.c_int, ctypes.c_void_p),
        ),
        ("other_methods", ctypes.c_void_p * 15),
    )


_FIND_VFS: Final = ctypes.CFUNCTYPE(ctypes.POINTER(Vfs), ctypes.c_char_p)


def _belong_to_sqlite3(addresses: dict[str, int]) -> bool:
    """Return whether `sqlite3` sees a VFS that these functions register.

    A process can contain a second SQLite, whose symbols are the only visible ones.
    """
    pointer = ctypes.POINTER(Vfs)
    find = _FIND_VFS(addresses["vfs_find"])
    register = ctypes.CFUNCTYPE(ctypes.c_int, pointer, ctypes.c_int)(addresses["vfs_register"])
    unregister = ctypes.CFUNCTYPE(ctypes.c_int, pointer)(addresses["vfs_unregister"])
    probe = Vfs.from_buffer_copy(find(None).contents)
    probe.name = b"leto-probe"
    register(probe, 0)
    try:
        sqlite3.connect("file::memory:?vfs=leto-probe", uri=True).close()
    except sqlite3.OperationalError:
        return False
    finally:
        unregister(probe)
    return True
