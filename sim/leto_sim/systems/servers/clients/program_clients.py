"""Simulated clients of a user's state machine: programs with an embedded server.

A client calls the server of its chosen node directly (`leto.server.program`). If that process dies,
its requests are never answered.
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
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.systems.servers.checks.reply_checker import RequestOutcome
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine
from leto_sim.systems.servers.observer import ServerIncarnation
from leto_sim.systems.servers.process import SansIoProcess
from leto_sim.workloads import HistoryEntry, Query
from leto_sim.workloads.client import Client, OpenRequest
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated

ONE_ANSWER: Final = "each request of an embedding program gets exactly one reply"


class ProgramClientPool:
    """The state that all program clients share: their history and their pending requests."""

    def __init__(
        self, cluster: ServerCluster, system: SystemUnderTest, profile: ClientProfile
    ) -> None:
        """Create an empty pool. Its clients choose among the read `policies` that are safe."""
        self.history: list[HistoryEntry] = []
        self.cluster = cluster
        self.workload, self.stamps_calls = system.workload, system.advances_time
        self.profile = profile
        is_leased = cluster.scenario.reads is ReadMode.LEASE
        self.policies = [ReadPolicy.INDEX, *([ReadPolicy.LEASE] if is_leased else [])]
        self.has_proposed = False
        self._request_ids = count(1)
        self._pending: dict[int, SansIoProcess] = {}  # by request ID

    @property
    def is_idle(self) -> bool:
        """True if no running process has an unanswered request. Forgets ended processes."""
        self._pending = {
            request_id: process
            for request_id, process in self._pending.items()
            if not process.has_ended
        }
        return not self._pending

    def begin_request(self, process: SansIoProcess) -> int:
        """Register a pending request at `process`, and return its new ID."""
        request_id = next(self._request_ids)
        self._pending[request_id] = process
        return request_id

    def end_request(self, request_id: int) -> None:
        """Mark a request as answered, and check that this is its first result."""
        if self._pending.pop(request_id, None) is None:
            raise PropertyViolated(ONE_ANSWER, f"request {request_id} is answered twice")


class ProgramClient(Client[ServerMachine, str]):
    """A client that submits proposals and reads. It identifies the leader by its address."""

    def __init__(self, name: str, client_pool: ProgramClientPool) -> None:
        """Create a client with its own random numbers, which shares the pool's history."""
        cluster, profile = client_pool.cluster, client_pool.profile
        rng = stream(cluster.scenario.seed, "program", name)
        workload, history = client_pool.workload, client_pool.history
        super().__init__(name, cluster.scheduler, workload, profile, rng, history)
        self.stamps_calls = client_pool.stamps_calls
        self._pool = client_pool

    def _choose_node(self, _requests: Sequence[OpenRequest]) -> ServerMachine | None:
        """Choose the known leader or a random active node; return None if there is none.

        `loyalty` is the probability of choosing the known leader.
        """
        machines = [machine for machine in self._pool.cluster.machines if machine.is_active]
        leaders = [machine for machine in machines if machine.client_address == self._leader]
        if leaders and self._rng.random() < self._profile.loyalty:
            return leaders[0]
        return self._rng.choice(machines) if machines else None

    def _send(self, node: ServerMachine, requests: Sequence[OpenRequest]) -> None:
        """Submit each request to the node's embedded server as a read or a proposal."""
        process, incarnation = node.process_and_incarnation
        program, reply_checker = incarnation.server.program, self._pool.cluster.reply_checker
        for request in requests:
            request_id = request.attempt_id = self._pool.begin_request(process)
            on_result = partial(self._on_result, request, request_id, node)
            if request.is_read:
                program.read(self._rng.choice(self._pool.policies), on_result)
                continue
            command = self._encode(request, request_id)
            self._pool.has_proposed = True
            process.exit_callbacks.append(reply_checker.on_program_request(command))
            program.propose(
                command, partial(self._on_proposal_result, command, on_result, incarnation)
            )
        process.deliver(ClockTicked())  # wake the server, so that it processes the requests

    def _on_proposal_result(
        self,
        command: bytes,
        on_result: Callable[[bytes | NotDone], None],
        incarnation: ServerIncarnation,
        result: bytes | NotDone,
    ) -> None:
        """Report a proposal's outcome to the reply checker, then pass it to `on_result`.

        Results from a node that deliberately computes wrong ones count as unknown.
        """
        if (
            incarnation.user_state_machine is not None
            and incarnation.user_state_machine.returns_wrong_results
        ):
            result = Unknown("this node deliberately computes wrong results")
        self._pool.cluster.reply_checker.on_outcome(command, outcome_of_result(result))
        on_result(result)

    def _on_result(
        self,
        request: OpenRequest,
        request_id: int,
        machine: ServerMachine,
        result: bytes | Readable | NotDone,
    ) -> None:
        """Complete, retry or abandon a request, according to the result of one attempt.

        `request_id` identifies the attempt, and `machine` is the host that answered it. `_settle`
        records the result in the history, and `_give_up` records that a write's outcome is unknown.
        """
        self._pool.end_request(request_id)
        if request.is_settled or request.attempt_id != request_id:
            return  # the client has already timed out or retried
        now, user_state_machine = (
            self._scheduler.now,
            machine.incarnation and machine.incarnation.user_state_machine,
        )
        match result:
            case bytes():
                self._leader = machine.client_address
                self._settle(request, now, result)
            case Readable() if user_state_machine and isinstance(request.request, Query):
                self._settle(request, now, request.request.answer(user_state_machine.wrapped))
            case Unknown() if not request.is_read:
                self._give_up(request)
            case _:
                if not request.is_read:
                    self._leader = result.leader if isinstance(result, NotLeader) else None
                self._retry_later([request])


def outcome_of_result(result: bytes | NotDone) -> RequestOutcome:
    """Classify a proposal's result as acknowledged, unknown or rejected."""
    if isinstance(result, bytes):
        return RequestOutcome.ACKNOWLEDGED
    return RequestOutcome.UNKNOWN if isinstance(result, Unknown) else RequestOutcome.REJECTED
