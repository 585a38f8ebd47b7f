"""Clusters of servers that are embedded in programs, and replicate a state machine or an object."""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, cast

from leto.machine import StateMachine
from leto.raft import Config
from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.raft.types import Index, Micros
from leto.server.program import NotDone, NotLeader, ObjectMachine, Unknown
from leto.server.program.checksum_exchange import VOTE_TIMEOUT_US
from leto.server.world import ClockTicked
from leto_sim.faults import LEADER, CorruptResults
from leto_sim.runs.answers import Answer, MaybeApplied, NotApplied
from leto_sim.runs.clients import ClientGroup
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.workload_clients import WorkloadClients
from leto_sim.systems.servers.clients.object_clients import ConnectedPrograms
from leto_sim.systems.servers.clients.objects import Callers, ReferenceObject
from leto_sim.systems.servers.clients.program_clients import (
    ProgramClient,
    ProgramClientPool,
    outcome_of_result,
)
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.system import NODES_TO_OUTVOTE_ONE, ServerSystem
from leto_sim.systems.servers.user_machine import commands_in
from leto_sim.workloads import Propose
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.exemptions import Exemption
from leto_sim.world.randomness import stream
from leto_sim.world.scenario import evolve_nested

_TRAILING_ENTRIES: Final = 10  # entries kept in the log after a snapshot
_LAG_MAX_US: Final = VOTE_TIMEOUT_US // 2  # the other half is for committing the vote


class _Programs(WorkloadClients):
    """The programs that send a workload through their embedded servers."""

    def __init__(self, system: ServerSystem, pool: ProgramClientPool) -> None:
        super().__init__(system, pool.history)
        self._pool = pool

    def start(self) -> None:
        names = [f"p{index + 1}" for index in range(self._pool.profile.clients)]
        self.paced_clients = [ProgramClient(name, self._pool) for name in names]
        for client in self.paced_clients:
            client.schedule_next()

    def await_progress(self) -> None:
        """Run until another entry is committed, unless the clients have never proposed one."""
        checkers = self._system.checkers
        commits_before = checkers.commits
        self._system.run_until(
            lambda: checkers.commits > commits_before or not self._pool.has_proposed,
            "nothing is committed",
        )

    def _are_answered(self) -> bool:
        return self._pool.is_idle and super()._are_answered()

    def _commands_in(self, data: bytes) -> Sequence[bytes]:
        return commands_in(data)


class _LaggingNodes:
    """The nodes that cannot vote on results in time: they are down, late, or skip entries."""

    def __init__(self, system: ServerSystem) -> None:
        self._system = system
        self._first_event = system.journal.events
        self._commits = deque[tuple[Micros, Index]]()  # the commit index at each recent poll
        self._names: set[str] = set()

    def poll(self) -> set[str]:
        """Return the names of the nodes that have lagged since this object was created."""
        system, now, due_index = self._system, self._system.scheduler.now, 0
        self._commits.append((now, system.checkers.committed_log.last.index))
        while self._commits[0][0] < now - _LAG_MAX_US:
            _, due_index = self._commits.popleft()
        for node in system.view.nodes:
            was_restored = system.journal.restored_at_event.get(node.name, 0) > self._first_event
            if was_restored or not node.is_running or node.last_applied < due_index:
                self._names.add(node.name)
        return self._names


class MachineSystem(ServerSystem):
    """Servers that replicate a user's state machine."""

    def __init__(
        self,
        scenario: ServerScenario,
        under_test: SystemUnderTest,
        **options: Any,  # noqa: ANN401 - those of `ServerSystem`
    ) -> None:
        """Create the servers, and programs that are like the scenario's Redis clients."""
        super().__init__(scenario, under_test, **options)
        workload, behaviour = scenario.workload, scenario.client_behaviour
        profile = ClientProfile(
            clients=workload.clients,
            keys=workload.keys,
            reads=workload.reads,
            burst_max=workload.pipeline_max,
            thinking_us=behaviour.think_us,
            patience_us=behaviour.patience_us,
        )
        self.client_pool = ProgramClientPool(self.cluster, self.under_test, profile)
        self.clients.append(_Programs(self, self.client_pool))

    def check_divergence_stops_node(self) -> bool:
        """Make the leader compute wrong results, and check that it stops.

        Call this while the clients work in a healed cluster. Only a majority that keeps up with the
        log can outvote the leader. If there is none to begin with, nothing is done. If it falls
        behind later, a follower may stop instead of the leader.

        Returns:
            Whether the run can continue. It cannot once the wrong results have prevailed.
        """
        cluster = self.cluster
        can_compare = (
            len(cluster.machines) >= NODES_TO_OUTVOTE_ONE and self.client_pool.has_proposed
        )
        if not (
            can_compare and self._do_all_follow_log() and cluster.is_fully_formed and cluster.leader
        ):
            return True
        leader = cluster.machine_of(cluster.leader)
        incarnations = [(machine, machine.incarnation) for machine in cluster.machines]
        followers = [each for each in cluster.machines if each is not leader and not each.may_stop]
        lagging = _LaggingNodes(self)
        self.nemesis.log_and_inject(CorruptResults(LEADER))

        def stopped_names() -> set[str]:
            return {each.name for each, first in incarnations if each.incarnation is not first}

        def is_decided() -> bool:
            vote_count = len(cluster.machines) - len(lagging.poll() | {leader.name})
            if vote_count > len(cluster.machines) // 2:
                return leader.name in stopped_names()
            for follower in followers:
                follower.may_stop = True
            return bool(stopped_names())

        self.run_until(is_decided, f"{leader.name}, whose results differ, does not stop")
        for follower in followers:
            follower.may_stop = False
        if stopped_names() != {leader.name}:
            self.journal.count_exemption(Exemption.LEADER_NOT_OUTVOTED)
        return leader.name in stopped_names()

    def _do_all_follow_log(self) -> bool:
        """Return whether the nodes keep up without snapshots, which have no results to compare."""
        if not self.await_catch_up():
            return False
        first_event = self.journal.events
        self.run_for(self.scenario.config.election_timeout_max_us)
        restored_at_event = self.journal.restored_at_event
        return all(event <= first_event for event in restored_at_event.values()) and all(
            # After a restore, a node's checksum is incomplete until the next check.
            cast("ObjectMachine", node.server.status.machine).result_checksum.has_seen_check
            for machine in self.cluster.machines
            if machine.name in restored_at_event and (node := machine.incarnation)
        )

    # --- Requests from a user's test, made through a node's embedded server ---

    def propose(self, name: str, command: bytes, on_result: Callable[[Answer], None]) -> None:
        """Propose a command at the named node, and pass its result or failure to `on_result`."""
        client_pool, reply_checker = self.client_pool, self.cluster.reply_checker
        process, incarnation = self.nemesis.machine(name).process_and_incarnation
        request_id = client_pool.begin_request(process)
        data = self.under_test.workload.encode(Propose(command), request_id)
        process.exit_callbacks.append(reply_checker.on_program_request(data))

        def on_done(result: bytes | NotDone) -> None:
            """Record the proposal's outcome, and pass its result or an exception to `on_result`."""
            client_pool.end_request(request_id)
            reply_checker.on_outcome(data, outcome_of_result(result))
            on_result(result if isinstance(result, bytes) else self._to_exception(result))

        process.exit_callbacks.append(partial(on_result, MaybeApplied(f"{name} ended")))
        incarnation.server.program.propose(data, on_done)
        process.deliver(ClockTicked())  # wake the server, so that it processes the request

    def read(self, name: str, on_result: Callable[[StateMachine | NotApplied], None]) -> None:
        """Read at the named node; pass its state machine, or the failure, to `on_result`."""
        client_pool, (process, incarnation) = (
            self.client_pool,
            self.nemesis.machine(name).process_and_incarnation,
        )
        request_id = client_pool.begin_request(process)

        def on_done(result: Readable | NotDone) -> None:
            """Pass the node's state machine to `on_result` if the read barrier has passed."""
            client_pool.end_request(request_id)
            if isinstance(result, Readable) and incarnation.user_state_machine is not None:
                on_result(incarnation.user_state_machine.wrapped)
            else:
                on_result(NotApplied(f"{name} cannot tell: {result}", None))

        incarnation.server.program.read(ReadPolicy.INDEX, on_done)
        process.deliver(ClockTicked())

    def _to_exception(self, failure: NotDone) -> NotApplied | MaybeApplied:
        """Convert a server's failure result into the exception that a user's test receives."""
        if isinstance(failure, Unknown):
            return MaybeApplied(str(failure))
        if not isinstance(failure, NotLeader):
            return NotApplied(str(failure))
        names = (
            machine.name
            for machine in self.cluster.machines
            if machine.client_address == failure.leader
        )
        return NotApplied("the node does not become the leader", next(names, None))


class _ObjectCallers(ClientGroup):
    """The programs that call the commands of a replicated object."""

    callers: Callers

    def __init__(self, system: ServerSystem) -> None:
        self._system = system

    def start(self) -> None:
        self.callers = Callers(self._system.cluster, stream(self._system.seed, "callers"))

    def await_progress(self) -> None:
        """Run until one more call has returned a result."""
        callers = self.callers
        count_before = callers.result_count
        self._system.run_until(lambda: callers.result_count > count_before, "no call succeeds")

    def stop(self) -> None:
        self.callers.is_over = True

    def await_answers(self) -> None:
        """Run while calls return, or while the node that is furthest behind catches up.

        A call has no timeout, and a node that has been cut off may have hundreds of them queued.
        """
        callers = self.callers

        def has_progressed(count_before: int, lag_before: int) -> bool:
            return (
                callers.is_idle or callers.result_count > count_before or self._lag() < lag_before
            )

        while not callers.is_idle:
            is_done = partial(has_progressed, callers.result_count, self._lag())
            self._system.run_until(is_done, "clients are not answered")

    def _lag(self) -> int:
        """Return the number of entries that one running node has applied, and another has not."""
        indexes = [node.last_applied for node in self._system.view.running]
        return max(indexes) - min(indexes) if indexes else 0

    def check(self) -> None:
        """Check each running node's object against the outcomes of all calls."""
        for machine in self._system.cluster.machines:
            if machine.incarnation is not None:
                self.callers.check(machine.incarnation)


class ObjectSystem(ServerSystem):
    """Servers that replicate an object."""

    def __init__(
        self,
        scenario: ServerScenario,
        under_test: SystemUnderTest,
        **options: Any,  # noqa: ANN401 - those of `ServerSystem`
    ) -> None:
        """Create the servers, with enough log entries kept after a snapshot."""
        # A node resubmits its open calls after each snapshot that it receives. Keep enough entries
        # after a snapshot that it can eventually catch up from the log.
        trailing = {
            "trailing_entries": _TRAILING_ENTRIES,
            "trailing_bytes": Config().trailing_bytes,
        }
        super().__init__(evolve_nested(scenario, {"config": trailing}), under_test, **options)
        self.checkers.safety.set_reference(ReferenceObject)
        self._hosts_programs = _ObjectCallers(self)
        self.clients.append(self._hosts_programs)

    def add_connected_programs(self) -> None:
        """Let programs that are no members use the object too. Call this before the start."""
        self.clients.append(ConnectedPrograms(self, lambda: self._hosts_programs.callers))

    def _check_idle_nodes(self) -> None:
        """Check nothing: the programs keep watching their objects, so no node is idle."""

    def compare_contents(self) -> None:
        """Compare nothing: the callers check each node's object against their calls."""
