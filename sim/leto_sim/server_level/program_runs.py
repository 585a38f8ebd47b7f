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
from leto_sim.faults import LEADER
from leto_sim.habits import Habits
from leto_sim.parts import Parts
from leto_sim.run import WorkloadRun
from leto_sim.scenario import changed
from leto_sim.server_level.objects import Callers, FoldedObject
from leto_sim.server_level.own_machine import commands_in
from leto_sim.server_level.program_clients import Clientele, ProgramClient, fate_of_answer
from leto_sim.server_level.run import ODD_ONE_OUT, ServerLevelRun
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.simulated_cluster import Answer, MaybeApplied, NotApplied
from leto_sim.workloads import Propose
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND

_TRAILING: Final = 10  # entries behind a snapshot


class MachineRun(WorkloadRun, ServerLevelRun):
    """A run with a user's machine."""

    def _employ(self) -> None:
        workload, manners = self._scenario.workload, self._scenario.manners
        habits = Habits(
            clients=workload.clients,
            keys=workload.keys,
            reads=workload.reads,
            burst_max=workload.pipeline_max,
            thinking_us=manners.think_us,
            patience_us=manners.patience_us,
        )
        self.clientele = Clientele(self.cluster, self.parts, habits)
        self.history = self.clientele.history
        self._clients = [
            ProgramClient(f"p{number + 1}", self.clientele) for number in range(habits.clients)
        ]
        for client in self._clients:
            client.think()

    def _await_progress(self) -> None:
        """Something is committed, if clients write anything."""
        panel, before = self.cluster.panel, self.cluster.panel.commits
        self.run_until(
            lambda: panel.commits > before or not self.clientele.has_proposed,
            "nothing is committed",
        )

    def _work_on(self) -> None:
        """The program of one host comes to other results: that host stops, also if it leads."""
        machines, rng = self.cluster.machines, stream(self._scenario.seed, "work")
        can_compare = len(machines) >= ODD_ONE_OUT and self.clientele.has_proposed
        # Without a majority that has caught up, a right host would stop.
        if not (can_compare and self.cluster.is_whole and self._catch_up()):
            return
        machine = self.nemesis.machine(self.nemesis.pick(LEADER) or rng.choice(self.names))
        life, machine.may_stop = machine.life, True
        if life is not None and life.own_machine is not None:
            life.own_machine.is_other = True
            self.run_until(
                lambda: machine.life is not life,
                f"{machine.name}, whose results differ, does not stop",
            )

    def _are_clients_answered(self) -> bool:
        return self.clientele.is_answered and super()._are_clients_answered()

    def _judge(self) -> None:
        super()._judge()
        self.cluster.promises.settle()

    def _commands_in(self, data: bytes) -> Sequence[bytes]:
        return commands_in(data)

    # --- requests by hand: calls of the program in whose process the server runs ------------

    def propose(self, name: str, command: bytes, answered: Callable[[Answer], None]) -> None:
        clientele, promises = self.clientele, self.cluster.promises
        process, life = self.nemesis.machine(name).running
        number = clientele.asked(process)
        data = self.parts.workload.encode(Propose(command), number)
        promises.asked(data)

        def told(answer: bytes | NotDone) -> None:
            clientele.answered(number)
            promises.told(data, fate_of_answer(answer))
            answered(answer if isinstance(answer, bytes) else self._failure(answer))

        process.at_end.append(partial(answered, MaybeApplied(f"{name} ended")))
        life.server.program.propose(data, told)
        process.tell(ClockTicked())  # the program's turn

    def read(self, name: str, told: Callable[[StateMachine | NotApplied], None]) -> None:
        clientele, (process, life) = self.clientele, self.nemesis.machine(name).running
        number = clientele.asked(process)

        def readable(answer: Readable | NotDone) -> None:
            clientele.answered(number)
            if isinstance(answer, Readable) and life.own_machine is not None:
                told(life.own_machine.machine)
            else:
                told(NotApplied(f"{name} cannot tell: {answer}", None))

        life.server.program.read(ReadPolicy.INDEX, readable)
        process.tell(ClockTicked())

    def _failure(self, failure: NotDone) -> NotApplied | MaybeApplied:
        if isinstance(failure, Unknown):
            return MaybeApplied(str(failure))
        if not isinstance(failure, NotLeader):
            return NotApplied(str(failure))
        names = (m.name for m in self.cluster.machines if m.client_address == failure.leader)
        return NotApplied("it does not lead", next(names, None))


class ObjectRun(ServerLevelRun):
    """A run with a replicated object."""

    def __init__(self, scenario: ServerScenario, parts: Parts, *, traced: bool = False) -> None:
        # A node repeats its open calls after each snapshot that it gets: that has to end.
        trailing = {"trailing_entries": _TRAILING, "trailing_bytes": Config().trailing_bytes}
        super().__init__(changed(scenario, {"config": trailing}), parts, traced=traced)

    def _employ(self) -> None:
        self.cluster.panel.safety.compare_with(FoldedObject)
        self._callers = Callers(self.cluster, stream(self._scenario.seed, "callers"))

    def _await_progress(self) -> None:
        answers = self._callers.answers
        self.run_until(lambda: self._callers.answers > answers, "no call is done")

    def _work_on(self) -> None:
        """A node starts again from a snapshot."""
        self._run_for(SECOND)
        self.nemesis.take_snapshot(self.names[0])
        self._run_for(SECOND)
        self.nemesis.crash(self.names[0])
        self.nemesis.heal_all()

    def _stop_clients(self) -> None:
        self._callers.is_over = True

    def _are_clients_answered(self) -> bool:
        return self._callers.is_answered

    def compare_contents(self) -> None:
        for machine in self.cluster.machines:
            if machine.life is not None:
                self._callers.judge(machine.life)

    def _judge(self) -> None:
        self._await_agreement()
        self.compare_contents()
