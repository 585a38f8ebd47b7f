"""A point before each SQL statement, at which another thread or process can use the database."""

import sys
from contextlib import suppress
from importlib import import_module
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from leto_sim.hosts.current import outside
from leto_sim.hosts.fakes import older_files
from leto_sim.hosts.fakes.fake import Fake, Function, fake_method
from leto_sim.hosts.frames import module_of, package_of, system_caller
from leto_sim.hosts.isolation.marshalling import is_user_module
from leto_sim.hosts.process import Process
from leto_sim.hosts.threads import PointKind

_EXECUTE: Final = ("execute", "executemany", "executescript")


def _run_statement(process: Process, real: Function, *arguments: Any, **options: Any) -> Any:
    older_files.before_statement(arguments[0])
    sql = arguments[1] if len(arguments) > 1 and isinstance(arguments[1], str) else "commit"
    verb = "".join(sql.split(maxsplit=1)[:1]).upper()
    if (frame := _responsible_frame()) is not None:
        process.reach(PointKind.STATEMENT, verb if verb.isalpha() else "a statement", frame)
    return real(*arguments, **options)


def _back_up(_process: Process, real: Function, source: Any, target: Any, **options: Any) -> Any:
    """Implement `Connection.backup`, which overwrites its target without a statement."""
    if isinstance(target, sys.modules["_sqlite3"].Connection):
        older_files.before_statement(target)
    return real(source, target, **options)


def _responsible_frame() -> FrameType | None:
    """Return the user's innermost frame, because all statements of an ORM come from one line.

    Without one, return the caller's frame. Return None within a callback of another statement.
    """
    caller = system_caller()
    with outside():
        for frame, _ in walk_stack(caller):
            if module_of(frame) == __name__:
                return None
            if package_of(frame) == "leto_adapters" or is_user_module(module_of(frame)):
                return frame
    return caller


with suppress(ImportError):  # Python can be built without it
    import_module("_sqlite3")
_SIMULATED_METHODS: Final[dict[str, dict[str, Function]]] = {
    "Connection": dict.fromkeys((*_EXECUTE, "__exit__", "commit"), _run_statement),
    "Cursor": dict.fromkeys(_EXECUTE, _run_statement),
}
_SIMULATED_METHODS["Connection"]["backup"] = _back_up
FAKES: Final[list[Fake]] = []
METHODS: Final = [
    fake_method(getattr(sys.modules["_sqlite3"], class_name), name, simulated)
    for class_name, methods in _SIMULATED_METHODS.items()
    for name, simulated in methods.items()
    if "_sqlite3" in sys.modules
]
