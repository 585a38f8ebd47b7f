"""The rejection of what cannot be simulated, with the name of the operation and an alternative."""

import _thread
import mmap
import os
import signal
import sys
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from importlib.abc import MetaPathFinder
from pathlib import Path
from traceback import walk_stack
from types import BuiltinMethodType
from typing import TYPE_CHECKING, Any, Final

from leto_sim.hosts.current import current_process
from leto_sim.hosts.errors import OutsideTheWorld
from leto_sim.hosts.fakes.fake import Fake, Function, fake_method, fakes_of, rejecting
from leto_sim.hosts.fakes.sqlite import is_sqlite_simulated
from leto_sim.hosts.isolation.marshalling import (
    C_EXTENSION_SUFFIXES,
    is_stdlib_module,
    is_user_module,
)

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process

_SUBPROCESS: Final = "another process; run each process on a host of its own"
_RAW_THREAD: Final = "a thread from _thread; use threading.Thread"
_REAL_SOCKET: Final = "a real socket, created before the run; create it in the program"
_REJECTION_BY_AUDIT_EVENT: Final = {
    **dict.fromkeys(("_thread.start_joinable_thread", "_thread.start_new_thread"), _RAW_THREAD),
    **dict.fromkeys(("os.exec", "os.fork", "os.forkpty", "os.posix_spawn"), _SUBPROCESS),
    **dict.fromkeys(("os.system", "subprocess.Popen"), _SUBPROCESS),
    **dict.fromkeys(("socket.bind", "socket.connect", "socket.sendto"), _REAL_SOCKET),
}
_FILE_EVENTS: Final = {  # the positions of each path that is changed, and of its `dir_fd`
    "open": ((0, None),),
    "os.mkdir": ((0, 2),),
    "os.remove": ((0, 1),),
    "os.rename": ((0, 2), (1, 3)),
    "os.rmdir": ((0, 1),),
    "sqlite3.connect": ((0, None),),
}
_WRITING_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_SYNCING_FLAGS: Final = getattr(os, "O_DSYNC", 0) | getattr(os, "O_SYNC", 0)
_NONDETERMINISTIC_NAMES: Final = {"now", "today", "utcnow", "uuid1", "uuid4", "uuid6", "uuid7"}
_PACKAGES: Final = {
    "apsw": "use sqlite3",
    "gevent": "use threads or asyncio",
    "grpc": "use grpclib, which is written in Python",
    "lmdb": "use sqlite3 or plain files",
    "plyvel": "use sqlite3 or plain files",
    "psycopg": "replace the database with sqlite3 in this test",
    "psycopg2": "replace the database with sqlite3 in this test",
    "rocksdb": "use sqlite3 or plain files",
    "rocksdict": "use sqlite3 or plain files",
    "uvloop": "use asyncio's own event loop",
    "zmq": "use sockets or asyncio",
}
"""Packages whose C code uses sockets, threads or syncs, which no audit event would reveal."""


def audit(event: str, arguments: Sequence[Any]) -> None:
    """Fail the run if an audit event shows that a simulated program is leaving the simulation."""
    if (event in _REJECTION_BY_AUDIT_EVENT or event in _FILE_EVENTS) and (
        process := current_process()
    ):
        if event in _REJECTION_BY_AUDIT_EVENT:
            process.reject(_REJECTION_BY_AUDIT_EVENT[event])
        if process.disk is not None:
            _audit_file(process, event, arguments)


def _audit_file(process: "Process", event: str, arguments: Sequence[Any]) -> None:
    """Handle the audit event of a file operation by a program on a simulated disk.

    Fail the run if the operation cannot be simulated, or changes a file outside the host's
    directory. For failure reports, record the source line that opens each file for writing.

    `_FILE_EVENTS` has the positions in `arguments` of each changed path and of its `dir_fd`. For
    `open`, `arguments[2]` is the flags. Only a rename has two paths.
    """
    assert process.disk is not None, "only processes with a simulated disk are audited"
    if event == "open" and not arguments[2] & _WRITING_FLAGS:
        return
    if event == "open" and arguments[2] & _SYNCING_FLAGS:
        process.reject("O_SYNC or O_DSYNC; call os.fsync after writing")
    if event == "sqlite3.connect" and not is_sqlite_simulated():
        process.reject(
            "SQLite, because this Python build does not expose SQLite's C functions; use a Python"
            " that links to the SQLite library"
        )
    paths = [
        os.path.abspath(os.fsdecode(arguments[path]).removeprefix("file:"))  # noqa: PTH100
        for path, directory in _FILE_EVENTS[event]
        if not isinstance(arguments[path], int)
        and (directory is None or arguments[directory] in {None, -1})
    ]
    for path in paths:
        _check_path(process, Path(path), is_mkdir=event == "os.mkdir")
    if len(paths) > 1:
        process.disk.note_renamed(*paths)
    elif paths and event == "open":
        process.disk.openers[paths[0]] = _describe_user_call()


def _check_path(process: "Process", path: Path, *, is_mkdir: bool) -> None:
    """Fail the run if a program changes `path` outside its disk and the temporary directory."""
    assert process.disk is not None, "only processes with a simulated disk are audited"
    allowed_directories = (process.disk.path, process.kernel.scratch)
    is_device = path.parent == Path("/dev")
    is_bytecode = "__pycache__" in path.parts or (
        sys.pycache_prefix is not None and path.is_relative_to(Path(sys.pycache_prefix).absolute())
    )
    is_harmless = is_device or is_bytecode or (is_mkdir and path.is_dir())
    if not is_harmless and not any(map(path.is_relative_to, allowed_directories)):
        process.reject(f"a change to {path}; keep files in the host's own directory")


def _describe_user_call() -> str:
    """Describe the innermost call from the user's code, if there is one."""
    for frame, line in walk_stack(sys._getframe()):  # noqa: SLF001 - documented
        if is_user_module(frame.f_globals.get("__name__", "")):
            return f"at {Path(frame.f_code.co_filename).name}:{line}"
    return ""


def _set_timer(process: "Process", timer: int, *_seconds: float) -> tuple[float, float]:
    """Implement `signal.setitimer`. A real-time timer is not simulated, and fails the run.

    A timer of processor time is ignored. It would never expire, because computing takes no
    simulated time.
    """
    if timer == signal.ITIMER_REAL:
        process.reject("signal.setitimer; use a timer, a thread or signal.signal")
    return 0.0, 0.0


def _flush_map(process: "Process", real_flush: Function, *arguments: object) -> object:
    """Implement `mmap.flush`, which fails the run on a simulated disk."""
    if process.disk is not None:
        process.reject("mmap.flush; call os.fsync on the mapped file")
    return real_flush(*arguments)


def extension_fakes() -> Iterator[Fake]:
    """Yield fakes that reject the clock and UUID functions of the loaded C extensions."""
    for module in list(sys.modules.values()):
        is_extension = str(getattr(module, "__file__", "")).endswith(C_EXTENSION_SUFFIXES)
        if is_extension and not is_stdlib_module(module):
            for name, value in vars(module).items():
                if name in _NONDETERMINISTIC_NAMES and isinstance(value, BuiltinMethodType):
                    yield Fake(value, rejecting(f"{module.__name__}.{name}, which is written in C"))


class UnsupportedPackage(OutsideTheWorld, ImportError):
    """A package that cannot be simulated. A program for which it is optional does without it."""


class _PackageBlocker(MetaPathFinder):
    """An import hook that raises `UnsupportedPackage` when a simulated program imports one."""

    def find_spec(self, fullname: str, *_arguments: object, **_options: object) -> None:
        if fullname in _PACKAGES and current_process() is not None:
            reason = f"its C code does its own I/O; {_PACKAGES[fullname]}"
            raise UnsupportedPackage(f"{fullname} is not simulated, because {reason}")


@contextmanager
def block_unsupported_packages() -> Generator[None]:
    """Make programs fail to import the packages that cannot be simulated, within the block."""
    module_names = [
        module_name for module_name in sys.modules if module_name.partition(".")[0] in _PACKAGES
    ]
    hidden_modules, blocker = (
        {module_name: sys.modules.pop(module_name) for module_name in module_names},
        _PackageBlocker(),
    )
    sys.meta_path.insert(0, blocker)
    try:
        yield
    finally:
        sys.meta_path.remove(blocker)
        sys.modules.update(hidden_modules)


FAKES: Final = [
    Fake(_thread.start_new_thread, rejecting(_RAW_THREAD)),  # no audit event before Python 3.12
    *fakes_of(signal, {"setitimer": _set_timer}),
    *fakes_of(
        signal,
        {
            name: rejecting(f"signal.{name}; use a timer, a thread or signal.signal")
            for name in ("alarm", "pause", "pthread_kill", "sigtimedwait", "sigwait")
        },
    ),
]
METHODS: Final = [fake_method(mmap.mmap, "flush", _flush_map)]
