"""The start of the node's process: `launch` runs this file as a script in a new interpreter.

The script's standard streams are a socket. It reads its instructions there, so that the secret is
on no command line, and reports that it is ready or why it is not. It then detaches itself like a
daemon, because a web server may wait for all of its children, or signal them.

The script does not have the application's `sys.path` yet, so this file imports only the standard
library. It uses `posix` and `_socket`, whose functions gevent does not replace.
"""

import _socket
import fcntl
import json
import os
import posix
import signal
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from importlib import import_module
from pathlib import Path
from typing import Final

LISTENER_DESCRIPTOR: Final = 3
_DESCRIPTOR_COUNT: Final = 5  # the standard streams, the listener and the lock
_UNLISTED_DESCRIPTORS_MAX: Final = 65_536
_READY: Final = b"\0ready"
_START_TIMEOUT_S: Final = 120.0


class CannotLaunch(Exception):
    """The error of a program that cannot start a Python in which the node runs."""


def launch(
    directory: Path,
    instructions: Mapping[str, object],
    descriptors: Sequence[int],
    owner: ExitStack,
) -> None:
    """Start the node's process, and wait until it has loaded its code or was killed.

    Args:
        directory: The node's directory, which `ps` shows.
        instructions: The argument of `supervisor.Supervisor`.
        descriptors: The control socket and the lock, which the process takes over.
        owner: What closes those descriptors here. A paused worker must not keep them.

    Raises:
        CannotLaunch: There is no such Python.
    """
    python = _find_python()
    search_path = []
    for entry in sys.path:
        with suppress(OSError):  # a deploy may have deleted the working directory
            search_path.append(str(Path(entry).absolute()))
    message = {"python": sys.implementation.cache_tag, "path": search_path, **instructions}
    ours, theirs = _socket.socketpair()
    owner.callback(theirs.close)
    with closing(ours):
        theirs.settimeout(None)
        with owner:
            command = [python, "-P", __file__, str(directory)]
            pid = _spawn(command, [*[theirs.fileno()] * 3, *descriptors])
        output, status = _communicate(pid, ours, json.dumps(message).encode() + b"\n"), 0
    with suppress(ChildProcessError):  # the application reaps all of its children itself
        _, status = posix.waitpid(pid, 0)
    was_killed = -os.waitstatus_to_exitcode(status) in {signal.SIGKILL, signal.SIGTERM}
    if _READY not in output and (output or not was_killed):
        reason = output.decode(errors="replace").strip().rpartition("\n")[2]
        raise CannotLaunch(f"{python}: {reason or 'it has exited'}")


def _find_python() -> str:
    """Return this program's interpreter. Under uWSGI or Apache, `sys.executable` is the server."""
    if getattr(sys, "frozen", False):
        raise CannotLaunch("this program is frozen")
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    for python in (
        Path(sys.executable or ""),
        Path(sys.exec_prefix, "bin", name),
        Path(sys.base_exec_prefix, "bin", name),
    ):
        if python.name.lower().startswith("python") and os.access(python, os.X_OK):
            return str(python)
    raise CannotLaunch(f"there is no {name} in {sys.exec_prefix}/bin")


def _spawn(command: list[str], descriptors: Sequence[int]) -> int:
    """Start a process in which these descriptors have the numbers from 0, and return its id."""
    with ExitStack() as copies:
        actions = []
        for number, descriptor in enumerate(descriptors):
            copy = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, len(descriptors))
            copies.callback(posix.close, copy)
            actions.append((os.POSIX_SPAWN_DUP2, copy, number))
        try:
            return posix.posix_spawn(
                command[0], command, os.environ, file_actions=actions, setpgroup=0, setsigmask=()
            )
        except OSError as error:
            raise CannotLaunch(f"{command[0]}: {error.strerror}") from error


def _communicate(pid: int, connection: _socket.socket, message: bytes) -> bytes:
    """Send a message to a child, and return all of its output."""
    output = b""
    connection.settimeout(_START_TIMEOUT_S)
    try:
        with suppress(ConnectionError):
            connection.sendall(message, getattr(_socket, "MSG_NOSIGNAL", 0))
        with suppress(ConnectionError):
            while chunk := connection.recv(4096):
                output += chunk
    except TimeoutError:
        os.kill(pid, signal.SIGKILL)
        return b"it has not started in time"
    return output


def _close_inherited_descriptors() -> None:
    """Close what the application lets its children inherit, such as a web server's sockets.

    The limit of open files may be 2**30 or more, so trying each number could take many minutes.
    """
    try:
        descriptors: Iterable[int] = map(int, posix.listdir("/dev/fd"))
    except OSError:  # as in a chroot without /proc
        descriptors = range(min(os.sysconf("SC_OPEN_MAX"), _UNLISTED_DESCRIPTORS_MAX))
    for descriptor in descriptors:
        if descriptor >= _DESCRIPTOR_COUNT:
            with suppress(OSError):  # the listing includes its own descriptor
                os.close(descriptor)


def _main() -> None:
    _close_inherited_descriptors()
    instructions = json.loads(sys.stdin.buffer.readline())
    if instructions["python"] != sys.implementation.cache_tag:
        sys.exit("it is another version of Python")
    sys.path[:] = instructions["path"]
    try:
        supervisor = import_module("leto_adapters.database.node.supervisor").Supervisor(
            instructions
        )
    except Exception as error:  # noqa: BLE001 - the application reports it
        sys.exit(str(error) or repr(error))
    if os.fork():
        os._exit(0)
    os.setsid()
    os.chdir("/")
    with suppress(OSError):  # other processes may need the node even if that one has died
        os.write(1, _READY)
    null = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(null, stream)
    supervisor.run()
    os._exit(0)


if __name__ == "__main__":
    _main()
