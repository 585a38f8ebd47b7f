"""What the checkers see of a node. `memory_log` and `durable_state` are the world's record, not its word."""

from typing import Protocol

from leto.raft.status import Status
from leto.raft.types import NodeId
from leto_sim.result import PropertyViolated
from leto_sim.world.durable_log import DurableState, LogImage


class ObservedNode(Protocol):
    """A node in one of its lives: from a start to the crash that ends it."""

    @property
    def name(self) -> str: ...
    @property
    def node_id(self) -> NodeId: ...  # which is lost with its disk
    @property
    def status(self) -> Status: ...  # what it says of itself
    @property
    def memory_log(self) -> LogImage: ...  # its log, durable or not
    @property
    def durable_state(self) -> DurableState: ...  # what a power cut would leave of it


def node_violation(property_name: str, node: ObservedNode, what: str) -> PropertyViolated:
    return PropertyViolated(property_name, f"{node.name} {what}", node=node.name)
