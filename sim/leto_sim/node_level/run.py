"""A run at node level: what its machines, clients and histories are (`leto_sim.run`)."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import attrs

from leto.machine import StateMachine
from leto.raft.actions import Committed, Outcome, Readable, Refused
from leto.raft.events import CommandsProposed, Proposal, ReadPolicy, ReadRequested
from leto.raft.types import NodeId
from leto_sim import clients
from leto_sim.checkers.liveness import LivenessChecker, has_converged
from leto_sim.checkers.memory import IdleMemoryCheck, check_busy_memory, make_idle_check
from leto_sim.client_profile import ClientProfile
from leto_sim.clients import OpenRequest
from leto_sim.faults import LEADER, Reshape
from leto_sim.levels import Level
from leto_sim.node_level.cluster import Cluster
from leto_sim.node_level.nemesis import Nemesis
from leto_sim.node_level.network import CALM_NETWORK
from leto_sim.node_level.operator import NodeOperator
from leto_sim.node_level.process import OutcomeListener, Process
from leto_sim.node_level.scenario import Scenario, draw_scenario
from leto_sim.run import WorkloadRun
from leto_sim.simulated_cluster import Answer, MaybeApplied, NotApplied
from leto_sim.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.workloads import HistoryEntry, Propose, Query
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

_NO_CLIENTS: Final = ClientProfile(clients=0)
_ELECTIONS_TO_RECOVER: Final = 30  # election timeouts: many, since the settings are extreme
_CLIENT_TIMEOUTS_TO_RECOVER: Final = (
    3  # whole patiences of theirs, spent on a node that says nothing
)
_SNAPSHOT_TIME_FACTOR: Final = 15  # times the mean: one in three million takes longer to be written
_HEALTHY_EVENTS_MAX: Final = 1_500  # in which a cluster has to prove healthy


class Client(clients.Client[Process, NodeId]):
    def __init__(self, cluster: Cluster, number: int, history: list[HistoryEntry]) -> None:
        name, rng = f"c{number + 1}", stream(cluster.seed, "client", number)
        workload, habits = cluster.system.workload, cluster.scenario.habits
        super().__init__(name, cluster.scheduler, workload, habits, rng, history)
        self._cluster = cluster
        self._stale_policies = {ReadPolicy.STALE}
        if cluster.scenario.breaks_clock_bound:  # clocks err more than leases allow
            self._stale_policies.add(ReadPolicy.LEASE)
        self.schedule_next()

    def _choose_node(self, requests: Sequence[OpenRequest]) -> Process | None:
        alive = self._cluster.live_processes
        if not alive:
            return None
        # Any node may be asked to read; to ask an old leader puts it to the test.
        wants_leader = not requests[0].is_read or self._rng.random() < self._profile.loyalty
        if self._leader is not None and wants_leader:
            leader = self._cluster.process_of(self._leader)
            if leader is not None:
                return leader
        return self._rng.choice(alive)

    def _send(self, node: Process, requests: Sequence[OpenRequest]) -> None:
        proposals: list[Proposal] = []
        listeners: dict[int, OutcomeListener] = {}
        for one in requests:
            if not one.is_read:
                number = one.attempt_id = self._cluster.new_request_id()
                proposals.append(Proposal(number, self._encode(one, number)))
                listeners[number] = partial(self._on_outcome, one, number, node)
        if proposals:
            node.request(CommandsProposed(tuple(proposals)), listeners)
        for one in requests:
            if one.is_read:
                number = one.attempt_id = self._cluster.new_request_id()
                listener = partial(self._on_outcome, one, number, node)
                node.request(ReadRequested(number, self._draw_policy()), {number: listener})

    def _draw_policy(self) -> ReadPolicy:
        chance = self._rng.random()
        if chance < self._profile.lease_reads:
            return ReadPolicy.LEASE
        is_stale = chance >= 1 - self._profile.stale_reads
        return ReadPolicy.STALE if is_stale else ReadPolicy.INDEX

    def _on_outcome(
        self, one: OpenRequest, number: int, process: Process, outcome: Outcome | None
    ) -> None:
        if one.is_settled:
            return  # it lost its patience before
        if number != one.attempt_id and not isinstance(outcome, Committed):
            return  # it has asked again since
        now, replica = self._scheduler.now, process.machine_runner
        match outcome:
            case Refused(leader=leader):
                # A leader that refuses is asked no more: there may be another one by now.
                self._leader = leader if leader != process.node_id else None
                self._retry_later([one])
            case Committed(id=entry):
                self._leader = process.node_id
                self._settle(one, now, replica.results.get(entry.index), entry.index)
            case Readable(policy=policy) if policy in self._stale_policies:
                self._settle(one)  # as good as no answer, to the judge
            case Readable() if isinstance(one.request, Query):
                self._settle(one, now, one.request.answer(process.machine), replica.index)
            case _ if one.is_read:
                self._retry_later([one])
            case _:
                self._give_up(one)


class NodeLevelRun(WorkloadRun):
    level = "node"
    _extensions_max = 20  # elections without end store something each

    def __init__(
        self, scenario: Scenario, parts: SystemUnderTest = REGISTERS, *, traced: bool = False
    ) -> None:
        self._quorum_only_share = float(scenario.heals_core_only)
        self._progress_timeout_us = _ELECTIONS_TO_RECOVER * scenario.config.election_timeout_max_us
        self._progress_timeout_us += _CLIENT_TIMEOUTS_TO_RECOVER * scenario.habits.patience_us
        self._progress_timeout_us += _SNAPSHOT_TIME_FACTOR * scenario.snapshot_us
        self.cluster = Cluster(scenario, parts, traced=traced)
        operator = NodeOperator(self.cluster)
        super().__init__(self.cluster, parts, Nemesis(self.cluster, operator), operator)
        self.history: list[HistoryEntry] = []
        self._clients = [
            Client(self.cluster, number, self.history) for number in range(scenario.habits.clients)
        ]

    def propose(self, name: str, command: bytes, on_result: Callable[[Answer], None]) -> None:
        process = self._process(name)
        number = self.cluster.new_request_id()

        def settle(outcome: Outcome | None) -> None:
            match outcome:
                case Committed(id=entry):
                    on_result(process.machine_runner.results[entry.index])
                case Refused(refusal=refusal, leader=leader):
                    known = None if leader is None else self.cluster.name_of(leader)
                    on_result(NotApplied(refusal.value, known))
                case _:
                    on_result(MaybeApplied(f"{name} ended, or led no more"))

        data = self.system.workload.encode(Propose(command), number)
        process.request(CommandsProposed((Proposal(number, data),)), {number: settle})

    def read(self, name: str, on_result: Callable[[StateMachine | NotApplied], None]) -> None:
        process = self._process(name)
        number = self.cluster.new_request_id()

        def settle(outcome: Outcome | None) -> None:
            is_readable = isinstance(outcome, Readable)
            refused = NotApplied(f"{name} cannot tell: {outcome}", None)
            on_result(process.machine if is_readable else refused)

        process.request(ReadRequested(number), {number: settle})

    def _process(self, name: str) -> Process:
        return next(process for process in self.cluster.live_processes if process.name == name)

    def _await_progress(self) -> None:
        ledger, leader = self.cluster.checker_set.ledger, self.cluster.leader
        proposed = ledger.last.index if leader is None else leader.status.last_log.index
        self.run_until(lambda: ledger.last.index > proposed, "nothing is committed")

    def _run_after_healing(self) -> None:
        """Where members have changed, each leader now removes itself, while other members move."""
        faults, operator = [one.fault for one in self.cluster.scenario.plan], self.operator
        has_changed = any(isinstance(one, Reshape) for one in faults)
        for number in range(len(self.cluster.live_processes) * has_changed):
            self.run_until(
                lambda: operator.is_idle and bool(operator.stable_configuration),
                "members do not settle",
            )
            self.nemesis.inject(Reshape(0, 0, (LEADER,), (), (), moving=(number,)))

    def _check_liveness(self) -> None:
        self.cluster.network.conditions = CALM_NETWORK
        if not self._await_catch_up():  # a new member may have the whole log to apply
            return
        scenario = self.cluster.scenario
        # Each of all entries that clients may ask for at once, synced and applied on its own; twice
        # that and more, since these times are means, and some are far longer.
        sync_us = scenario.disk.sync_least_us + scenario.disk.sync_tail_us
        entry_us = scenario.machine_us + 2 * sync_us + 4 * MS
        slack_us = (2 * scenario.habits.clients * scenario.habits.burst_max + 20) * entry_us
        stability = LivenessChecker(self.cluster.checker_set, scenario.config, slack_us)
        until = self.journal.events + _HEALTHY_EVENTS_MAX
        self.run_until(
            lambda: stability.poll(self.cluster.leader) or self.journal.events > until,
            "no leader stays",
        )

    def _describe_blockers(self) -> Iterable[str]:
        requests, leader = self.cluster.checker_set.requests, self.cluster.leader
        yield from map(str, [*requests.open_requests.values()][:1])
        for (node_id, kind), last in requests.last_answers.items():
            if leader and node_id == leader.node_id and isinstance(last, Refused):
                yield f"{node_id} has refused its last {kind.__name__}: {last.refusal.name}"

    def _make_idle_check(self) -> IdleMemoryCheck:
        return make_idle_check(lambda: self.cluster.live_processes)

    def _are_clients_answered(self) -> bool:
        return (
            not self.cluster.checker_set.requests.open_requests and super()._are_clients_answered()
        )

    def _await_agreement(self) -> None:
        super()._await_agreement()
        self.run_until(
            lambda: has_converged(self.cluster.leader, self.cluster.live_processes),
            "the members do not converge",
        )

    def _check_memory(self, number: int) -> None:
        if alive := self.cluster.live_processes:
            check_busy_memory(alive[number % len(alive)])


LEVEL: Final = Level(
    name=NodeLevelRun.level,
    scenario_type=Scenario,
    draw=draw_scenario,
    without_clients=lambda scenario: attrs.evolve(scenario, habits=_NO_CLIENTS),
    default_system=lambda _: REGISTERS,
    new_run=NodeLevelRun,
)
