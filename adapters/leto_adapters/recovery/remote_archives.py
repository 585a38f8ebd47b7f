"""The archives that nodes keep on their own machines, of which this host has at most a copy."""

import shlex
from pathlib import PurePath

from leto.archive.histories import Medium
from leto_adapters.recovery.inventory import place_of
from leto_adapters.recovery.observations import Node, Observations, Shard
from leto_adapters.recovery.plan import RestoreOrder
from leto_adapters.restoring.point_in_time import State


def find_owner(shard: Shard, order: RestoreOrder, age_ms: int) -> Node | None:
    """Return the node that has the original of the order's source, for a moment of this age."""
    source = order.state.source
    if source.medium is not Medium.FOLDER or len(order.paths) > 1:
        return None
    if source.record is None or age_ms >= source.record.retention_ms:
        return None  # only the copy may still have that moment
    name = PurePath(source.location).name  # it has the ids of the node and its cluster
    return next((node for node in shard.nodes if PurePath(node.archive_folder).name == name), None)


def needs_copy(shard: Shard, state: State | None, observations: Observations) -> bool:
    """Return whether a rollback would lose writes only because an archive was not fetched.

    The local folder of a node that has left in a split offers the shard's state at that split. A
    backup file, in contrast, is the operator's choice.
    """
    if state is not None and (state.loss is None or state.source.medium is not Medium.FOLDER):
        return False
    nodes = [node for node in shard.nodes if node.archive_folder]
    known_names = {PurePath(source.location).name for source in observations.sources}
    is_fetched = any(PurePath(node.archive_folder).name in known_names for node in nodes)
    return not is_fetched and any(observations.running_named(node.name) for node in nodes)


def advise_copy(shard: Shard, observations: Observations) -> str:
    """Say how to fetch the archive of a node on another machine; empty if none is known."""
    locations = {source.location for source in observations.sources}
    nodes = [node for node in shard.nodes if node.archive_folder]
    if not nodes or any(node.archive_folder in locations for node in nodes):
        return ""
    node = min(nodes, key=lambda node: observations.running_named(node.name) is None)
    archive = f"{place_of(node, observations).host}:{PurePath(node.archive_folder).parent}"
    target = str(PurePath(observations.scratch, f"archive-of-{node.name}"))
    return (
        f"{node.name} has an archive of {shard.label}, which you may copy while the node runs."
        f" Delete any older copy, run `{shlex.join(['scp', '-rp', archive, target])}`, and pass"
        f" {target} to this command"
    )
