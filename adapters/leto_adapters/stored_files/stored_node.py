"""Read-only access to the data directory of a stopped node.

A shared lock keeps a node from starting meanwhile. The log and the snapshot are read with the
recovery code of `leto.wal`, so corruption is reported as it would be at startup.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import attrs

from leto.kv import KeyValueMachine
from leto.kv.storage.snapshot import MAGIC_PREFIX
from leto.machine import SnapshotUnreadable
from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.entries import Entry, SnapshotMark
from leto.server.settings import DEFAULT_RAFT_CONFIG
from leto.wal import Corrupt, ReadAt, Recovered, Recovery, SnapshotReader, has_file, snapshot_name
from leto.wal.corruption import REJOIN_REMEDY
from leto_adapters.errors import Failed
from leto_adapters.runtime.directory import LOCK_FILE


@attrs.frozen(kw_only=True)
class StoredLog:
    """The result of reading a log. If it is corrupt, `entries` holds the intact prefix."""

    outcome: Recovered | Corrupt
    entries: tuple[Entry, ...]


@contextmanager
def open_stopped_directory(path: Path) -> Iterator[int]:
    """Open and lock a data directory so that no node can start in it, and yield its descriptor.

    Raises:
        Failed: A node is running in the directory.
        OSError: The directory cannot be read.
    """
    with ExitStack() as exit_stack:
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        exit_stack.callback(os.close, directory)
        if LOCK_FILE in os.listdir(directory):  # noqa: PTH208 - pathlib cannot list a descriptor
            lock = os.open(LOCK_FILE, os.O_RDONLY, dir_fd=directory)
            exit_stack.callback(os.close, lock)
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise Failed(
                    f"{path} is in use by a running node; stop the node, or use `leto status`"
                ) from error
        yield directory


def read_log(directory: int) -> StoredLog:
    """Read the log in the open `directory` up to its end or the first corruption.

    `Recovery` does no I/O: its `step` is the next file read that it needs, and `feed` gives it the
    bytes.
    """
    with os.scandir(directory) as listing:
        files = [(file.name, file.stat().st_size) for file in listing if file.is_file()]
    recovery = Recovery(files, chunk_bytes=DEFAULT_RAFT_CONFIG.snapshot_chunk_bytes)
    while (read_op := recovery.step) is not None:
        recovery.feed(_perform_read(directory, read_op))
    assert recovery.outcome is not None, "recovery has an outcome once it needs no more reads"
    return StoredLog(outcome=recovery.outcome, entries=recovery.entries)


def read_snapshot(directory: int, snapshot: SnapshotMark) -> KeyValueMachine | Corrupt | None:
    """Verify a snapshot file and load it into a new key-value state machine.

    `snapshot` is the snapshot's metadata. `SnapshotReader` does no I/O: its `step` is the next file
    read that it needs, and `feed` verifies the bytes.

    Return `Corrupt`, with a file name, offset and reason, if the file is damaged. Return None if
    the snapshot has no file (it only holds the bootstrap configuration), or belongs to another kind
    of state machine.
    """
    if not has_file(snapshot):
        return None
    # Verify the file first, because damaged bytes can make the machine raise anything.
    verifier = SnapshotReader(snapshot)
    while (read_op := verifier.step) is not None:
        if (corruption := verifier.feed(_perform_read(directory, read_op))) is not None:
            return corruption
    reader, machine = SnapshotReader(snapshot), KeyValueMachine()
    magic = _perform_read(directory, ReadAt(reader.file, 0, len(MAGIC_PREFIX)))
    if magic != MAGIC_PREFIX:
        return None
    machine.begin_restore()
    try:
        while (read_op := reader.step) is not None:
            chunk = _perform_read(directory, read_op)
            reader.feed(chunk)
            machine.restore_chunk(chunk)
        machine.finish_restore()
    except SnapshotUnreadable as error:
        return Corrupt(snapshot_name(snapshot.last_included), 0, str(error))
    return machine


def latest_configuration(recovered: Recovered) -> Configuration:
    """Return the last Raft configuration in the log, or else the one in the snapshot.

    `recovered.head` holds the snapshot's metadata, and is None if no log was found.
    """
    for entry in reversed(recovered.entries):
        if isinstance(entry.payload, Configuration):
            return entry.payload
    snapshot = recovered.head.snapshot if recovered.head is not None else None
    return EMPTY_CONFIGURATION if snapshot is None else snapshot.configuration


def _perform_read(directory_descriptor: int, read_op: ReadAt) -> bytes:
    """Read the byte range that `read_op` describes from a file in an open directory."""
    descriptor = os.open(read_op.file, os.O_RDONLY, dir_fd=directory_descriptor)
    try:
        return os.pread(descriptor, read_op.size_bytes, read_op.offset)
    finally:
        os.close(descriptor)


def describe_damage(path: Path, damage: Corrupt) -> str:
    """Return the error message for the damaged data directory at `path`, with its remedy.

    `REJOIN_REMEDY` is advice for a node that has failed to repair itself. A stopped node has not
    tried that yet, so replace it by the advice to start the node.
    """
    if damage.remedy != REJOIN_REMEDY:
        return f"{path} is damaged: {damage}"
    return (
        f"{path} is damaged: {damage.finding}. Check the disk, and start the node with -join. The"
        " node then repairs itself, or exits and says what to do. If most nodes are damaged,"
        " change nothing, and use `leto repair`."
    )
