"""A base class for state machines of Hypothesis whose rules happen to a cluster.

An example: `docs/how-to/test-your-own-state-machine.md`.
"""

from contextlib import suppress
from typing import ClassVar

from leto_sim import missing_dependency_error

try:
    from hypothesis import strategies as st
    from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
    from hypothesis.strategies import DataObject, SearchStrategy
except ModuleNotFoundError as error:
    raise missing_dependency_error(error) from error

from leto.machine import StateMachine
from leto.raft.actions import RoleName
from leto_sim.cluster_view import NodeDown
from leto_sim.simulated_cluster import (
    DidNotHappen,
    MaybeApplied,
    NotApplied,
    Pending,
    SimulatedCluster,
)
from leto_sim.workloads import Registers, encode_write
from leto_sim.world.time import MS

_LONGEST_MS = 1_000
_SETTLE_TIMEOUT_US = 60_000 * MS
_EXPECTED_ERRORS = (NotApplied, MaybeApplied, DidNotHappen, NodeDown)
_nodes = st.integers(0, 6)


class ClusterStateMachine(RuleBasedStateMachine):
    """Every check is made after each rule; at last all is healed, and the nodes must agree."""

    machine: ClassVar[type[StateMachine]] = Registers
    commands: ClassVar[SearchStrategy[bytes]] = st.builds(
        encode_write, st.integers(0, 3), st.integers(0, 999)
    )
    level: ClassVar[str] = "node"
    nodes: ClassVar[int] = 3
    seed: ClassVar[int] = 0

    def __init__(self) -> None:
        super().__init__()
        kind = type(self)
        self.cluster = SimulatedCluster(
            kind.machine, level=kind.level, nodes=kind.nodes, seed=kind.seed
        )
        self.pending: list[Pending] = []
        self.acknowledged: list[bytes] = []  # commands that were certainly applied

    @rule(data=st.data())
    def propose(self, data: DataObject) -> None:
        """A client proposes a command to the leader, and waits."""
        command = data.draw(self.commands)
        with suppress(*_EXPECTED_ERRORS):
            self.cluster.propose(command, within_us=_LONGEST_MS * MS)
            self.acknowledged.append(command)

    @rule(data=st.data(), node=_nodes)
    def submit(self, data: DataObject, node: int) -> None:
        """A client proposes a command to some node, and does not wait."""
        command = data.draw(self.commands)
        with suppress(*_EXPECTED_ERRORS):
            self.pending.append(self.cluster.submit(command, to=self.name(node)))

    @rule(node=_nodes)
    def query(self, node: int) -> None:
        """A client asks some node, and waits."""
        with suppress(*_EXPECTED_ERRORS):
            name = self.name(node)
            kind = type(self.cluster.node(name).machine)
            self.cluster.query(kind, kind.snapshot, at=name, within_us=_LONGEST_MS * MS)

    @rule(milliseconds=st.integers(1, _LONGEST_MS))
    def let_time_pass(self, milliseconds: int) -> None:
        self.cluster.run_for(milliseconds * MS)

    @rule(node=_nodes)
    def crash(self, node: int) -> None:
        self.cluster.crash(self.name(node))

    @rule(node=_nodes)
    def restart(self, node: int) -> None:
        self.cluster.start(self.name(node))

    @rule(sides=st.lists(st.booleans(), min_size=2, max_size=7))
    def partition(self, sides: list[bool]) -> None:
        """Nothing arrives between the two sides; a node that is on neither hears from both."""
        names = [node.name for node in self.cluster.nodes]
        both = list(zip(names, sides, strict=False))
        self.cluster.partition(
            [name for name, is_left in both if is_left],
            [name for name, is_left in both if not is_left],
        )

    @rule()
    def heal(self) -> None:
        self.cluster.heal()

    @rule()
    def add_node(self) -> None:
        self.cluster.add_node()

    @rule(node=_nodes)
    def remove_node(self, node: int) -> None:
        self.cluster.remove_node(self.name(node))

    @rule(node=_nodes)
    def transfer_leadership(self, node: int) -> None:
        self.cluster.transfer_leadership(self.name(node))

    @invariant()
    def at_most_one_leader_of_a_term(self) -> None:
        """Election safety (figure 3.2), told in terms of what is seen."""
        leaders = [node for node in self.cluster.running if node.role is RoleName.LEADER]
        assert len(leaders) == len({node.current_term for node in leaders}), leaders

    def teardown(self) -> None:
        self.cluster.heal()
        self.cluster.settle(within_us=_SETTLE_TIMEOUT_US)

    def name(self, node: int) -> str:
        nodes = self.cluster.nodes
        return nodes[node % len(nodes)].name
