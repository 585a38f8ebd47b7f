"""Atomic and durable replacement of a file.

The new content is written to a temporary file beside it, which is synced and then renamed. So even
a power failure leaves either the old file or the whole new one.

A large file is synced in pieces. One sync of gigabytes would hold up the log of a node on the same
disk for seconds, and so cost it the leadership.
"""

import os
import secrets
from collections.abc import Buffer, Iterator
from contextlib import contextmanager
from functools import partial
from io import BufferedWriter
from pathlib import Path
from typing import BinaryIO, Final

from leto_adapters.runtime.directory import sync_directory
from leto_adapters.runtime.disk import sync_descriptor

_BYTES_PER_SYNC: Final = 16 << 20


class _SyncingWriter(BufferedWriter):
    """A buffered file that never has much more than `_BYTES_PER_SYNC` unsynced bytes."""

    _unsynced_bytes = 0

    def write(self, content: Buffer, /) -> int:
        size_bytes = super().write(content)
        self._unsynced_bytes += size_bytes
        if self._unsynced_bytes >= _BYTES_PER_SYNC:
            self.flush()
            sync_descriptor(self.fileno(), data_only=True)
            self._unsynced_bytes = 0
        return size_bytes


@contextmanager
def atomic_write(path: Path, *, mode: int = 0o600) -> Iterator[tuple[BinaryIO, Path]]:
    """Yield a temporary file and its path; on success, sync it and rename it to `path`.

    The file has the permissions `mode`, less the umask, from its creation.
    """
    temporary_path = path.parent / f"{path.name}.{secrets.token_hex(4)}.partial"
    try:
        opener = partial(os.open, mode=mode)
        with _SyncingWriter(open(temporary_path, "xb", buffering=0, opener=opener)) as file:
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
