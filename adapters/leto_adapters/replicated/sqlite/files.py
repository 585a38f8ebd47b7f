"""Copies of database files that are durable and complete without a WAL."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from leto_adapters.runtime.directory import sync_file

PAGES_PER_SYNC: Final = 4096
"""A copy is synced in pieces, because one large sync would delay those of the log for seconds."""


def copy_database(source: sqlite3.Connection, file: Path) -> None:
    """Copy a database to a new file, which needs no WAL or journal beside it."""
    file.touch(mode=0o600)
    with closing(sqlite3.connect(file, isolation_level=None)) as target:
        target.execute("pragma journal_mode = off")
        source.backup(target, pages=PAGES_PER_SYNC, progress=lambda *_: sync_file(file))
    with closing(sqlite3.connect(file, isolation_level=None)) as target:
        target.execute("pragma journal_mode = delete")  # the copied header may say WAL
