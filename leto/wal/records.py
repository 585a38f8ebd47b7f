"""The three types of WAL record, and their encoding.

Each record is the body of one frame, which makes it atomic (`leto.wal.frames`).

Invariant:
    Every segment starts with a `SegmentHead`, a checkpoint of all state except the entries. So any
    suffix of the segments is a complete log, once the earlier entries are compacted.
"""

from struct import Struct
from typing import Final, NamedTuple, TypeAlias

import attrs

from leto.raft.actions import Write
from leto.raft.entries import HardState, SnapshotMark
from leto.raft.types import Index, NodeId
from leto.wire.values import (
    NO_CLUSTER,
    U8,
    U16,
    U64,
    ClusterId,
    MalformedError,
    Parts,
    Reader,
    put_entries,
    put_hard_state,
    put_snapshot_mark,
    read_entries,
    read_hard_state,
    read_snapshot_mark,
    text_parts,
)

FORMAT: Final = 3
"""The version of the segment format. A log with a newer version is rejected.

Version 2 added `HardState.was_admitted`; in version 1, only the log can show that. Since version 3,
the existence of the next segment's file proves that a segment was begun. Each start of the node
begins a segment in the current version.
"""
_READABLE_FORMATS: Final = (1, 2, 3)
NEXT_FILE_SINCE_FORMAT: Final = 3
"""The first version in which the next segment's file is created in advance."""


class Position(NamedTuple):
    """A position in the WAL: a segment number and an offset in that segment.

    It is a tuple because positions are compared for every frame that is read.
    """

    segment: int
    offset: int


NOWHERE: Final = Position(0, 0)
"""The position before the first segment."""


@attrs.frozen
class Owner:
    """The identity of the node that a data directory belongs to.

    Attributes:
        node_id: The id that was generated when the directory was created.
        name: The node's name as a member of the cluster.
    """

    node_id: NodeId
    name: str


@attrs.frozen(kw_only=True)
class SegmentHead:
    """The first record of each segment: a checkpoint of the log's state, without the entries.

    Attributes:
        identity: The node that owns the log.
        cluster_id: The node's cluster, or `NO_CLUSTER`.
        incarnation: The run of the node that wrote the segment.
        hard_state: The term and the vote.
        snapshot: The metadata of the current snapshot, or None.
        last_index: The index of the last entry before this segment.
        previous: The end of the log in the previous segment. Any data after that is a torn tail.
        had_peers: Whether the node has ever been in a cluster with other members, which the log may
            no longer show. Older releases neither write nor read this field.
        format: The version of the segment format.
    """

    identity: Owner
    cluster_id: ClusterId = NO_CLUSTER
    incarnation: int
    hard_state: HardState = attrs.field(factory=HardState)
    snapshot: SnapshotMark | None = None
    last_index: Index = 0
    previous: Position = NOWHERE
    had_peers: bool = False
    format: int = FORMAT


@attrs.frozen
class ClusterJoined:
    """A record of the cluster that accepted a blank node's JOIN."""

    cluster_id: ClusterId


Record: TypeAlias = SegmentHead | ClusterJoined | Write
"""Any WAL record. A `Write` is stored without its chunk, which goes to the snapshot's file."""

_HEAD: Final = 1
_CLUSTER: Final = 2
_WRITE: Final = 3
# Added to the kind of a record whose snapshot has a lineage. An older release then rejects the log.
# It would otherwise begin a segment without the lineage, which contradicts the earlier ones.
_WITH_LINEAGE: Final = 0x40

_HEAD_NUMBERS: Final = Struct(">QQIQQQ")  # node, cluster, incarnation, last index, previous
_WRITE_NUMBERS: Final = Struct(">BQBQ")  # kind, seq, flags, truncate_from

_HAS_HARD_STATE: Final = 1
_HAS_TRUNCATION: Final = 2
_HAS_SNAPSHOT: Final = 4
_HAS_CLUSTER: Final = 8


def encode_record(record: Record) -> Parts:
    """Encode a record as the body of a frame."""
    if isinstance(record, Write):
        return _encode_write(record)
    if isinstance(record, SegmentHead):
        return _encode_head(record)
    return [U8.pack(_CLUSTER), U64.pack(record.cluster_id)]


def decode_record(body: bytes) -> Record:
    """Decode the body of a frame.

    Raises:
        MalformedError: The bytes are not a record that this version supports.
    """
    reader = Reader(body)
    kind = reader.number(U8) & ~_WITH_LINEAGE
    if kind == _WRITE:
        return _read_write(Reader(body))
    if kind == _HEAD:
        return _read_head(reader)
    if kind == _CLUSTER:
        return ClusterJoined(ClusterId(reader.number(U64)))
    raise MalformedError(f"records of kind {kind} are unknown here")


def _kind_for(kind: int, snapshot: SnapshotMark | None) -> int:
    return kind | _WITH_LINEAGE if snapshot is not None and snapshot.configuration.lineage else kind


def _encode_write(write: Write) -> Parts:
    """Return the encoding of a `Write` record. Flags say which optional fields are present."""
    flags = (
        _HAS_HARD_STATE * (write.hard_state is not None)
        | _HAS_TRUNCATION * (write.truncate_from is not None)
        | _HAS_SNAPSHOT * (write.snapshot is not None)
        | _HAS_CLUSTER * (write.cluster_id is not None)
    )
    kind = _WRITE if write.snapshot is None else _kind_for(_WRITE, write.snapshot)
    parts: Parts = [_WRITE_NUMBERS.pack(kind, write.seq, flags, write.truncate_from or 0)]
    if write.hard_state is not None:
        put_hard_state(parts, write.hard_state)
    put_entries(parts, write.entries)
    if write.snapshot is not None:
        put_snapshot_mark(parts, write.snapshot)
    if write.cluster_id is not None:
        parts.append(U64.pack(write.cluster_id))
    return parts


def _read_write(reader: Reader) -> Write:
    """Decode a `Write` record, starting at its kind byte."""
    _, seq, flags, truncate_from = reader.unpack(_WRITE_NUMBERS)
    return Write(
        seq=seq,
        hard_state=read_hard_state(reader) if flags & _HAS_HARD_STATE else None,
        truncate_from=truncate_from if flags & _HAS_TRUNCATION else None,
        entries=read_entries(reader),
        snapshot=read_snapshot_mark(reader) if flags & _HAS_SNAPSHOT else None,
        cluster_id=reader.number(U64) if flags & _HAS_CLUSTER else None,
    )


def _encode_head(head: SegmentHead) -> Parts:
    """Encode a `SegmentHead` record."""
    fixed_fields = _HEAD_NUMBERS.pack(
        head.identity.node_id,
        head.cluster_id,
        head.incarnation,
        head.last_index,
        head.previous.segment,
        head.previous.offset,
    )
    parts: Parts = [U8.pack(_kind_for(_HEAD, head.snapshot)), U16.pack(head.format), fixed_fields]
    parts += text_parts(head.identity.name)
    put_hard_state(parts, head.hard_state)
    parts.append(U8.pack(head.snapshot is not None))
    if head.snapshot is not None:
        put_snapshot_mark(parts, head.snapshot)
    parts.append(U8.pack(head.had_peers))
    return parts


def _read_head(reader: Reader) -> SegmentHead:
    """Decode a `SegmentHead` record, starting after its kind byte; reject unknown formats."""
    version = reader.number(U16)
    if version not in _READABLE_FORMATS:
        raise MalformedError(f"this is a log of format {version}, this Leto reads {FORMAT}")
    node_id, cluster_id, incarnation, last_index, segment, offset = reader.unpack(_HEAD_NUMBERS)
    return SegmentHead(
        identity=Owner(NodeId(node_id), reader.text()),
        cluster_id=ClusterId(cluster_id),
        incarnation=incarnation,
        last_index=last_index,
        previous=Position(segment, offset),
        format=version,
        hard_state=read_hard_state(reader),
        snapshot=read_snapshot_mark(reader) if reader.flag() else None,
        had_peers=reader.flag() if reader.remaining else False,
    )
