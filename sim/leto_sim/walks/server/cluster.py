"""The servers of a walk: a server-level run whose fault phase is replaced by the walk's steps."""

from collections.abc import Callable, Sequence
from typing import Final

from leto.server import world
from leto_sim.reports.trace import Journal
from leto_sim.server_level.cluster import ServerMachine
from leto_sim.server_level.process import Process
from leto_sim.server_level.run import ServerLevelRun
from leto_sim.server_level.trace import EventRecorder
from leto_sim.walks.server.operator import RecklessOperator
from leto_sim.world.result import PropertyViolated

NO_ERROR_LOGGED: Final = "a server logs an error only for a fault that was injected"
_EXPECTED_ERRORS: Final = ("disk full", "memory full", "RECOVERY")


class TurnRecorder(EventRecorder):
    """An event recorder that also classifies each turn by its orders, and watches the log."""

    def __init__(self, journal: Journal) -> None:
        super().__init__(journal)
        self.last_process = ""
        self.last_kind: frozenset[object] = frozenset()
        self._kind: set[object] = set()

    def on_order(self, process: Process, fact: world.Fact | world.Order) -> None:
        self.on_fact(process, fact)
        if type(fact) is world.DiskJob:
            self._kind.update(map(type, fact.steps))
        elif type(fact) is world.LogLine:
            self._kind.add(fact.event)
            if fact.level is world.LogLevel.ERROR and not fact.event.startswith(_EXPECTED_ERRORS):
                raise PropertyViolated(NO_ERROR_LOGGED, f"{fact}", node=process.name)
        else:
            self._kind.add(type(fact))

    def after_turn(self, process: Process) -> None:
        self.last_process, self.last_kind = process.name, frozenset(self._kind)
        self._kind.clear()
        super().after_turn(process)


class WalkedServers(ServerLevelRun):
    """Key-value servers without clients of their own."""

    server_operator: RecklessOperator
    _operator_kind = RecklessOperator

    def _start_clients(self) -> None:
        """Start none: the walk's steps send the requests."""

    def leaders(self) -> Sequence[ServerMachine]:
        """Return the machines that believe that they lead."""
        return [machine for machine in self.cluster.machines if machine.is_leader]

    def form(self) -> None:
        self.run_until(lambda: self.operator.is_idle, "no cluster is formed")

    def recover(self, demand_write: Callable[[Sequence[ServerMachine]], None]) -> None:
        """Heal the cluster. `demand_write` must get a write through one of the given machines."""
        self.operator.lose_quorum(())
        self.cluster.upgrade()
        self.nemesis.heal_all()
        self.run_until(lambda: not self.operator.is_recovering, "the survivors do not recover")
        demand_write(self.cluster.machines)

    def settle(self) -> None:
        """Wait until all machines are members that have applied the whole log."""
        self._await_agreement()

    def _run_final_checks(self) -> None:
        """Compare each node's data with the reference machine."""
        for machine in self.cluster.machines:
            _, node = machine.running
            store = node.server.status.store
            assert store is not None, "these servers have keys"
            safety = node.connection_checker.checkers.safety
            safety.check_content(node, node.status.last_applied, b"".join(store.snapshot()))

    def check_settled(self, *, waits_for_memory: bool) -> None:
        """Check the nodes' data, and optionally that idle nodes free their memory."""
        self._run_final_checks()
        if waits_for_memory:
            self._check_idle_memory()
