"""The simulated servers of a random walk (a short test run made of randomly chosen actions).
These classes reuse the simulation of whole servers, but the walk injects the faults.
`run_until(condition, message)` runs the simulation, and fails with `message` on a timeout.
"""

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final

from leto.raft.types import Micros
from leto.resp import OK
from leto.server import world
from leto.server.log.repair import file_check
from leto_sim import faults
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.reports.trace import Journal
from leto_sim.runs.system_under_test import KEYS_AND_VALUES, SystemUnderTest
from leto_sim.server_level.cluster import ServerMachine
from leto_sim.server_level.objects import ReferenceObject
from leto_sim.server_level.observer import ONE_CLUSTER
from leto_sim.server_level.process import Process
from leto_sim.server_level.program_runs import MachineSystem, ObjectSystem
from leto_sim.server_level.run import ServerSystem
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.sharding.ownership import Shard
from leto_sim.server_level.sharding.run import ShardedSystem
from leto_sim.server_level.trace import EventRecorder
from leto_sim.walks.server.operator import RecklessOperator
from leto_sim.workloads import HistoryEntry
from leto_sim.workloads.client import Client
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

NO_ERROR_LOGGED: Final = "a server logs an error only for a fault that was injected"
_PROGRESS_TIMEOUT_US: Final = 30 * SECOND  # a hundred election timeouts
_SHORT_WAIT_US: Final = SECOND
_EVENTS_PER_POLL: Final = 6
_EXPECTED_ERRORS: Final = ("disk full", "memory full", "RECOVERY", "RAFT FOUND", "repair:")


class TurnRecorder(EventRecorder):
    """An event recorder that classifies each turn (one iteration of a server's event loop).
    A turn's signature is the set of the kinds of I/O that the server requested in it.

    Attributes:
        last_process: The name of the process that took the last turn.
        last_signature: The signature of that turn.
        expected_errors: The beginnings of the errors that the injected faults may make servers log.
    """

    def __init__(self, journal: Journal) -> None:
        super().__init__(journal)
        self.last_process = ""
        self.last_signature: frozenset[object] = frozenset()
        self.expected_errors: tuple[str, ...] = _EXPECTED_ERRORS
        self._signature: set[object] = set()

    def on_action(self, process: Process, action: world.ServerEvent | world.ServerAction) -> None:
        """Record an I/O request (`order`) of a server, and add its kind to the turn's signature.

        The kind is the type of each operation of a disk job, the event name of a log line, or else
        the request's type. `on_event` is the base class's way to record any input or output.

        Raises:
            PropertyViolated: The server logs an error that no injected fault explains.
        """
        self.on_event(process, action)
        if type(action) is world.DiskJob:
            self._signature.update(map(type, action.steps))
        elif type(action) is world.LogLine:
            self._signature.add(action.event)
            if action.level is world.LogLevel.ERROR and not action.event.startswith(
                self.expected_errors
            ):
                raise PropertyViolated(NO_ERROR_LOGGED, f"{action}", node=process.name)
        else:
            self._signature.add(type(action))

    def after_turn(self, process: Process) -> None:
        """Publish the finished turn's process and signature, and start an empty signature."""
        self.last_process, self.last_signature = process.name, frozenset(self._signature)
        self._signature.clear()
        super().after_turn(process)


class WalkedCluster(ServerSystem):
    """A simulated cluster that a walk can form at its start and heal at its end.

    Attributes:
        has_delayed_messages: Whether a fault may have held up messages between running servers.
    """

    server_operator: RecklessOperator
    has_delayed_messages = False
    _operator_kind = RecklessOperator
    _quorum_only_probability = 0.5

    def __init__(
        self, scenario: ServerScenario, system: SystemUnderTest = KEYS_AND_VALUES, *, traced: bool
    ) -> None:
        super().__init__(scenario, system, traced=traced)
        self._progress_timeout_us = _PROGRESS_TIMEOUT_US

    def run_until(self, is_reached: Callable[[], bool], failure_text: str) -> None:
        """Run until `is_reached()`. Most waits are short, and need no measuring of progress."""
        step, short_wait_end = self.scheduler.step, self.scheduler.now + _SHORT_WAIT_US
        while not is_reached():
            if self.scheduler.now > short_wait_end:
                super().run_until(is_reached, failure_text)
                return
            for _ in range(_EVENTS_PER_POLL):
                step()

    def leaders(self) -> Sequence[ServerMachine]:
        """Return the machines that believe that they lead."""
        return [machine for machine in self.cluster.machines if machine.is_leader]

    def isolation_of(self, machine: ServerMachine, for_us: Micros) -> faults.CutLinks:
        """Return the fault that cuts a machine off from all others, but not from its clients."""
        machines = self.cluster.machines
        mask = 1 << machines.index(machine)
        return faults.CutLinks(mask, (1 << len(machines)) - 1 - mask, one_way=False, for_us=for_us)

    def form_cluster(self) -> None:
        """Run the simulation until all nodes have joined the cluster."""
        self.run_until(lambda: self.operator.is_idle, "no cluster is formed")

    def bootstrap_without_last_node(self) -> None:
        """Keep the last node down until RAFT FOUND WITHOUT has created the cluster.

        Do nothing unless each node's -join lists all nodes, and the others are a majority. The
        operator first names the wrong nodes: an unknown one, a majority, or one that is running.

        Raises:
            PropertyViolated: They create it unasked, although the silent node could have data.
        """
        *early_machines, late_machine = self.cluster.machines
        if not self.cluster.scenario.join_lists_all_nodes or len(early_machines) <= 1:
            return
        self.cluster.kill(late_machine)
        addresses = self.cluster.addresses
        for wrong_addresses in (f"{late_machine.host}:1", " ".join(addresses[1:]), addresses[1]):
            self._run_for(_SHORT_WAIT_US // 3)
            command = f"RAFT FOUND WITHOUT {wrong_addresses}"
            self.server_operator.send_expecting_rejection(early_machines[0], command)
        self.run_until(lambda: self.server_operator.has_no_pending_change, "no reply to RAFT FOUND")
        if self.leaders():
            explanation = f"a cluster is created although {late_machine.name} has never responded"
            raise PropertyViolated(ONE_CLUSTER, explanation)
        cancel = self.server_operator.send_command(
            [early_machines[0].client_address],
            (b"RAFT", b"FOUND", b"WITHOUT", late_machine.client_address.encode()),
            lambda reply: reply == OK,
            lambda _: None,
        )
        self.run_until(lambda: bool(self.leaders()), "RAFT FOUND WITHOUT creates no cluster")
        cancel()
        self.cluster.start(late_machine)

    def heal_only_quorum(self) -> bool:
        """Sometimes heal just a quorum, and keep the others faulty. Return whether that was done.

        In either case, stop destroying quorums and upgrade any old node. No node may join or leave
        from now on.
        """
        rng = stream(self.scenario.seed, "ending")
        self.operator.lose_quorum(())  # no victims: cancel any pending loss of quorum
        self.cluster.upgrade()
        if self.cluster.scenario.older_level:
            return False  # newer commands are rightly rejected until the upgraded node is back
        if names := self._choose_quorum(rng):
            self.has_delayed_messages = True
            self.nemesis.heal_quorum(names, rng)
        return bool(names)

    def heal(self) -> None:
        """End all faults, upgrade any old node, and wait for a forced recovery or a move to end."""
        self.operator.lose_quorum(())  # no victims: cancel any pending loss of quorum
        self.cluster.upgrade()
        self.nemesis.heal_all()
        self.run_until(lambda: not self.operator.is_recovering, "the survivors do not recover")
        self.run_until(
            lambda: not self.server_operator.is_moving_host, "a node's new host is not recorded"
        )

    @property
    def has_installed_snapshot(self) -> bool:
        """True if a node has skipped log entries, and with them the replies to its own writes."""
        return CoveragePoint.SNAPSHOT_INSTALLED.title in self.cluster.checker_set.coverage.counts

    def settle(self) -> None:
        """Wait until all repairs have ended, and all machines have applied the whole log."""
        self.run_until(self._have_repairs_ended, "a server does not repair its data")
        self._await_agreement()

    def _have_repairs_ended(self) -> bool:
        """Return whether no server is being repaired, or has damage that it should have found.

        Undetected damage counts only if the periodic check of the files runs within the test's
        time.
        """
        if not self.cluster.scenario.repairs:
            return True
        checks_files_soon = file_check.FILE_CHECK_INTERVAL_US < _PROGRESS_TIMEOUT_US
        return not any(
            machine.needs_repair if checks_files_soon else machine.is_under_repair
            for machine in self.cluster.machines
        )

    def _check_memory(self, number: int) -> None:
        """Skip the periodic memory check: it is slow, and a walk is too short to fill a node."""


class WalkedServers(WalkedCluster):
    """Key-value servers without clients of their own."""

    def _start_clients(self) -> None:
        """Start none: the walk's steps send the requests."""

    @property
    def shards(self) -> Sequence[Shard]:
        """The shards of the cluster: a single one, since this cluster never splits."""
        return self._only_shard

    @cached_property
    def _only_shard(self) -> Sequence[Shard]:
        """The value of `shards`, which the reference model needs after every change of a node."""
        return [Shard("the only shard", self.cluster.checker_set)]

    def _run_final_checks(self) -> None:
        """Fail unless each node's data equals that of the reference state machine at its index."""
        for machine in self.cluster.machines:
            _, node = machine.process_and_incarnation
            store = node.server.status.store
            assert store is not None, "these servers have keys"
            safety = node.connection_checker.checkers.safety
            safety.check_content(node, node.status.last_applied, b"".join(store.snapshot()))

    def check_settled(self, *, waits_for_memory: bool) -> None:
        """Check the nodes' data, and optionally that idle nodes free their memory."""
        self._run_final_checks()
        if waits_for_memory:
            self._check_idle_memory()


class WalkedShards(WalkedServers, ShardedSystem):
    """Key-value servers of which some will be split off."""

    _has_begun_splitting = False

    @property
    def shards(self) -> Sequence[Shard]:
        return self.cluster.shards

    def form_cluster(self) -> None:
        """Run the simulation until all nodes, including those to be split off, have joined."""
        self.run_until(self._have_all_joined, "the nodes do not join")

    @property
    def is_waiting_for_split(self) -> bool:
        """True if a split is still to come, but no leader has made any member a splitting one."""
        return bool(self.nemesis.pending_splits) and not any(
            incarnation.status.configuration.splitting
            for _, incarnation in (leader.process_and_incarnation for leader in self.leaders())
        )

    def begin_splitting(self) -> None:
        """Request the scenario's splits, each until it succeeds."""
        if not self._has_begun_splitting:
            self._has_begun_splitting = True
            self.nemesis.start_plan()

    def heal(self) -> None:
        """End all faults, and run the simulation until all planned splits have succeeded."""
        super().heal()
        self.begin_splitting()
        self.run_until(lambda: not self.nemesis.pending_splits, "RAFT SPLIT does not return OK")


class WalkedPrograms(WalkedCluster):
    """Servers that are embedded in programs, which make requests all the time."""

    history: list[HistoryEntry]
    _clients: Sequence[Client[Any, Any]]

    def _start_clients(self) -> None:
        """Start none yet: with tiny limits, a node may be unable to join under load."""
        self.history, self._clients = [], ()

    def start_programs(self) -> None:
        """Start the programs' workloads, which `_start_clients` has postponed."""
        super()._start_clients()  # type: ignore[safe-super]  # a subclass's other base has it

    def finish_walk(self) -> None:
        """Heal the cluster. Then it must make progress, answer all requests, and converge."""
        self.heal()
        self._await_progress()
        self._stop_clients()
        self.run_until(self._are_clients_answered, "requests are not answered")
        self._run_final_checks()


class WalkedMachines(WalkedPrograms, MachineSystem):
    """Programs that replicate a state machine."""


class WalkedObjects(WalkedPrograms, ObjectSystem):
    """Programs that replicate an object."""

    def _start_clients(self) -> None:
        """Start no client yet, but set the reference model that the replicas must match."""
        super()._start_clients()
        self.cluster.checker_set.safety.set_reference(ReferenceObject)
