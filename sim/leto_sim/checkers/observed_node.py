"""The checkers' view of a node.

`memory_log` and `durable_state` are recorded by the simulator from the node's writes, so the
checkers need not trust the node's own status.
"""

from typing import Protocol

from leto.raft.status import Status
from leto.raft.types import NodeId
from leto_sim.world.durable_log import DurableState, LogImage
from leto_sim.world.result import PropertyViolated


class ObservedNode(Protocol):
    """One incarnation of a node, from its start until it crashes or stops."""

    @property
    def name(self) -> str: ...
    @property
    def node_id(self) -> NodeId: ...  # changes if the disk is lost
    @property
    def status(self) -> Status: ...  # as reported by the node itself
    @property
    def memory_log(self) -> LogImage: ...  # includes entries that are not durable yet
    @property
    def durable_state(self) -> DurableState: ...  # the state that survives a power cut


def node_violation(property_name: str, node: ObservedNode, description: str) -> PropertyViolated:
    """Return a violation whose explanation is the node's name followed by `description`."""
    return PropertyViolated(property_name, f"{node.name} {description}", node=node.name)
