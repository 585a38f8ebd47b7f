"""The temporary files of an import.

They are in the usual temporary directory. If there is none, as in a container with a read-only
root, they are in the data directory of this machine's node.

Invariant: files in the data directory do not use the disk space that the node has reserved.
"""

import math
import os
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import IO, Final

from leto_adapters.errors import Failed

_RESERVE_AGE_MAX_S: Final = 1.0
_REMEDY: Final = "set TMPDIR to a writable directory with enough space"


class Scratch:
    """The place for an import's temporary files.

    Args:
        data_directory: That of this machine's node, if it has one.
        fetch_reserve_bytes: Returns the free space that this node needs, which grows with its data.
    """

    def __init__(
        self, data_directory: Path | None = None, fetch_reserve_bytes: Callable[[], int] = int
    ) -> None:
        self._data_directory = data_directory
        self._fetch_reserve_bytes = fetch_reserve_bytes
        self._reserve_bytes = 0
        self._reserve_fetched_at_s = -math.inf

    @cached_property
    def _directory(self) -> Path:
        with suppress(FileNotFoundError):
            return Path(tempfile.gettempdir()).resolve()
        if self._data_directory is None:
            raise Failed(f"there is no place for temporary files: {_REMEDY}")
        return self._data_directory

    def create_file(self) -> IO[bytes]:
        """Return a new file, which is deleted when it is closed. Fill it with `write`."""
        return tempfile.TemporaryFile(dir=self._directory)

    def write(self, file: IO[bytes], data: bytes, offset: int) -> None:
        """Write all of `data`, or raise `Failed`."""
        try:
            if self._directory == self._data_directory:
                # The node will also have to store what the file holds, in its log and a snapshot.
                self._check_space(len(data) + 2 * (offset + len(data)))
            written = 0
            while written < len(data):  # after a short write, the next one raises the error
                written += os.pwrite(file.fileno(), data[written:], offset + written)
        except OSError as error:
            raise Failed(
                f"cannot write a temporary file in {self._directory}: {error.strerror}; {_REMEDY}"
            ) from error

    def _check_space(self, needed_bytes: int) -> None:
        if time.monotonic() - self._reserve_fetched_at_s > _RESERVE_AGE_MAX_S:
            self._reserve_bytes = max(self._reserve_bytes, self._fetch_reserve_bytes())
            self._reserve_fetched_at_s = time.monotonic()
        if shutil.disk_usage(self._directory).free - needed_bytes < self._reserve_bytes:
            raise Failed(
                f"the import has stopped, because its temporary files in {self._directory} would"
                f" reach the node's disk reserve: enlarge that disk, or {_REMEDY}"
            )
