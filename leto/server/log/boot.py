"""Startup of a node from the files in its data directory.

The log is read in chunks. There are three ways to start:

    restore     the directory has data: the node continues with its next incarnation
    bootstrap   no data and no -join: the node creates a single-node cluster
    blank       no data, but -join: the node waits for a leader to admit it

Invariants:
    1. The node's initial state, including its new incarnation, is durable before the node starts.
"""

from typing import Final

import attrs

from leto.lineage import Lineage, assign_cluster_id, encode_lineage
from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration, Member
from leto.raft.entries import Restored, SnapshotMark
from leto.raft.types import NodeId, Rng
from leto.server.host.disk_queue import DiskJobs
from leto.server.host.identity import NodeIdentity
from leto.server.host.randomness import generate_id
from leto.server.host.turn import Turn
from leto.server.log.machine_files import MachineFiles, resume_after_applied
from leto.server.settings import Settings
from leto.server.world import FileFound
from leto.wal import Corrupt, Opened, Owner, Recovered, Recovery, SegmentHead, create_log, open_log
from leto.wire import NO_CLUSTER, ClusterId

_EMPTY_SNAPSHOT: Final = SnapshotMark(configuration=EMPTY_CONFIGURATION)


def boot(
    turn: Turn,
    settings: Settings,
    rng: Rng,
    files: tuple[FileFound, ...],
    machine_files: MachineFiles | None,
) -> DiskJobs[tuple[Opened, NodeIdentity] | Corrupt | str]:
    """Recover or create the write-ahead log, yielding the disk jobs that this takes.

    Return the opened log and the node's identity. If the node cannot start, return the damage
    that was found, or an error message.

    Each yield is a sequence of file operations, and is sent back the data that they have read.
    `outcome.head` is the header of the existing log, or None if the directory has no log yet. The
    last job makes the new incarnation durable.
    """
    recovery = Recovery(
        ((file.name, file.size_bytes) for file in files),
        chunk_bytes=settings.raft.snapshot_chunk_bytes,
        piece_bytes=settings.limits.log_piece_bytes,
    )
    while recovery.step is not None:
        (chunk,) = yield (recovery.step,)
        recovery.feed(chunk)
    outcome = recovery.outcome
    assert outcome is not None, "recovery has an outcome after its last read"
    if isinstance(outcome, Corrupt):
        return outcome
    if outcome.dropped_tail is not None:
        turn.log_warning(
            "discarded an incomplete write at the end of the log", what=outcome.dropped_tail
        )
    if outcome.head is not None and (wrong_owner := check_owner(outcome.head, settings)):
        return wrong_owner
    opened = _open_or_create_log(outcome, settings, rng)
    if machine_files is not None:
        resumed = resume_after_applied(machine_files, opened)
        if not isinstance(resumed, Opened):
            return resumed
        opened = resumed
    restored, log = opened.restored, opened.log
    if not has_configuration(restored) and settings.join is None:
        option = settings.wording.option
        return (
            "the data directory belongs to a node that has not joined a cluster yet: start it with"
            f" the other nodes in {option('join')}, or choose another {option('directory')}"
        )
    _log_startup(turn, restored, log.cluster_id)
    yield opened.steps
    log.synced(log.end)
    return opened, NodeIdentity(settings, restored.node_id, restored.incarnation, log.cluster_id)


def check_owner(head: SegmentHead, settings: Settings) -> str | None:
    """Return an error message if the log with this head belongs to a node of another name."""
    owner, wording = head.identity.name, settings.wording
    if owner == settings.name:
        return None
    return (
        f"the data directory belongs to node {owner!r}, not to {settings.name!r}: start it with"
        f" {wording.setting('name', owner)}, or choose another {wording.option('directory')}"
    )


def _open_or_create_log(recovered: Recovered, settings: Settings, rng: Rng) -> Opened:
    """Open the existing log, or create one: for a new cluster, or a blank one with -join.

    `recovered.head` is the header of the existing log, or None if there is no log. `Owner` is the
    id and name of the node that the new log belongs to.
    """
    segment_bytes = settings.limits.segment_bytes
    if recovered.head is not None:
        return open_log(recovered, segment_bytes=segment_bytes)
    if settings.join is None:
        return bootstrap_log(recovered, settings, rng)
    node_id = generate_id(rng)
    if settings.bootstrap_priority:
        # The blank node with the smallest id bootstraps the cluster; see `members.bootstrap`.
        node_id = (node_id | 1 << 63) >> settings.bootstrap_priority
    owner = Owner(NodeId(node_id), settings.name)
    return create_log(recovered, owner, segment_bytes=segment_bytes)


def _log_startup(turn: Turn, restored: Restored, cluster_id: ClusterId) -> None:
    """Log whether the node has yet to join a cluster, has created one, or was restored."""
    node_id_hex = f"{restored.node_id:016x}"
    if cluster_id == NO_CLUSTER:
        turn.log_info("new node: looking for a cluster to join", node=node_id_hex)
        return
    turn.log_info(
        "new cluster bootstrapped" if restored.incarnation == 1 else "node loaded from disk",
        node=node_id_hex,
        cluster=f"{cluster_id:016x}",
        incarnation=restored.incarnation,
        entries=len(restored.entries),
    )


def bootstrap_log(
    recovered: Recovered,
    settings: Settings,
    rng: Rng,
    content: SnapshotMark = _EMPTY_SNAPSHOT,
    lineage: Lineage = (),
) -> Opened:
    """Create the log of a new single-node cluster in a directory that holds no node.

    The log starts with the snapshot `content`, whose configuration is replaced by just this node.

    `recovered` is the result of scanning the directory. For restored data, `lineage` ends with the
    record of the restore, which gets the id of the new cluster here.
    """
    node_id = NodeId(generate_id(rng))
    address = NodeIdentity(settings, node_id, incarnation=0).peer_address
    member = Member(node_id=node_id, name=settings.name, address=str(address))
    cluster_id = ClusterId(generate_id(rng))
    configuration = Configuration(
        (member,), lineage=encode_lineage(assign_cluster_id(lineage, cluster_id))
    )
    return create_log(
        recovered,
        Owner(node_id, settings.name),
        cluster_id=cluster_id,
        founding=attrs.evolve(content, configuration=configuration),
        segment_bytes=settings.limits.segment_bytes,
    )


def has_configuration(restored: Restored) -> bool:
    """Return whether the recovered state has a Raft configuration. A blank node has none."""
    return restored.snapshot is not None or any(
        isinstance(entry.payload, Configuration) for entry in restored.entries
    )
