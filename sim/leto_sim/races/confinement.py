"""The confinement of a child process, and the settings with which ordinary code works within it.

Landlock cannot tell a new file from an older one. So the process may write only in its job's
directory, and whatever Python and common libraries write on their own is moved there.
"""

import ctypes
import mmap
import multiprocessing.heap
import multiprocessing.synchronize
import os
import re
import shutil
import sqlite3
import sys
import tempfile
from _multiprocessing import SemLock  # type: ignore[import-not-found]  # it has no stubs
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

lazy from hypothesis import configuration, database

from leto_sim.races import landlock

_DEVICES: Final = Path("/dev/full"), Path("/dev/null"), Path("/dev/zero")  # writes change nothing
_MAP_FIXED: Final = 0x10
_COPIED_BYTES_MAX: Final = 1 << 28
_SEMAPHORE_BYTES: Final = 128  # `sem_t` is at most this large, with glibc and with musl
# A line of /proc/self/maps, for a writable shared mapping: its addresses, offset and path.
_SHARED_MAPPING: Final = re.compile(rb"(?m)^(\w+)-(\w+) rw-s (\w+) \S+ \d+ +(/.*)$")


def confine(directory: Path) -> None:
    """Permanently keep this process, with its C code, from servers and from all other directories.

    Raises:
        OSError: That has failed, so no test may be repeated.
    """
    temporary = directory / "temp"
    temporary.mkdir()
    _make_mappings_private()
    landlock.confine_to(directory, [*filter(Path.exists, _DEVICES), *_deleted_files()])
    sys.dont_write_bytecode = True
    _move_temporary_files(temporary)
    with closing(sqlite3.connect(":memory:")) as connection:  # SQLite reads TMPDIR only once
        quoted = str(temporary).replace("'", "''")
        connection.execute(f"pragma temp_store_directory = '{quoted}'")
    # `multiprocessing` would create files in /dev/shm, where other programs keep theirs.
    multiprocessing.heap.Arena._dir_candidates = []  # type: ignore[attr-defined]  # noqa: SLF001
    vars(multiprocessing.synchronize)["_multiprocessing"] = SimpleNamespace(SemLock=_new_semaphore)
    if "hypothesis" in sys.modules:
        _move_files_of_hypothesis(directory / "hypothesis")


def _move_temporary_files(directory: Path) -> None:
    """Let `tempfile` use a directory, also if it is given the one that it has chosen earlier."""
    former, complete = tempfile.tempdir, vars(tempfile)["_sanitize_params"]

    def complete_arguments(prefix: object, suffix: object, given: Any) -> object:  # noqa: ANN401
        is_former = isinstance(given, str | Path) and str(given) == former
        return complete(prefix, suffix, str(directory) if is_former else given)

    vars(tempfile)["_sanitize_params"] = complete_arguments
    tempfile.tempdir = os.environ["TMPDIR"] = str(directory)


def _move_files_of_hypothesis(directory: Path) -> None:
    """Give Hypothesis another directory for its caches, and let it store no example."""
    with suppress(AttributeError, OSError):  # it then needs seconds to compute these tables again
        tables = configuration.storage_directory("unicode_data").path
        shutil.copytree(tables, directory / tables.name)
    configuration.set_hypothesis_home_dir(directory)
    for name in ("delete", "move", "save"):  # a test's settings have stored the former path
        setattr(database.DirectoryBasedExampleDatabase, name, lambda *_: None)


def _make_mappings_private() -> None:
    """Map each file that is mapped for writing again, so that changes stay in this process."""
    for *numbers, name in _SHARED_MAPPING.findall(Path("/proc/self/maps").read_bytes()):
        start, end, offset = (int(number, 16) for number in numbers)
        if (path := Path(os.fsdecode(name))).is_file():
            with path.open("rb") as file:
                _map_privately(range(start, end), file.fileno(), offset)
        elif not path.exists():  # it is deleted, but may have another name or another user
            if end - start > _COPIED_BYTES_MAX:
                raise OSError(f"{path} is mapped for writing")
            with Path("/proc/self/mem").open("rb", 0) as memory:
                content = os.pread(memory.fileno(), end - start, start)
            _map_privately(range(start, end))
            ctypes.memmove(start, content, len(content))


def _map_privately(addresses: range, descriptor: int = -1, offset: int = 0) -> None:
    """Replace the memory at these addresses with a private mapping of a file, or with zeros."""
    map_file = ctypes.CDLL(None).mmap
    map_file.restype = ctypes.c_size_t
    map_file.argtypes = ctypes.c_size_t, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long
    start, access = addresses.start, mmap.PROT_READ | mmap.PROT_WRITE
    flags = mmap.MAP_PRIVATE | _MAP_FIXED | (mmap.MAP_ANONYMOUS if descriptor < 0 else 0)
    if map_file(start, len(addresses), access, flags, descriptor, offset) != start:
        raise OSError("a file is mapped for writing")


def _deleted_files() -> Iterator[Path]:
    """Yield the open files without a name. /dev/stdout leads to one while pytest captures it."""
    for path in list(Path("/proc/self/fd").iterdir()):
        if path.is_file() and not path.stat().st_nlink and "/memfd:" not in str(path.readlink()):
            yield path


def _new_semaphore(kind: int, value: int, value_max: int, *_name: object) -> object:
    """Return a `SemLock` in ordinary memory. It lasts as long as the process."""
    libc = ctypes.CDLL(None)
    libc.malloc.restype = ctypes.c_void_p
    address = libc.malloc(_SEMAPHORE_BYTES)
    libc.sem_init(ctypes.c_void_p(address), 0, value)
    return SemLock._rebuild(address, kind, value_max, None)  # noqa: SLF001
