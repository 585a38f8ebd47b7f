"""Simulation runs whose clients are programs with embedded servers, which replicate a user's state
machine or object. `run_until` fails the run with the given message if its condition is not reached
in time.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from leto.machine import StateMachine
from leto.raft import Config
from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.server.program import NotDone, NotLeader, Unknown
from leto.server.world import ClockTicked
from leto_sim.faults import LEADER
from leto_sim.runs.answers import Answer, MaybeApplied, NotApplied
from leto_sim.runs.cluster_system import WorkloadSystem
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.server_level.objects import Callers, ReferenceObject
from leto_sim.server_level.program_clients import (
    ProgramClient,
    ProgramClientPool,
    outcome_of_result,
)
from leto_sim.server_level.run import NODES_TO_OUTVOTE_ONE, ServerSystem
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.user_machine import commands_in
from leto_sim.workloads import Propose
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.randomness import stream
from leto_sim.world.scenario import evolve_nested
from leto_sim.world.time import SECOND

_TRAILING_ENTRIES: Final = 10  # entries kept in the log after a snapshot


class MachineSystem(WorkloadSystem, ServerSystem):
    """A server-level run that replicates a user's state machine."""

    def _start_clients(self) -> None:
        """Start the programs, with a client profile derived from the scenario's Redis workload.

        `patience_us` is the reply timeout of the scenario's Redis clients.
        """
        workload, behaviour = self._scenario.workload, self._scenario.client_behaviour
        profile = ClientProfile(
            clients=workload.clients,
            keys=workload.keys,
            reads=workload.reads,
            burst_max=workload.pipeline_max,
            thinking_us=behaviour.think_us,
            patience_us=behaviour.patience_us,
        )
        self.client_pool = ProgramClientPool(self.cluster, self.under_test, profile)
        self.history = self.client_pool.history
        self._clients = [
            ProgramClient(f"p{index + 1}", self.client_pool) for index in range(profile.clients)
        ]
        for client in self._clients:
            client.schedule_next()

    def _await_progress(self) -> None:
        """Run until another entry is committed, unless the clients have never proposed one."""
        checkers, commits_before = self.cluster.checker_set, self.cluster.checker_set.commits
        self.run_until(
            lambda: checkers.commits > commits_before or not self.client_pool.has_proposed,
            "nothing is committed",
        )

    def _run_after_healing(self) -> None:
        """Make one node, preferably the leader, compute wrong results, and check that it stops.

        Setting `may_stop` marks the exit as expected. The server has stopped once its host no
        longer has the same `incarnation`.
        """
        machines, rng = self.cluster.machines, stream(self._scenario.seed, "work")
        can_compare = len(machines) >= NODES_TO_OUTVOTE_ONE and self.client_pool.has_proposed
        # Without a majority that has caught up, a correct node could be the one to stop.
        if not (can_compare and self.cluster.is_fully_formed and self._await_catch_up()):
            return
        machine = self.nemesis.machine(
            self.nemesis.resolve_victim(LEADER) or rng.choice(self.node_names)
        )
        incarnation, machine.may_stop = machine.incarnation, True
        if incarnation is not None and incarnation.user_state_machine is not None:
            incarnation.user_state_machine.returns_wrong_results = True
            self.run_until(
                lambda: machine.incarnation is not incarnation,
                f"{machine.name}, whose results differ, does not stop",
            )

    def _are_clients_answered(self) -> bool:
        """Return whether every request of the programs has been answered."""
        return self.client_pool.is_idle and super()._are_clients_answered()

    def _run_final_checks(self) -> None:
        """Run the common final checks, and check that each acknowledged write was applied."""
        super()._run_final_checks()
        self.cluster.reply_checker.check_acknowledged_applied()

    def _commands_in(self, data: bytes) -> Sequence[bytes]:
        """Return the user's commands in a log entry's data."""
        return commands_in(data)

    # --- Requests from a user's test, made through a node's embedded server ---

    def propose(self, name: str, command: bytes, on_result: Callable[[Answer], None]) -> None:
        """Propose a command at the named node, and pass its result or failure to `on_result`."""
        client_pool, reply_checker = self.client_pool, self.cluster.reply_checker
        process, incarnation = self.nemesis.machine(name).process_and_incarnation
        request_id = client_pool.begin_request(process)
        data = self.under_test.workload.encode(Propose(command), request_id)
        reply_checker.on_request(data)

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


class ObjectSystem(ServerSystem):
    """A server-level run in which programs call the commands of a replicated object."""

    def __init__(
        self, scenario: ServerScenario, parts: SystemUnderTest, *, traced: bool = False
    ) -> None:
        """Set up a run of the system `parts`, with enough log entries kept after a snapshot."""
        # A node resubmits its open calls after each snapshot that it receives. Keep enough entries
        # after a snapshot that it can eventually catch up from the log.
        trailing = {
            "trailing_entries": _TRAILING_ENTRIES,
            "trailing_bytes": Config().trailing_bytes,
        }
        super().__init__(evolve_nested(scenario, {"config": trailing}), parts, traced=traced)

    def _start_clients(self) -> None:
        """Use a replicated object as the reference model, and start the programs' calls."""
        self.cluster.checker_set.safety.set_reference(ReferenceObject)
        self._callers = Callers(self.cluster, stream(self._scenario.seed, "callers"))

    def _await_progress(self) -> None:
        """Run until one more call has returned a result."""
        count_before = self._callers.result_count
        self.run_until(lambda: self._callers.result_count > count_before, "no call succeeds")

    def _run_after_healing(self) -> None:
        """Make one node take a snapshot, crash, and restart from it."""
        self._run_for(SECOND)
        self.nemesis.take_snapshot(self.node_names[0])
        self._run_for(SECOND)
        self.nemesis.crash(self.node_names[0])
        self.nemesis.heal_all()

    def _stop_clients(self) -> None:
        """Make the programs start no further calls."""
        self._callers.is_over = True

    def _are_clients_answered(self) -> bool:
        return self._callers.is_idle

    def compare_contents(self) -> None:
        """Check each running node's object against the outcomes of all calls."""
        for machine in self.cluster.machines:
            if machine.incarnation is not None:
                self._callers.check(machine.incarnation)

    def _run_final_checks(self) -> None:
        """Wait until the nodes agree, and check each node's object against the calls' outcomes."""
        self._await_agreement()
        self.compare_contents()
