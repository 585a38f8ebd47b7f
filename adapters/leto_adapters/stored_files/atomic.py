"""Atomic and durable replacement of a file.

The new content is written to a temporary file beside it, which is synced and then renamed. So even
a power failure leaves either the old file or the whole new one.
"""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import BinaryIO

from leto_adapters.runtime.directory import sync_directory
from leto_adapters.runtime.disk import sync_descriptor


@contextmanager
def atomic_write(path: Path, *, mode: int = 0o600) -> Iterator[tuple[BinaryIO, Path]]:
    """Yield a temporary file and its path; on success, sync it and rename it to `path`.

    The file has the permissions `mode`, less the umask, from its creation.
    """
    temporary_path = path.parent / f"{path.name}.{secrets.token_hex(4)}.partial"
    try:
        with open(temporary_path, "xb", opener=partial(os.open, mode=mode)) as file:
            try:
                yield file, temporary_path
                file.flush()
                sync_descriptor(file.fileno())
                temporary_path.replace(path)
            finally:
                temporary_path.unlink(missing_ok=True)
    except OSError as error:
        error.filename = str(path)  # report the user's path, not the temporary one
        raise
    sync_directory(path.absolute().parent)


def replace_file(path: Path, content: bytes, *, mode: int = 0o600) -> None:
    """Write all of `content` with `atomic_write`."""
    with atomic_write(path, mode=mode) as (file, _):
        file.write(content)
