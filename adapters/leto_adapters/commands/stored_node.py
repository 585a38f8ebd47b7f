"""The data directory of a node that does not run: read as a start would, and not changed.

Responsible for keeping a node from starting meanwhile, for the reads that `leto.wal` asks for, and
for whether the state machine can read the snapshot. What is damaged is said in the words of a start.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import attrs

from leto.kv import KeyValueMachine
from leto.machine import SnapshotUnreadable
from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.entries import Entry, SnapshotMark
from leto.server.settings import DEFAULT_RAFT_CONFIG
from leto.wal import Corrupt, ReadAt, Recovered, Recovery, SnapshotReader, has_file, snapshot_name
from leto_adapters.commands.subcommand import Failed
from leto_adapters.directory import LOCK_FILE

KV_SNAPSHOT_MAGIC = b"leto-kv"  # a snapshot of keys and values; a program's own machine has another


@attrs.frozen(kw_only=True)
class StoredLog:
    """What the log holds; if it is damaged, `entries` are those before the damage."""

    outcome: Recovered | Corrupt
    entries: tuple[Entry, ...]


@contextmanager
def open_stopped_directory(path: Path) -> Iterator[int]:
    """Open a data directory that no node uses, nor begins to use; yields its descriptor.

    Raises:
        Failed: a node runs there.
        OSError: it cannot be read.
    """
    with ExitStack() as opened:
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        opened.callback(os.close, directory)
        if LOCK_FILE in os.listdir(directory):  # noqa: PTH208 - the one that was opened
            lock = os.open(LOCK_FILE, os.O_RDONLY, dir_fd=directory)
            opened.callback(os.close, lock)
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise Failed(f"a node runs with {path}: stop it first, or ask it") from error
        yield directory


def read_log(directory: int) -> StoredLog:
    """Read the log to its end, or to where it is damaged."""
    with os.scandir(directory) as found:
        files = [(file.name, file.stat().st_size) for file in found if file.is_file()]
    recovery = Recovery(files, chunk_bytes=DEFAULT_RAFT_CONFIG.snapshot_chunk_bytes)
    while (step := recovery.step) is not None:
        recovery.feed(_perform_read(directory, step))
    assert recovery.outcome is not None, "nothing is left to read"
    return StoredLog(outcome=recovery.outcome, entries=recovery.entries)


def read_snapshot(directory: int, mark: SnapshotMark) -> KeyValueMachine | Corrupt | None:
    """The keys of the snapshot; None if it is none of keys, or only names the founders."""
    if not has_file(mark):
        return None
    reader, machine, is_first = SnapshotReader(mark), KeyValueMachine(), True
    has_keys = False
    machine.begin_restore()
    try:
        while (step := reader.step) is not None:
            piece = _perform_read(directory, step)
            damage = reader.feed(piece)
            if damage is not None:
                return damage
            has_keys |= is_first and piece.startswith(KV_SNAPSHOT_MAGIC)
            is_first = False
            if has_keys:
                machine.restore_chunk(piece)
        if has_keys:
            machine.finish_restore()
    except SnapshotUnreadable as unreadable:
        return Corrupt(snapshot_name(mark.last_included), 0, str(unreadable))
    return machine if has_keys else None


def latest_configuration(recovered: Recovered) -> Configuration:
    """The members by the last word of the log."""
    for entry in reversed(recovered.entries):
        if isinstance(entry.payload, Configuration):
            return entry.payload
    snapshot = recovered.head.snapshot if recovered.head is not None else None
    return EMPTY_CONFIGURATION if snapshot is None else snapshot.configuration


def _perform_read(directory: int, step: ReadAt) -> bytes:
    descriptor = os.open(step.file, os.O_RDONLY, dir_fd=directory)
    try:
        return os.pread(descriptor, step.size_bytes, step.offset)
    finally:
        os.close(descriptor)
