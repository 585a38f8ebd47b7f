"""The layout of an archive directory.

    <node name>-<cluster id>-<node id>/
        2026-01-31T040000.000Z-1234.backup    the state after entry 1234, as `leto backup` writes it
        entries-00000000000000001235.log      see `leto.archive.log_files`

A folder holds what one node has applied in one cluster, so its history never branches: a restored
cluster, a new shard and a replaced node each begin a new folder. Nodes can share a directory.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final
from urllib.parse import quote

import attrs

from leto.archive.catalog import ArchivedBackup, ArchivedLog, Catalog
from leto.archive.log_files import Batch, LogEnd, decode_batches, find_log_end
from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import format_slot_range
from leto.raft.types import Index
from leto_adapters.commands.backup_file import Description
from leto_adapters.directory import sync_directory

_FOLDER_NAME: Final = re.compile(r"(.+)-([0-9a-f]{16})-[0-9a-f]{16}")
_BACKUP_NAME: Final = re.compile(r"(\d{4}-\d\d-\d\dT\d{6}\.\d{3}Z)-(\d+)\.backup")
_LOG_NAME: Final = re.compile(r"entries-(\d{20})\.log")
_UNFINISHED_BACKUPS_GLOB: Final = "*.backup.*.partial"
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


def format_time(unix_ms: int) -> str:
    """Format a Unix time in ISO 8601, in UTC and with milliseconds."""
    moment = _EPOCH + unix_ms * _MILLISECOND
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def to_unix_ms(moment: datetime) -> int:
    """Convert a time with a time zone to Unix milliseconds, without rounding errors."""
    return (moment - _EPOCH) // _MILLISECOND


def build_backup_description(
    machine: KeyValueMachine, cluster_id: int, node_name: str, index: Index, unix_ms: int
) -> Description:
    """Return the header for a backup of `machine`, with the fields that `leto backup` writes."""
    shard_fields: dict[str, str] = {}
    if machine.shard_map is not None:
        shard_fields["slots"] = format_slot_range(machine.shard_map.own_slots)
        if store_id := machine.stored_shard_map.store_id:
            shard_fields["store_id"] = f"{store_id:016x}"
    return {
        **shard_fields,
        "cluster_id": f"{cluster_id:016x}",
        "node": node_name,
        "index": index,
        "unix_ms": unix_ms,
        "keys": machine.key_count,
        "command_level": machine.command_level,
        "time": format_time(unix_ms),
    }


@attrs.frozen
class Folder:
    """The folder with one node's history of one cluster."""

    path: Path

    @classmethod
    def for_node(cls, archive: Path, node_name: str, cluster_id: int, node_id: int) -> "Folder":
        """Return the folder in the directory `archive` that this node writes."""
        return cls(archive / f"{quote(node_name, safe='')}-{cluster_id:016x}-{node_id:016x}")

    @property
    def node_name(self) -> str:
        """The name of the node, as far as a file name can hold it."""
        return self.path.name.rsplit("-", 2)[0]

    @property
    def cluster_id(self) -> int:
        """The id of the cluster or shard."""
        return int(self.path.name.rsplit("-", 2)[1], 16)

    def create(self) -> None:
        """Create the folder and the archive directory, unless they exist."""
        for path in (self.path.parent, self.path):
            if not path.is_dir():
                path.mkdir(mode=0o700, exist_ok=True)
                sync_directory(path.absolute().parent)

    def backup_path(self, index: Index, unix_ms: int) -> Path:
        """Return the path for a backup of the state after entry `index`, taken at `unix_ms`."""
        return self.path / f"{format_time(unix_ms).replace(':', '')}-{index}.backup"

    def log_path(self, first_index: Index) -> Path:
        """Return the path of the log file that starts with entry `first_index`."""
        return self.path / f"entries-{first_index:020}.log"

    def read_catalog(self) -> Catalog:
        """List the backups and log files. A folder that does not exist has none."""
        backups: list[ArchivedBackup] = []
        logs: list[ArchivedLog] = []
        for file_name, size_bytes in self._list_files():
            if match := _BACKUP_NAME.fullmatch(file_name):
                unix_ms = to_unix_ms(datetime.strptime(match[1], "%Y-%m-%dT%H%M%S.%f%z"))
                backups.append(
                    ArchivedBackup(
                        file_name=file_name,
                        index=int(match[2]),
                        unix_ms=unix_ms,
                        size_bytes=size_bytes,
                    )
                )
            elif match := _LOG_NAME.fullmatch(file_name):
                logs.append(
                    ArchivedLog(
                        file_name=file_name, first_index=int(match[1]), size_bytes=size_bytes
                    )
                )
        backups.sort(key=lambda backup: (backup.index, backup.unix_ms))
        logs.sort(key=lambda log: log.first_index)
        return Catalog(tuple(backups), tuple(logs))

    def read_batches(self, after_index: Index) -> Iterator[Batch]:
        """Yield the batches with entries after `after_index`. They may overlap, or have gaps."""
        for log in self.read_catalog().logs_after(after_index):
            yield from decode_batches((self.path / log.file_name).read_bytes(), after_index)

    def read_log_end(self) -> LogEnd | None:
        """Return the index range of the latest consecutive entries, or None if there are none."""
        for log in reversed(self.read_catalog().logs):
            if log_end := find_log_end((self.path / log.file_name).read_bytes()):
                return log_end
        return None

    def delete_expired(self, oldest_needed_ms: int) -> None:
        """Delete what no restore from `oldest_needed_ms` on needs, and any unfinished backup.

        Earlier folders of a node with this name are deleted when all their files are older, but
        only if this folder has a backup.
        """
        catalog = self.read_catalog()
        for file_name in catalog.expired_file_names(oldest_needed_ms):
            (self.path / file_name).unlink(missing_ok=True)
        for path in self.path.glob(_UNFINISHED_BACKUPS_GLOB):
            path.unlink(missing_ok=True)
        for folder in find_folders(self.path.parent) if catalog.backups else ():
            if folder != self and folder.node_name == self.node_name:
                folder._delete_if_older(oldest_needed_ms)  # noqa: SLF001 - the same class

    def _delete_if_older(self, unix_ms: int) -> None:
        """Delete the archive's files in this folder if none has been written since `unix_ms`."""
        catalog = self.read_catalog()
        paths = [
            *[self.path / backup.file_name for backup in catalog.backups],
            *[self.path / log.file_name for log in catalog.logs],
            *self.path.glob(_UNFINISHED_BACKUPS_GLOB),
        ]
        if all(path.stat().st_mtime * 1000 < unix_ms for path in paths):
            for path in paths:
                path.unlink(missing_ok=True)
            with suppress(OSError):  # the operator has put other files there
                self.path.rmdir()

    def _list_files(self) -> Iterator[tuple[str, int]]:
        """Yield the name and size of each file, while the node may be deleting some."""
        with suppress(FileNotFoundError), os.scandir(self.path) as listing:
            for file in listing:
                with suppress(FileNotFoundError):
                    yield file.name, file.stat().st_size


def find_folders(path: Path) -> list[Folder]:
    """Return the folders in an archive directory, or `path` itself if it is such a folder."""
    subdirectories = [child for child in sorted(path.iterdir()) if child.is_dir()]
    candidates = subdirectories or [path.resolve()]
    return [Folder(candidate) for candidate in candidates if _FOLDER_NAME.fullmatch(candidate.name)]
