"""Short paths for Unix sockets in a data directory, whose own path may be too long for them."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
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
