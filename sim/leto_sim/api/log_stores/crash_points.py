"""The files that a process would leave behind if it were killed in the middle of a store's method.

A store may sync through `os`, through SQLite or through another C library, so no single function
can be patched. Instead, Python's profiling hook reports each return from a C function, and the
directory is read after those whose names mean a sync, a commit or a rename.
"""

import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Final, TypeAlias

Files: TypeAlias = Mapping[Path, bytes | None]
"""The content of each file below a directory, by relative path; None for a subdirectory."""

_DURABLE_STEPS: Final = frozenset(
    {
        *("fsync", "fdatasync", "sync", "rename", "replace"),
        *("commit", "__exit__", "execute", "executemany", "executescript"),
    }
)


def read_files(directory: Path) -> Files:
    """Return what is in a directory now."""
    return {
        path.relative_to(directory): None if path.is_dir() else path.read_bytes()
        for path in sorted(directory.rglob("*"))
    }


def write_files(directory: Path, files: Files) -> None:
    """Create a directory with these files."""
    directory.mkdir()
    for path, content in files.items():
        if content is None:
            (directory / path).mkdir()
        else:
            (directory / path).write_bytes(content)


@contextmanager
def recording_crash_points(directory: Path) -> Generator[list[Files]]:
    """Record the directory after each durable step that the block performs in this thread.

    When the block has ended, the list has each different state but the final one. It stays empty
    under a profiler, which needs the hook itself.
    """
    states: list[Files] = []

    def on_event(_: FrameType, event: str, function: object) -> None:
        if event == "c_return" and _is_durable_step(function):
            files = read_files(directory)
            if files not in states:
                states.append(files)

    if sys.getprofile() is not None:
        yield states
        return
    sys.setprofile(on_event)
    try:
        yield states
    finally:
        sys.setprofile(None)
    if states and states[-1] == read_files(directory):
        states.pop()


def _is_durable_step(function: object) -> bool:
    """Return whether a C function that has just returned may have made a change durable."""
    if getattr(function, "__name__", "") not in _DURABLE_STEPS:
        return False
    owner = getattr(function, "__self__", None)
    if isinstance(owner, str | bytes):
        return False  # their `replace`
    try:
        return not getattr(getattr(owner, "connection", owner), "in_transaction", False)
    except Exception:  # noqa: BLE001 - a connection that is closed, whichever library it is from
        return True
