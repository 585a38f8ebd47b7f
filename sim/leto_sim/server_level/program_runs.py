"""Runs whose clients are programs: with a user's state machine, or with a replicated object."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from leto.machine import StateMachine
from leto.raft import Config
from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.server.program import NotDone, NotLeader, Unknown
from leto.server.world import ClockTicked
from leto_sim.client_profile import ClientProfile
from leto_sim.faults import LEADER
from leto_sim.run import WorkloadRun
from leto_sim.scenario import evolve_nested
from leto_sim.server_level.objects import Callers, ReferenceObject
from leto_sim.server_level.program_clients import (
    ProgramClient,
    ProgramClientPool,
    outcome_of_result,
)
from leto_sim.server_level.run import NODES_TO_OUTVOTE_ONE, ServerLevelRun
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.user_machine import commands_in
from leto_sim.simulated_cluster import Answer, MaybeApplied, NotApplied
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.workloads import Propose
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND

_TRAILING_ENTRIES: Final = 10  # entries behind a snapshot


class MachineRun(WorkloadRun, ServerLevelRun):
    """A run with a user's machine."""

    def _start_clients(self) -> None:
        workload, manners = self._scenario.workload, self._scenario.manners
        habits = ClientProfile(
            clients=workload.clients,
            keys=workload.keys,
            reads=workload.reads,
            burst_max=workload.pipeline_max,
            thinking_us=manners.think_us,
            patience_us=manners.patience_us,
        )
        self.client_pool = ProgramClientPool(self.cluster, self.system, habits)
        self.history = self.client_pool.history
        self._clients = [
            ProgramClient(f"p{number + 1}", self.client_pool) for number in range(habits.clients)
        ]
        for client in self._clients:
            client.schedule_next()

    def _await_progress(self) -> None:
        """Something is committed, if clients write anything."""
        panel, before = self.cluster.checker_set, self.cluster.checker_set.commits
        self.run_until(
            lambda: panel.commits > before or not self.client_pool.has_proposed,
            "nothing is committed",
        )

    def _run_after_healing(self) -> None:
        """The program of one host comes to other results: that host stops, also if it leads."""
        machines, rng = self.cluster.machines, stream(self._scenario.seed, "work")
        can_compare = len(machines) >= NODES_TO_OUTVOTE_ONE and self.client_pool.has_proposed
        # Without a majority that has caught up, a right host would stop.
        if not (can_compare and self.cluster.is_fully_formed and self._await_catch_up()):
            return
        machine = self.nemesis.machine(
            self.nemesis.resolve_victim(LEADER) or rng.choice(self.node_names)
        )
        life, machine.may_stop = machine.incarnation, True
        if life is not None and life.user_machine is not None:
            life.user_machine.returns_wrong_results = True
            self.run_until(
                lambda: machine.incarnation is not life,
                f"{machine.name}, whose results differ, does not stop",
            )

    def _are_clients_answered(self) -> bool:
        return self.client_pool.is_idle and super()._are_clients_answered()

    def _run_final_checks(self) -> None:
        super()._run_final_checks()
        self.cluster.reply_checker.check_acknowledged_applied()

    def _commands_in(self, data: bytes) -> Sequence[bytes]:
        return commands_in(data)

    # --- requests by hand: calls of the program in whose process the server runs ------------

    def propose(self, name: str, command: bytes, on_result: Callable[[Answer], None]) -> None:
        client_pool, promises = self.client_pool, self.cluster.reply_checker
        process, life = self.nemesis.machine(name).running
        number = client_pool.begin_request(process)
        data = self.system.workload.encode(Propose(command), number)
        promises.on_request(data)

        def told(answer: bytes | NotDone) -> None:
            client_pool.end_request(number)
            promises.on_outcome(data, outcome_of_result(answer))
            on_result(answer if isinstance(answer, bytes) else self._to_exception(answer))

        process.exit_callbacks.append(partial(on_result, MaybeApplied(f"{name} ended")))
        life.server.program.propose(data, told)
        process.deliver(ClockTicked())  # the program's turn

    def read(self, name: str, on_result: Callable[[StateMachine | NotApplied], None]) -> None:
        client_pool, (process, life) = self.client_pool, self.nemesis.machine(name).running
        number = client_pool.begin_request(process)

        def readable(answer: Readable | NotDone) -> None:
            client_pool.end_request(number)
            if isinstance(answer, Readable) and life.user_machine is not None:
                on_result(life.user_machine.machine)
            else:
                on_result(NotApplied(f"{name} cannot tell: {answer}", None))

        life.server.program.read(ReadPolicy.INDEX, readable)
        process.deliver(ClockTicked())

    def _to_exception(self, failure: NotDone) -> NotApplied | MaybeApplied:
        if isinstance(failure, Unknown):
            return MaybeApplied(str(failure))
        if not isinstance(failure, NotLeader):
            return NotApplied(str(failure))
        names = (m.name for m in self.cluster.machines if m.client_address == failure.leader)
        return NotApplied("it does not lead", next(names, None))


class ObjectRun(ServerLevelRun):
    """A run with a replicated object."""

    def __init__(
        self, scenario: ServerScenario, parts: SystemUnderTest, *, traced: bool = False
    ) -> None:
        # A node repeats its open calls after each snapshot that it gets: that has to end.
        trailing = {
            "trailing_entries": _TRAILING_ENTRIES,
            "trailing_bytes": Config().trailing_bytes,
        }
        super().__init__(evolve_nested(scenario, {"config": trailing}), parts, traced=traced)

    def _start_clients(self) -> None:
        self.cluster.checker_set.safety.set_reference(ReferenceObject)
        self._callers = Callers(self.cluster, stream(self._scenario.seed, "callers"))

    def _await_progress(self) -> None:
        answers = self._callers.result_count
        self.run_until(lambda: self._callers.result_count > answers, "no call is done")

    def _run_after_healing(self) -> None:
        """A node starts again from a snapshot."""
        self._run_for(SECOND)
        self.nemesis.take_snapshot(self.node_names[0])
        self._run_for(SECOND)
        self.nemesis.crash(self.node_names[0])
        self.nemesis.heal_all()

    def _stop_clients(self) -> None:
        self._callers.is_over = True

    def _are_clients_answered(self) -> bool:
        return self._callers.is_idle

    def compare_contents(self) -> None:
        for machine in self.cluster.machines:
            if machine.incarnation is not None:
                self._callers.check(machine.incarnation)

    def _run_final_checks(self) -> None:
        self._await_agreement()
        self.compare_contents()
