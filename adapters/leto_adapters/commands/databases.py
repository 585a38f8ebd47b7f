"""What `leto check` and `leto export` do with the SQLite database in a node's directory."""

import sqlite3
from contextlib import closing
from pathlib import Path

from leto.server.log.machine_files import MACHINE_DIRECTORY
from leto_adapters.database.storage.copies import export_database, verify_store
from leto_adapters.database.storage.store import find_store
from leto_adapters.errors import Failed
from leto_adapters.replicated.machine_directory import MachineDirectory
from leto_adapters.replicated.sqlite.integrity import find_corruption
from leto_adapters.replicated.sqlite.readers import connect_read_only
from leto_adapters.stored_files.backup_file import atomic_write


def check_machine(path: Path) -> str | None:
    """Check the state machine on disk in a data directory, and say how far; None if it has none.

    Raises:
        Failed: Its files are damaged.
    """
    directory = MachineDirectory(path)
    if directory.needs_setup:
        return None
    try:
        damage = directory.damage
        if damage is None and (store := find_store(directory.path)):
            return f"all pages of version {verify_store(store).number} match their checksums"
        files = sorted(
            directory.path.glob("database-*.db"), key=lambda file: (len(file.name), file)
        )
        if damage is None and not files:
            return "not checked: only its program can read these files"
        if damage is None:
            with closing(connect_read_only(files[-1])) as connection:
                damage = find_corruption(connection)
    except sqlite3.DatabaseError as error:
        damage = str(error)
    if damage is not None:
        raise Failed(
            f"{directory.path} is damaged: {damage}. Delete that directory and start the node,"
            " which then fetches a new copy from its peers; without peers, restore a backup"
        )
    return "its structure is intact; its rows are compared with the other nodes' at each start"


def export_sqlite(path: Path, file: Path) -> int:
    """Write the replicated database in a data directory to an ordinary file, and return 0.

    Raises:
        Failed: The directory has no such database, or it is damaged.
    """
    machine_path = path / MACHINE_DIRECTORY
    store = find_store(machine_path) if machine_path.is_dir() else None
    if store is None:
        raise Failed(f"{path} is not the directory of a node of the replicated database")
    if any(Path(f"{file}{suffix}").exists() for suffix in ("-wal", "-journal")):
        raise Failed(
            f"{file} has a journal, which SQLite would apply to the copy: choose another name"
        )
    try:
        with atomic_write(file) as (output, _):
            head = export_database(store, output.write)
    except sqlite3.DatabaseError as error:
        raise Failed(f"{error}: export it on another host") from error
    print(
        f"{file}: version {head.number} of the database, as this host has it; {head.size_bytes} bytes"
    )
    return 0
