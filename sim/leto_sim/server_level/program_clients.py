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
from leto_sim.client_profile import ClientProfile
from leto_sim.clients import Client, OpenRequest
from leto_sim.result import PropertyViolated
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.observer import ServerIncarnation
from leto_sim.server_level.process import Process
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.workloads import HistoryEntry, Query
from leto_sim.world.randomness import stream

ONE_ANSWER: Final = "exactly one answer to each request of a program"


class ProgramClientPool:
    def __init__(
        self, cluster: ServerCluster, parts: SystemUnderTest, habits: ClientProfile
    ) -> None:
        self.history: list[HistoryEntry] = []
        self.cluster = cluster
        self.workload = parts.workload
        self.profile = habits
        is_leased = cluster.scenario.reads is ReadMode.LEASE
        self.policies = [ReadPolicy.INDEX, *([ReadPolicy.LEASE] if is_leased else [])]
        self.has_proposed = False
        self._request_ids = count(1)
        self._pending: dict[int, Process] = {}  # by number

    @property
    def is_idle(self) -> bool:
        self._pending = {
            n: process for n, process in self._pending.items() if not process.has_ended
        }
        return not self._pending

    def begin_request(self, process: Process) -> int:
        number = next(self._request_ids)
        self._pending[number] = process
        return number

    def end_request(self, number: int) -> None:
        if self._pending.pop(number, None) is None:
            raise PropertyViolated(ONE_ANSWER, f"request {number} is answered twice")


class ProgramClient(Client[ServerMachine, str]):
    """One client. A leader is known by its address."""

    def __init__(self, name: str, client_pool: ProgramClientPool) -> None:
        cluster, habits = client_pool.cluster, client_pool.profile
        rng = stream(cluster.scenario.seed, "program", name)
        workload, history = client_pool.workload, client_pool.history
        super().__init__(name, cluster.scheduler, workload, habits, rng, history)
        self._pool = client_pool

    def _choose_node(self, _requests: Sequence[OpenRequest]) -> ServerMachine | None:
        machines = [machine for machine in self._pool.cluster.machines if machine.is_active]
        wanted = [machine for machine in machines if machine.client_address == self._leader]
        if wanted and self._rng.random() < self._profile.loyalty:
            return wanted[0]
        return self._rng.choice(machines) if machines else None

    def _send(self, node: ServerMachine, requests: Sequence[OpenRequest]) -> None:
        process, life = node.running
        program, promises = life.server.program, self._pool.cluster.reply_checker
        for one in requests:
            number = one.attempt_id = self._pool.begin_request(process)
            told = partial(self._on_result, one, number, node)
            if one.is_read:
                program.read(self._rng.choice(self._pool.policies), told)
                continue
            command = self._encode(one, number)
            self._pool.has_proposed = True
            promises.on_request(command)
            program.propose(command, partial(self._on_proposal_result, command, told, life))
        process.deliver(ClockTicked())  # the program's turn

    def _on_proposal_result(
        self,
        command: bytes,
        told: Callable[[bytes | NotDone], None],
        life: ServerIncarnation,
        answer: bytes | NotDone,
    ) -> None:
        if life.user_machine is not None and life.user_machine.returns_wrong_results:
            answer = Unknown("the program around this node is another one")
        self._pool.cluster.reply_checker.on_outcome(command, outcome_of_result(answer))
        told(answer)

    def _on_result(
        self,
        one: OpenRequest,
        number: int,
        machine: ServerMachine,
        answer: bytes | Readable | NotDone,
    ) -> None:
        self._pool.end_request(number)
        if one.is_settled or one.attempt_id != number:
            return  # it lost its patience before
        now, own = self._scheduler.now, machine.incarnation and machine.incarnation.user_machine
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
                self._retry_later([one])


def outcome_of_result(answer: bytes | NotDone) -> RequestOutcome:
    if isinstance(answer, bytes):
        return RequestOutcome.ACKNOWLEDGED
    return RequestOutcome.UNKNOWN if isinstance(answer, Unknown) else RequestOutcome.REJECTED
