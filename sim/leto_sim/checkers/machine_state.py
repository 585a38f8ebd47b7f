"""The state of a simulated machine, as operators, reports and users' tests see it."""

from collections.abc import Iterator

import attrs

from leto.machine import StateMachine
from leto.raft.configuration import Configuration
from leto.raft.status import Status
from leto.raft.types import EntryId, NodeId
from leto_sim.checkers.observed_node import ObservedNode
from leto_sim.world.durable_log import DurableState, LogImage


@attrs.define(kw_only=True, eq=False)  # never changed, but a frozen class is slow to construct
class MachineState:
    """The state of one simulated host, whether it runs a bare Raft node or a whole server."""

    name: str
    node_id: NodeId | None  # None until the node has an identity on its disk
    durable_state: DurableState
    node: ObservedNode | None  # None unless the Raft node is running
    is_up: bool
    is_paused: bool
    is_damaged: bool  # the disk has lost or corrupted synced data
    incarnation_count: int = 0  # the number of times that the node has started
    state_machine: StateMachine | None = None  # the user's state machine, if one is running

    @property
    def status(self) -> Status | None:
        return None if self.node is None else self.node.status

    @property
    def memory_log(self) -> LogImage | None:
        return None if self.node is None else self.node.memory_log

    @property
    def last_entry(self) -> EntryId:
        """The ID of the last log entry: in memory if the node is running, otherwise on disk."""
        return self.durable_state.last if self.memory_log is None else self.memory_log.last

    def configurations(self) -> Iterator[Configuration]:
        """Yield every configuration that the node may use now or after a restart or truncation."""
        for log in (self.durable_state.log, self.memory_log):
            for entry in () if log is None else log.entries:
                if isinstance(entry.payload, Configuration):
                    yield entry.payload
        if self.durable_state.snapshot is not None:
            yield self.durable_state.snapshot.configuration
        if self.status is not None:
            yield self.status.configuration
