"""The start of a node from the files in its directory.

Responsible for reading the log piece by piece, and for the three ways to start:

    restored   the directory holds a node: it continues, in its next incarnation
    founded    no data and no -join: the node founds a cluster of one
    blank      no data and -join: the cluster's leader will admit the node

Invariants:
    1. All that the node starts with is durable before it starts, also its new incarnation.
"""

from typing import Final

import attrs

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration, Member
from leto.raft.entries import Restored, SnapshotMark
from leto.raft.types import NodeId, Rng
from leto.server.host.disk_queue import DiskJobs
from leto.server.host.identity import NodeIdentity
from leto.server.host.randomness import generate_id
from leto.server.host.turn import Turn
from leto.server.settings import Settings
from leto.server.world import FileFound
from leto.wal import Corrupt, Opened, Owner, Recovered, Recovery, create_log, open_log
from leto.wire import NO_CLUSTER, ClusterId

_EMPTY_SNAPSHOT: Final = SnapshotMark(configuration=EMPTY_CONFIGURATION)


def boot(
    turn: Turn, settings: Settings, dice: Rng, files: tuple[FileFound, ...]
) -> DiskJobs[tuple[Opened, NodeIdentity] | str]:
    """Read the directory; return the node's log and identity, or a line for the operator: why it cannot start."""
    recovery = Recovery(
        ((file.name, file.size_bytes) for file in files),
        chunk_bytes=settings.raft.snapshot_chunk_bytes,
        piece_bytes=settings.limits.log_piece_bytes,
    )
    while recovery.step is not None:
        (piece,) = yield (recovery.step,)
        recovery.feed(piece)
    outcome = recovery.outcome
    assert outcome is not None, "nothing is left to read"
    if isinstance(outcome, Corrupt):
        return f"the data directory is damaged: {outcome}"
    if outcome.dropped_tail is not None:
        turn.warn("unsynced tail dropped", what=outcome.dropped_tail)
    if outcome.head is not None and (owner := outcome.head.identity.name) != settings.name:
        return (
            f"the data directory belongs to node {owner!r}, not to {settings.name!r}:"
            f" start it with -id {owner}, or give another -raftdir"
        )
    opened = _open_or_create_log(outcome, settings, dice)
    restored, log = opened.restored, opened.log
    if not has_configuration(restored) and settings.join is None:
        return (
            "the data directory belongs to a node that has not joined a cluster yet:"
            " say which with -join, or give another -raftdir"
        )
    _log_startup(turn, restored, log.cluster_id)
    yield opened.steps
    log.synced(log.end)
    return opened, NodeIdentity(settings, restored.node_id, restored.incarnation, log.cluster_id)


def _open_or_create_log(recovered: Recovered, settings: Settings, dice: Rng) -> Opened:
    segment_bytes = settings.limits.segment_bytes
    if recovered.head is not None:
        return open_log(recovered, segment_bytes=segment_bytes)
    if settings.join is None:
        return bootstrap_log(recovered, settings, dice)
    owner = Owner(NodeId(generate_id(dice)), settings.name)
    return create_log(recovered, owner, segment_bytes=segment_bytes)


def _log_startup(turn: Turn, restored: Restored, cluster_id: ClusterId) -> None:
    node = f"{restored.node_id:016x}"
    if cluster_id == NO_CLUSTER:
        turn.info("node new: looking for its cluster", node=node)
        return
    turn.info(
        "node founded" if restored.incarnation == 1 else "node restored",
        node=node,
        cluster=f"{cluster_id:016x}",
        incarnation=restored.incarnation,
        entries=len(restored.entries),
    )


def bootstrap_log(
    recovered: Recovered, settings: Settings, dice: Rng, content: SnapshotMark = _EMPTY_SNAPSHOT
) -> Opened:
    """The log of a new cluster of one, in a directory that holds no node.

    The log begins with a snapshot of this `content`; the configuration in it is replaced.
    """
    node_id = NodeId(generate_id(dice))
    address = NodeIdentity(settings, node_id, incarnation=0).peer_address
    member = Member(node_id=node_id, name=settings.name, address=str(address))
    return create_log(
        recovered,
        Owner(node_id, settings.name),
        cluster_id=ClusterId(generate_id(dice)),
        founding=attrs.evolve(content, configuration=Configuration((member,))),
        segment_bytes=settings.limits.segment_bytes,
    )


def has_configuration(restored: Restored) -> bool:
    """Whether the node knows a cluster: a blank one does not."""
    return restored.snapshot is not None or any(
        isinstance(entry.payload, Configuration) for entry in restored.entries
    )
