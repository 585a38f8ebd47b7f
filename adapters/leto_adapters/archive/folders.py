"""The layout of an archive directory.

    <node name>-<cluster id>-<node id>/
        2026-01-31T040000.000Z-1234.backup    the state after entry 1234, as `leto backup` writes it
        entries-00000000000000001235.log      see `leto.archive.log_files`
        record                                see `leto.archive.folder_record`

A folder holds what one node has applied in one cluster, so its history never branches: a restored
cluster, a new shard and a replaced node each begin a new folder. So does a node whose data
directory has returned to an older copy; it adds 1 to the node id in the name. Nodes can share a
directory.
"""

import errno
import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import zip_longest
from operator import attrgetter
from pathlib import Path
from typing import Final
from urllib.parse import quote

import attrs

from leto.archive.catalog import ArchivedBackup, ArchivedLog, Catalog
from leto.archive.folder_record import FolderRecord, decode_record, encode_record
from leto.archive.log_files import Batch, LogEnd, LogFile, StoredBatch, scan_log_file
from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import format_slot_range
from leto.raft.types import Index
from leto_adapters.runtime.directory import create_durably, sync_directory
from leto_adapters.runtime.disk import sync_descriptor
from leto_adapters.stored_files.backup_file import Description

RECORD_FILE: Final = "record"

_FOLDER_NAME: Final = re.compile(r"(.+)-([0-9a-f]{16})-[0-9a-f]{16}")
_BACKUP_NAME: Final = re.compile(r"(\d{4}-\d\d-\d\dT\d{6}\.\d{3}Z)-(\d+)\.backup")
_LOG_NAME: Final = re.compile(r"entries-(\d{20})\.log")
_UNFINISHED_BACKUPS_GLOB: Final = "*.backup.*.partial"
_RECORD_READ_ATTEMPTS: Final = 3  # a read that overlaps the node's write can see a mixture
_ID_COUNT: Final = 1 << 64
_SUCCESSORS_MAX: Final = 1 << 16  # the random ids of two nodes are never this close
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
class Damage:
    """A file of an archive that has wrong bytes, or cannot be read."""

    path: Path
    reason: str

    def __str__(self) -> str:
        return f"{self.path} is damaged: {self.reason}"


type OnDamage = Callable[[Damage], object]


@attrs.frozen
class Folder:
    """The folder with one node's history of one cluster."""

    path: Path

    @classmethod
    def for_node(cls, archive: Path, node_name: str, cluster_id: int, node_id: int) -> Folder:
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

    @property
    def successor(self) -> Folder:
        """The folder in which the node continues if its log does not continue this one."""
        prefix, _, hex_id = self.path.name.rpartition("-")
        return Folder(self.path.with_name(f"{prefix}-{(int(hex_id, 16) + 1) % _ID_COUNT:016x}"))

    def follows(self, other: Folder) -> bool:
        """Return whether this folder is a direct or indirect `successor` of `other`."""
        prefix, _, hex_id = self.path.name.rpartition("-")
        other_prefix, _, other_hex_id = other.path.name.rpartition("-")
        distance = (int(hex_id, 16) - int(other_hex_id, 16)) % _ID_COUNT
        return prefix == other_prefix and 0 < distance < _SUCCESSORS_MAX

    def create(self) -> None:
        """Create the folder and the archive directory, unless they exist."""
        if not self.path.is_dir():
            self.path.parent.mkdir(mode=0o700, exist_ok=True)  # fails if a volume is not mounted
            create_durably(self.path.absolute())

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
        for file_name, file_status in self._list_files():
            if match := _BACKUP_NAME.fullmatch(file_name):
                unix_ms = to_unix_ms(datetime.strptime(match[1], "%Y-%m-%dT%H%M%S.%f%z"))
                backups.append(
                    ArchivedBackup(
                        file_name=file_name,
                        index=int(match[2]),
                        unix_ms=unix_ms,
                        size_bytes=file_status.st_size,
                    )
                )
            elif match := _LOG_NAME.fullmatch(file_name):
                logs.append(
                    ArchivedLog(
                        file_name=file_name,
                        first_index=int(match[1]),
                        size_bytes=file_status.st_size,
                        modified_ms=int(file_status.st_mtime * 1000),
                    )
                )
        backups.sort(key=lambda backup: (backup.index, backup.unix_ms))
        logs.sort(key=lambda log: log.first_index)
        return Catalog(tuple(backups), tuple(logs))

    def unfinished_backups(self) -> list[Path]:
        """Return the temporary files of backups that are being written, or were interrupted."""
        return sorted(self.path.glob(_UNFINISHED_BACKUPS_GLOB))

    def scan_log(self, log: ArchivedLog, on_damage: OnDamage) -> LogFile:
        """Read and verify a log file. A file that has expired meanwhile counts as empty."""
        path = self.path / log.file_name
        try:
            log_file = scan_log_file(path.read_bytes())
        except FileNotFoundError:
            return scan_log_file(b"")
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            on_damage(Damage(path, error.strerror or str(error)))
            return LogFile(batches=(), damaged_offsets=(0,), is_end_damaged=True, intact_end=None)
        if log_file.damaged_offsets:
            offset = log_file.damaged_offsets[0]
            on_damage(Damage(path, f"the checksum at offset {offset} does not match"))
        return log_file

    def read_batches(self, after_index: Index, on_damage: OnDamage) -> Iterator[Batch]:
        """Yield the intact batches with entries after `after_index`, in the order of their starts.

        They may overlap, or have gaps.
        """
        logs = self.read_catalog().logs_after(after_index)
        postponed: list[StoredBatch] = []
        for log, next_log in zip_longest(logs, logs[1:]):
            batches = [*postponed, *self.scan_log(log, on_damage).batches]
            postponed = []
            for batch in sorted(batches, key=attrgetter("first_index")):
                if next_log is not None and batch.first_index > next_log.first_index:
                    postponed.append(batch)  # the next file repeats damaged entries before it
                elif batch.last_index > after_index:
                    yield batch.decode()

    def read_log_end(self) -> LogEnd | None:
        """Return the extent of the latest run, up to any damage; None if there are no entries."""
        for log in reversed(self.read_catalog().logs):
            if log_end := self.scan_log(log, lambda _damage: None).intact_end:
                return log_end
        return None

    def read_record(self, on_damage: OnDamage = lambda _damage: None) -> FolderRecord | None:
        """Return the folder's record, or None if it is missing or damaged."""
        path = self.path / RECORD_FILE
        for _ in range(_RECORD_READ_ATTEMPTS):
            try:
                content = path.read_bytes()
            except FileNotFoundError:
                return None
            record = decode_record(content)
            if record is not None or not content:  # it is empty until the first write succeeds
                return record
        on_damage(Damage(path, "its checksum does not match"))
        return None

    def write_record(self, record: FolderRecord, *, is_durable: bool) -> None:
        """Overwrite the folder's record, and sync it if it must survive a power failure."""
        descriptor = os.open(self.path / RECORD_FILE, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(descriptor, encode_record(record), 0)
            if is_durable:
                sync_descriptor(descriptor)
                sync_directory(self.path)
        finally:
            os.close(descriptor)

    def _list_files(self) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the name and status of each file, while the node may be deleting some."""
        with suppress(FileNotFoundError), os.scandir(self.path) as listing:
            for file in listing:
                with suppress(FileNotFoundError):
                    yield file.name, file.stat()


def find_folders(path: Path) -> list[Folder]:
    """Return the folders in an archive directory, or `path` itself if it is such a folder."""
    subdirectories = [child for child in sorted(path.iterdir()) if child.is_dir()]
    candidates = subdirectories or [path.resolve()]
    return [Folder(candidate) for candidate in candidates if is_folder_name(candidate.name)]


def is_folder_name(name: str) -> bool:
    """Return whether a node would give this name to its folder."""
    return _FOLDER_NAME.fullmatch(name) is not None
