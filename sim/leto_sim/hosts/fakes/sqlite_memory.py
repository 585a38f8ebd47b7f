"""SQLite's shared databases in memory from before the run, such as Django's test database.

Connections share such a database only if they have the same VFS, and a run has its own.
"""

import sys
from contextlib import closing
from typing import Final

from leto_sim.hosts.current import outside

_REAL_VFS: Final = "unix"


def is_shared_memory(name: str) -> bool:
    """Return whether a URI names a database in memory that several connections can open."""
    return "cache=shared" in name and ("mode=memory" in name or ":memory:" in name)


def resolve_database(name: object) -> object:
    """Return the URI of the earlier database that `name` refers to, or else `name` itself."""
    if not isinstance(name, str) or not is_shared_memory(name) or "vfs=" in name:
        return name
    sqlite, earlier = sys.modules["_sqlite3"], f"{name}&vfs={_REAL_VFS}"
    try:
        with outside(), closing(sqlite.connect(earlier, uri=True)) as connection:
            (schema_version,) = connection.execute("pragma schema_version").fetchone()
    except sqlite.OperationalError:  # it is locked, so it exists
        return earlier
    return earlier if schema_version else name
