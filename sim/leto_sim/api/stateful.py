"""A base class for Hypothesis stateful tests whose rules act on a simulated cluster.

For an example, see `docs/how-to/test-your-own-state-machine.md`.
"""

from contextlib import suppress
from typing import ClassVar

from leto_sim.dependencies import missing_dependency_error

try:
    from hypothesis import strategies as st
    from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
    from hypothesis.strategies import DataObject, SearchStrategy
except ModuleNotFoundError as error:
    raise missing_dependency_error(error) from error

from leto.machine import StateMachine
from leto.raft.actions import RoleName
from leto_sim.api.simulated_cluster import DidNotHappen, Pending, SimulatedCluster
from leto_sim.nemesis.cluster_view import NodeDown
from leto_sim.runs.answers import MaybeApplied, NotApplied
from leto_sim.workloads import Registers, encode_write
from leto_sim.world.time import MS

_LONGEST_MS = 1_000
_SETTLE_TIMEOUT_US = 60_000 * MS
_EXPECTED_ERRORS = (NotApplied, MaybeApplied, DidNotHappen, NodeDown)
_nodes = st.integers(0, 6)


class ClusterStateMachine(RuleBasedStateMachine):
    """A Hypothesis `RuleBasedStateMachine` that sends requests and faults to a cluster.

    Subclass it, set the class attributes, and add your own rules and invariants. Leto's checkers
    are active throughout. At the end the cluster is healed, and all nodes must agree.

    Attributes:
        machine: The class of the state machine (class attribute).
        commands: The strategy that generates commands (class attribute).
        level: The simulation level, `"node"` or `"server"` (class attribute).
        nodes: The initial number of nodes (class attribute).
        seed: The seed of the cluster (class attribute).
        cluster: The `SimulatedCluster` under test.
        pending: The commands that `submit` has sent.
        acknowledged: The commands that `propose` has seen applied.
    """

    machine: ClassVar[type[StateMachine]] = Registers
    commands: ClassVar[SearchStrategy[bytes]] = st.builds(
        encode_write, st.integers(0, 3), st.integers(0, 999)
    )
    level: ClassVar[str] = "node"
    nodes: ClassVar[int] = 3
    seed: ClassVar[int] = 0

    def __init__(self) -> None:
        super().__init__()
        cls = type(self)
        self.cluster = SimulatedCluster(
            cls.machine, level=cls.level, nodes=cls.nodes, seed=cls.seed
        )
        self.pending: list[Pending] = []
        self.acknowledged: list[bytes] = []

    @rule(data=st.data())
    def propose(self, data: DataObject) -> None:
        """Propose a command to the leader, and wait for the outcome."""
        command = data.draw(self.commands)
        with suppress(*_EXPECTED_ERRORS):
            self.cluster.propose(command, within_us=_LONGEST_MS * MS)
            self.acknowledged.append(command)

    @rule(data=st.data(), node=_nodes)
    def submit(self, data: DataObject, node: int) -> None:
        """Propose a command to any node, without waiting."""
        command = data.draw(self.commands)
        with suppress(*_EXPECTED_ERRORS):
            self.pending.append(self.cluster.submit(command, to=self.name(node)))

    @rule(node=_nodes)
    def query(self, node: int) -> None:
        """Perform a linearizable read on any node."""
        with suppress(*_EXPECTED_ERRORS):
            name = self.name(node)
            machine_class = type(self.cluster.node(name).machine)
            self.cluster.query(
                machine_class, machine_class.snapshot, at=name, within_us=_LONGEST_MS * MS
            )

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
        """Partition the nodes into two sides. Nodes beyond the end of `sides` can reach both."""
        names = [node.name for node in self.cluster.nodes]
        assignments = list(zip(names, sides, strict=False))
        self.cluster.partition(
            [name for name, is_left in assignments if is_left],
            [name for name, is_left in assignments if not is_left],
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
        """Check election safety (figure 3.2) among the running nodes."""
        leaders = [node for node in self.cluster.running if node.role is RoleName.LEADER]
        assert len(leaders) == len({node.current_term for node in leaders}), leaders

    def teardown(self) -> None:
        """Heal the cluster, and check that all nodes converge to the same content."""
        self.cluster.heal()
        self.cluster.settle(within_us=_SETTLE_TIMEOUT_US)

    def name(self, node: int) -> str:
        """Return the name of the node with this number, modulo the number of nodes."""
        nodes = self.cluster.nodes
        return nodes[node % len(nodes)].name
