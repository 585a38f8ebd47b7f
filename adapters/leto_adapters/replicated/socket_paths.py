"""Short paths for Unix sockets in a data directory, whose own path may be too long for them."""

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

_PATH_BYTES_MAX: Final = 100


@contextmanager
def socket_path(directory: Path, name: str) -> Iterator[str]:
    """Yield a path to a socket in `directory`, which is valid during the block."""
    if len(os.fsencode(directory / name)) <= _PATH_BYTES_MAX:
        yield str(directory / name)
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        descriptor_path = Path(f"/proc/self/fd/{descriptor}")
        yield str((descriptor_path if descriptor_path.exists() else directory) / name)
    finally:
        os.close(descriptor)


def listen_in(directory: Path, name: str) -> socket.socket:
    """Return a listening socket in `directory`, which replaces any older one of that name.

    Pass it to `asyncio.start_server`. From Python 3.13 on, `start_unix_server` would delete the
    socket's path at the end, when a short path is no longer valid, or leads to another directory.
    """
    (directory / name).unlink(missing_ok=True)
    with ExitStack() as on_failure, socket_path(directory, name) as path:
        listener = on_failure.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(path)
        listener.listen(socket.SOMAXCONN)
        on_failure.pop_all()
    return listener
