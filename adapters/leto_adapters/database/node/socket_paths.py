"""Short paths for Unix sockets in a data directory, whose own path may be too long for them."""

import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_PATH_BYTES_MAX: Final = 100
_TEMPORARY_BYTES_MAX: Final = 60  # leaves enough for the alias and the socket's name


@contextmanager
def socket_path(directory: Path, name: str) -> Iterator[str]:
    """Yield a path to a socket in `directory`, which is valid during the block."""
    if len(os.fsencode(directory / name)) <= _PATH_BYTES_MAX:
        yield str(directory / name)
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        descriptor_path = Path(f"/proc/self/fd/{descriptor}")
        if descriptor_path.exists():
            yield str(descriptor_path / name)
        else:
            with _alias_of(directory) as alias:
                yield str(alias / name)
    finally:
        os.close(descriptor)


@contextmanager
def _alias_of(directory: Path) -> Iterator[Path]:
    """Yield a short symbolic link, in a new directory that other users cannot change (mode 700)."""
    is_short = len(os.fsencode(tempfile.gettempdir())) <= _TEMPORARY_BYTES_MAX
    parent = None if is_short else "/tmp"  # noqa: S108 - only the parent of a private directory
    with tempfile.TemporaryDirectory(prefix="leto-", dir=parent) as private:
        alias = Path(private, "d")
        alias.symlink_to(directory.absolute())
        yield alias


def listen_in(directory: Path, name: str) -> socket.socket:
    """Return a listening socket in `directory`, which replaces any older one of that name.

    Only this user can connect to it, whatever the umask is.

    Pass it to `asyncio.start_server`. `start_unix_server` would delete the socket's path at the
    end, when a short path is no longer valid, or leads to another directory.
    """
    (directory / name).unlink(missing_ok=True)
    with ExitStack() as on_failure, socket_path(directory, name) as path:
        listener = on_failure.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(path)
        _make_private(directory / name)  # no client can connect before `listen`
        listener.listen(socket.SOMAXCONN)
        on_failure.pop_all()
    return listener


def _make_private(path: Path) -> None:
    with suppress(OSError):  # some shared file systems have no modes for sockets
        try:
            path.chmod(0o600, follow_symlinks=False)  # root may be in another user's directory
        except NotImplementedError:  # on Linux, that needs /proc and a recent C library
            if not path.is_symlink():
                path.chmod(0o600)
