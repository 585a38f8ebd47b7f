"""A proxy for `sqlite3.Blob`, which cannot be subclassed; see `connection` for its purpose."""

# ruff: noqa: SLF001 - it shares the state of its connection

import sqlite3
from collections.abc import Callable
from functools import wraps
from typing import Any, Self

from leto_adapters.database.file import Intent
lazy from leto_adapters.database.connection import Connection


def _forwarded(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(self: Blob, /, *arguments: object) -> object:
        with self._connection._leto_lock:
            return self._connection._call(Intent.READ, method, self._blob, *arguments)

    return call


class Blob:
    """An open blob of a `Connection`. `isinstance` takes it for a `sqlite3.Blob`."""

    __class__ = sqlite3.Blob  # type: ignore[assignment]  # as in any transparent proxy

    def __init__(self, connection: "Connection", blob: sqlite3.Blob) -> None:
        self._connection = connection
        self._blob = blob

    read = _forwarded(sqlite3.Blob.read)
    write = _forwarded(sqlite3.Blob.write)
    seek = _forwarded(sqlite3.Blob.seek)
    tell = _forwarded(sqlite3.Blob.tell)
    __len__ = _forwarded(sqlite3.Blob.__len__)
    __getitem__ = _forwarded(sqlite3.Blob.__getitem__)
    __setitem__ = _forwarded(sqlite3.Blob.__setitem__)

    def __enter__(self) -> Self:
        self._blob.__enter__()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the blob."""
        self._connection._leto_blobs.discard(self)
        self._connection._close_without_waiting(self._blob.close)

    def __del__(self) -> None:
        self._connection._finalize(self._blob.close)
