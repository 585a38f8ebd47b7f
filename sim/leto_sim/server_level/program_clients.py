"""Clients of a user's machine: the programs in whose processes the servers run.

A client calls the server in the process of the node that it has chosen (`leto.server.program`):
what dies with that process is never answered.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Final

from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.server import ReadMode
from leto.server.program import NotDone, NotLeader, Unknown
from leto.server.world import ClockTicked
from leto_sim.clients import Client, OpenRequest
from leto_sim.habits import Habits
from leto_sim.parts import Parts
from leto_sim.result import PropertyViolated
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.observer import ServerLife
from leto_sim.server_level.process import Process
from leto_sim.server_level.promises import Fate
from leto_sim.workloads import Query, Seen
from leto_sim.world.randomness import stream

ONE_ANSWER: Final = "exactly one answer to each request of a program"


class Clientele:
    def __init__(self, cluster: ServerCluster, parts: Parts, habits: Habits) -> None:
        self.history: list[Seen] = []
        self.cluster = cluster
        self.workload = parts.workload
        self.habits = habits
        is_leased = cluster.scenario.reads is ReadMode.LEASE
        self.policies = [ReadPolicy.INDEX, *([ReadPolicy.LEASE] if is_leased else [])]
        self.has_proposed = False
        self._numbers = count(1)
        self._owed: dict[int, Process] = {}  # by number

    @property
    def is_answered(self) -> bool:
        self._owed = {n: process for n, process in self._owed.items() if not process.has_ended}
        return not self._owed

    def asked(self, process: Process) -> int:
        number = next(self._numbers)
        self._owed[number] = process
        return number

    def answered(self, number: int) -> None:
        if self._owed.pop(number, None) is None:
            raise PropertyViolated(ONE_ANSWER, f"request {number} is answered twice")


class ProgramClient(Client[ServerMachine, str]):
    """One client. A leader is known by its address."""

    def __init__(self, name: str, clientele: Clientele) -> None:
        cluster, habits = clientele.cluster, clientele.habits
        rng = stream(cluster.scenario.seed, "program", name)
        workload, history = clientele.workload, clientele.history
        super().__init__(name, cluster.scheduler, workload, habits, rng, history)
        self._all = clientele

    def _choose(self, _requests: Sequence[OpenRequest]) -> ServerMachine | None:
        machines = [machine for machine in self._all.cluster.machines if machine.takes_part]
        wanted = [machine for machine in machines if machine.client_address == self._leader]
        if wanted and self._rng.random() < self._habits.loyalty:
            return wanted[0]
        return self._rng.choice(machines) if machines else None

    def _ask(self, node: ServerMachine, requests: Sequence[OpenRequest]) -> None:
        process, life = node.running
        program, promises = life.server.program, self._all.cluster.promises
        for one in requests:
            number = one.number = self._all.asked(process)
            told = partial(self._told, one, number, node)
            if one.is_read:
                program.read(self._rng.choice(self._all.policies), told)
                continue
            command = self._encoded(one, number)
            self._all.has_proposed = True
            promises.asked(command)
            program.propose(command, partial(self._answered, command, told, life))
        process.tell(ClockTicked())  # the program's turn

    def _answered(
        self,
        command: bytes,
        told: Callable[[bytes | NotDone], None],
        life: ServerLife,
        answer: bytes | NotDone,
    ) -> None:
        if life.own_machine is not None and life.own_machine.is_other:
            answer = Unknown("the program around this node is another one")
        self._all.cluster.promises.told(command, fate_of_answer(answer))
        told(answer)

    def _told(
        self,
        one: OpenRequest,
        number: int,
        machine: ServerMachine,
        answer: bytes | Readable | NotDone,
    ) -> None:
        self._all.answered(number)
        if one.is_settled or one.number != number:
            return  # it lost its patience before
        now, own = self._scheduler.now, machine.life and machine.life.own_machine
        match answer:
            case bytes():
                self._leader = machine.client_address
                self._settle(one, now, answer)
            case Readable() if own and isinstance(one.request, Query):
                self._settle(one, now, one.request.answer(own.machine))
            case Unknown() if not one.is_read:
                self._give_up(one)
            case _:
                if not one.is_read:
                    self._leader = answer.leader if isinstance(answer, NotLeader) else None
                self._try_later([one])


def fate_of_answer(answer: bytes | NotDone) -> Fate:
    if isinstance(answer, bytes):
        return Fate.ACKNOWLEDGED
    return Fate.UNKNOWN if isinstance(answer, Unknown) else Fate.REFUSED
