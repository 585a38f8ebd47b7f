"""Backup files for tests that need only their data."""

from leto.levels import COMMAND_LEVEL
from leto_adapters.stored_files.backup_file import write_backup


def write_snapshot_as_backup(path, chunks, level=COMMAND_LEVEL):
    description = {"cluster_id": "1", "node": "a", "index": 1, "unix_ms": 0, "keys": 0}
    write_backup(path, [description | {"command_level": level}], [(0, chunk) for chunk in chunks])
