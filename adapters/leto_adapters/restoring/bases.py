"""The stored states from which a replay can start: backups, snapshots, and the empty state."""

from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from typing import Final

import attrs

from leto.archive.catalog import ArchivedBackup
from leto.archive.outline import Sample
from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import SLOT_COUNT, parse_slots
from leto.kv.storage.snapshot import MAGIC_PREFIX
from leto.levels import LINEAGE_LEVEL
from leto.machine import SnapshotUnreadable
from leto.raft.entries import SnapshotMark
from leto.raft.types import Index
from leto.server.program.replicated_machine import SNAPSHOT_FORMATS
from leto.wal import SnapshotReader, has_file, snapshot_name
from leto_adapters.archive.folders import build_backup_description
from leto_adapters.errors import Failed
from leto_adapters.stored_files.backup_file import (
    Backup,
    Description,
    read_backup,
    read_first_description,
)
from leto_adapters.stored_files.damaged_logs import has_intact_snapshot

_ALL_SLOTS: Final = range(SLOT_COUNT)


@attrs.frozen(kw_only=True, eq=False)
class Base:
    """A stored state.

    Attributes:
        path: The backup file, or the data directory with the snapshot.
        index: The last entry that the state includes.
        unix_ms: When the state was stored, or 0 if that is unknown.
        description: The header of a backup, or the same facts about a snapshot.
        read_chunks: Returns the state machine's snapshot, or raises `Failed` or `OSError`.
        measure_bytes: Returns the size of that snapshot, uncompressed; it can raise the same.
    """

    path: Path
    index: Index
    unix_ms: int
    description: Description
    read_chunks: Callable[[], Iterator[bytes]]
    measure_bytes: Callable[[], int]

    @property
    def sample(self) -> Sample:
        """Its position in the log. Backups from before release 0.5 have no term and no stamp."""
        term, stamp_ms = self.description.get("term"), self.description.get("stamp_ms")
        return Sample(
            self.index,
            term if isinstance(term, int) else 0,
            stamp_ms if isinstance(stamp_ms, int) else 0,
            self.unix_ms,
        )

    @property
    def is_disk_machine(self) -> bool:
        """True if it is a copy of a state machine that keeps its own files."""
        return self.description.get("storage") == "file"

    def is_store(self) -> bool:
        """Return whether it is the state of a key-value store."""
        return next(filter(None, self.read_chunks()), b"").startswith(MAGIC_PREFIX)

    def find_damage(self) -> str | None:
        """Return why the state cannot be read, or None if it is intact."""
        try:
            next(self.read_chunks(), None)
        except (Failed, OSError) as error:
            return str(error)
        return None

    def load_store(self) -> KeyValueMachine:
        """Load the state into a new key-value store, or raise `Failed`."""
        machine = KeyValueMachine()
        machine.begin_restore()
        try:
            for chunk in self.read_chunks():
                machine.restore_chunk(chunk)
            machine.finish_restore()
        except SnapshotUnreadable as error:
            raise Failed(f"{self.path}: {error}") from error
        return machine


def backup_base(backup: Backup) -> Base:
    """Return the state in a verified backup."""
    return Base(
        path=backup.path,
        index=int(backup.description["index"]),
        unix_ms=int(backup.description["unix_ms"]),
        description=backup.description,
        read_chunks=backup.read_chunks,
        measure_bytes=lambda: backup.size_bytes,
    )


def archived_base(folder: Path, backup: ArchivedBackup) -> Base:
    """Return the state in an archived backup, which is verified when it is first read."""
    path = folder / backup.file_name
    verify = cache(partial(read_backup, path))
    return Base(
        path=path,
        index=backup.index,
        unix_ms=backup.unix_ms,
        description=read_first_description(path),
        read_chunks=lambda: verify()[0].read_chunks(),  # noqa: PLW0108 - it delays `verify`
        measure_bytes=lambda: verify()[0].size_bytes,
    )


def empty_base(directory: Path, *, is_store: bool) -> Base:
    """Return the state before the first entry of a log."""
    chunks = list(KeyValueMachine().snapshot()) if is_store else []
    return Base(
        path=directory,
        index=0,
        unix_ms=0,
        description={"command_level": 1},
        read_chunks=lambda: iter(chunks),
        measure_bytes=lambda: 0,
    )


def snapshot_base(directory: Path, snapshot: SnapshotMark) -> Base:
    """Return the state in a node's snapshot. That of a key-value store is loaded to describe it."""
    entry_id = snapshot.last_included
    is_intact = cache(partial(has_intact_snapshot, directory, snapshot))

    def read_chunks() -> Iterator[bytes]:
        if not is_intact():
            raise Failed(
                f"{directory / snapshot_name(entry_id)} is damaged: its checksum does not match"
            )
        return _read_snapshot(directory, snapshot)

    base = Base(
        path=directory,
        index=entry_id.index,
        unix_ms=0,
        description={},
        read_chunks=read_chunks,
        measure_bytes=lambda: snapshot.size_bytes,
    )
    if not is_intact():
        return base
    if not base.is_store():
        level, _ = SNAPSHOT_FORMATS.get(next(read_chunks(), b"")[:1], (1, 1))
        if snapshot.configuration.lineage:  # the copy of a machine on disk does not show its level
            level = max(level, LINEAGE_LEVEL)
        return attrs.evolve(base, description={"term": entry_id.term, "command_level": level})
    machine = base.load_store()
    description = build_backup_description(machine, 0, "", base.index, machine.unix_ms)
    return attrs.evolve(
        base,
        unix_ms=machine.unix_ms,
        description={**description, "term": entry_id.term, "correction_ms": machine.correction_ms},
    )


def _read_snapshot(directory: Path, snapshot: SnapshotMark) -> Iterator[bytes]:
    """Yield a snapshot's chunks. They are verified again, since its node may have run meanwhile."""
    if not has_file(snapshot):
        return
    reader = SnapshotReader(snapshot)
    with (directory / reader.file).open("rb") as file:
        while reader.step is not None:
            chunk = file.read(reader.step.size_bytes)
            if reader.feed(chunk) is not None:
                raise Failed(f"{directory / reader.file} has changed while it was being read")
            yield chunk


def slots_in(description: Description) -> range:
    """Return the hash slots that a shard's backup covers; none if the shard had been replaced."""
    if "slots" not in description:
        return _ALL_SLOTS
    return parse_slots(str(description["slots"])) or range(0)


def parse_id(hex_id: object) -> int:
    """Return an id from a backup's header, or 0 if it has none."""
    try:
        return int(str(hex_id), 16)
    except ValueError:
        return 0
