"""The write-ahead log and the snapshot files of a node: what survives a crash.

Reading order: `records` (what the log says), `frames` (how it lies in its files), `image`
(what it amounts to), `log` (writing it), `chain` and `recovery` (reading it after a
crash), `snapshots` (the files beside it), `partial_snapshot` (of one that was being received),
`snapshot_verifier` (whether they are still whole), `entry_reader` (read from the log for followers), `disk_ops`
and `corruption` (the words for the disk and for the operator).

At start: perform `Recovery.step` and `feed` it until there is an `outcome`; then
`open_log` or `create_log`, whose steps make this life of the node durable. From then on
each `Write` becomes `WriteAheadLog.steps_for(write)`, and `synced(end)` when they are done.
"""

from leto.wal.corruption import Corrupt
from leto.wal.disk_ops import (
    Delete,
    ReadAt,
    Rename,
    Step,
    SyncDirectory,
    SyncFile,
    Truncate,
    WriteAt,
)
from leto.wal.entry_reader import extract_entries
from leto.wal.frames import Frame, SegmentReader, segment_name, segment_number
from leto.wal.log import (
    PREALLOCATE_BYTES,
    SEGMENT_BYTES,
    Opened,
    WriteAheadLog,
    create_log,
    open_log,
)
from leto.wal.records import ClusterJoined, Owner, Position, Record, SegmentHead
from leto.wal.recovery import LOG_READ_BYTES, Recovered, Recovery
from leto.wal.snapshot_verifier import SnapshotVerifier
from leto.wal.snapshots import (
    SNAPSHOT_READ_BYTES,
    SnapshotFiles,
    SnapshotReader,
    SnapshotWriter,
    has_file,
    parse_received_name,
    read_chunk,
    snapshot_name,
)

Identity = Owner  # an earlier name, which programs may still import

__all__ = [
    "AHEAD_BYTES",
    "LOG_PIECE_BYTES",
    "LOG_READ_BYTES",
    "PREALLOCATE_BYTES",
    "SEGMENT_BYTES",
    "SNAPSHOT_PIECE_BYTES",
    "SNAPSHOT_READ_BYTES",
    "ClusterJoined",
    "Corrupt",
    "Delete",
    "Frame",
    "Identity",
    "Opened",
    "Owner",
    "Position",
    "ReadAt",
    "ReadBack",
    "Record",
    "Recovered",
    "Recovery",
    "Rename",
    "SegmentHead",
    "SegmentReader",
    "SnapshotFiles",
    "SnapshotReader",
    "SnapshotVerifier",
    "SnapshotWriter",
    "Step",
    "SyncDirectory",
    "SyncFile",
    "Truncate",
    "WriteAheadLog",
    "WriteAt",
    "create_log",
    "entries_in",
    "extract_entries",
    "has_file",
    "open_log",
    "parse_received_name",
    "read_chunk",
    "received_entry",
    "segment_name",
    "segment_number",
    "snapshot_name",
]


# Names from earlier releases.
AHEAD_BYTES = PREALLOCATE_BYTES
LOG_PIECE_BYTES = LOG_READ_BYTES
ReadBack = SnapshotVerifier
SNAPSHOT_PIECE_BYTES = SNAPSHOT_READ_BYTES
entries_in = extract_entries
received_entry = parse_received_name
