"""The program of the process in which a mutant runs. Its argument and its output are JSON.

Mutated code may loop or allocate without end, and may delete the wrong file. So before importing
any, the process limits its processor time and memory, and confines its changes to one directory.
This guards against accidents only: it does not see what C libraries do.
"""

import builtins
import errno
import json
import math
import os
import resource
import sys
from contextlib import redirect_stdout, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final

MARKER: Final = "__mutated__"
"""The built-in identity function that mutated code calls to show that it has run."""

_MEMORY_BYTES_MAX: Final = 2 << 30
_GRACE_SECONDS: Final = 30  # for imports; normally the search ends itself when its time is up
_PATHS_CHANGED_BY: Final = {
    "open": 1,
    "os.chmod": 1,
    "os.remove": 1,
    "os.rename": 2,
    "os.rmdir": 1,
    "os.truncate": 1,
    "shutil.rmtree": 1,
}
"""For each audit event that can destroy a file: how many of its first arguments are paths."""


def main(job_json: str) -> None:
    """Run a `seed_search.SearchJob`, and print its `SearchResult`."""
    job = json.loads(job_json)
    # The kernel samples the time for this limit, and may count too much on a busy machine.
    _lower_limit(resource.RLIMIT_CPU, 2 * math.ceil(job["seconds"]) + _GRACE_SECONDS)
    _lower_limit(resource.RLIMIT_DATA, _MEMORY_BYTES_MAX)
    _lower_limit(resource.RLIMIT_CORE, 0)
    if job["is_confined"]:
        sys.addaudithook(partial(_reject_changes_outside, job["within"]))
    is_reached = False

    def mark_reached[ValueT](value: ValueT) -> ValueT:
        nonlocal is_reached
        is_reached = True
        return value

    setattr(builtins, MARKER, mark_reached)
    with redirect_stdout(sys.stderr):
        result = import_module("leto_sim.search.mutants.seed_search").run_job(job)
    json.dump({**result, "is_reached": is_reached}, sys.stdout)


def _reject_changes_outside(directory: str, event: str, arguments: tuple[Any, ...]) -> None:
    """Raise `PermissionError` for an audit event that would change a file outside `directory`.

    That is also the working directory. The check makes no system call, because simulated hosts
    replace those.
    """
    if event not in _PATHS_CHANGED_BY:
        return
    if event == "open" and not arguments[2] & (os.O_WRONLY | os.O_RDWR):
        return
    for path in arguments[: _PATHS_CHANGED_BY[event]]:
        if not isinstance(path, int):
            absolute = Path(os.path.normpath(Path(directory, os.fsdecode(path))))
            if not absolute.is_relative_to(directory) and absolute != Path(os.devnull):
                raise PermissionError(errno.EACCES, "outside the mutant's directory", path)


def _lower_limit(kind: int, value: int) -> None:
    with suppress(ValueError):  # the limit is lower already, or the system does not support it
        resource.setrlimit(kind, (value, value))


if __name__ == "__main__":
    main(sys.argv[1])
