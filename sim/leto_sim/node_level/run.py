"""A simulation run of bare Raft nodes (the node level), and its clients. Faults are injected first;
then the cluster is healed and must make progress. See `leto_sim.runs.run` for the phases.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import attrs

from leto.machine import StateMachine
from leto.raft.actions import Committed, Outcome, Readable, Refused
from leto.raft.events import CommandsProposed, Proposal, ReadPolicy, ReadRequested
from leto.raft.types import NodeId
from leto_sim.checkers.liveness import LivenessChecker, has_converged
from leto_sim.checkers.memory import IdleMemoryCheck, check_busy_memory, make_idle_check
from leto_sim.faults import LEADER, ChangeMembers
from leto_sim.node_level.cluster import Cluster
from leto_sim.node_level.nemesis import Nemesis
from leto_sim.node_level.network import CALM_NETWORK
from leto_sim.node_level.operator import NodeOperator
from leto_sim.node_level.process import OutcomeListener, Process
from leto_sim.node_level.scenario import Scenario, draw_scenario
from leto_sim.runs.answers import Answer, MaybeApplied, NotApplied
from leto_sim.runs.cluster_system import WorkloadSystem
from leto_sim.runs.level import Level
from leto_sim.runs.run import TimedRun
from leto_sim.runs.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.workloads import HistoryEntry, Propose, Query
from leto_sim.workloads.client import Client, OpenRequest
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

_NO_CLIENTS: Final = ClientProfile(clients=0)
_ELECTIONS_TO_RECOVER: Final = 30  # in election timeouts; generous, because settings are extreme
_CLIENT_TIMEOUTS_TO_RECOVER: Final = 3  # client timeouts that may be wasted on an unresponsive node
_SNAPSHOT_TIME_FACTOR: Final = 15  # times the mean; only one snapshot in three million takes longer
_HEALTHY_EVENTS_MAX: Final = 1_500  # events for which the cluster's stability is observed


class NodeClient(Client[Process, NodeId]):
    """A simulated client that passes proposals and reads directly to a node's process."""

    def __init__(self, cluster: Cluster, client_index: int, history: list[HistoryEntry]) -> None:
        """Create a client that records operations in `history`; schedule its first request.

        Reads with one of `_stale_policies` may return old data, so their results are not checked.
        """
        name, rng = f"c{client_index + 1}", stream(cluster.seed, "client", client_index)
        workload, profile = cluster.system.workload, cluster.scenario.client_profile
        super().__init__(name, cluster.scheduler, workload, profile, rng, history)
        self._cluster = cluster
        self._stale_policies = {ReadPolicy.STALE}
        if cluster.scenario.breaks_clock_bound:  # clock errors exceed what leases tolerate
            self._stale_policies.add(ReadPolicy.LEASE)
        self.schedule_next()

    def _choose_node(self, requests: Sequence[OpenRequest]) -> Process | None:
        """Choose the known leader or a random live node; return None if all nodes are down.

        Writes always prefer the leader, and reads do so with the probability `loyalty`.
        """
        live_processes = self._cluster.live_processes
        if not live_processes:
            return None
        # Reads may go to any node, which tests that a deposed leader does not serve them.
        wants_leader = not requests[0].is_read or self._rng.random() < self._profile.loyalty
        if self._leader is not None and wants_leader:
            leader = self._cluster.process_of(self._leader)
            if leader is not None:
                return leader
        return self._rng.choice(live_processes)

    def _send(self, node: Process, requests: Sequence[OpenRequest]) -> None:
        """Propose all writes as one batch, then submit each read."""
        proposals: list[Proposal] = []
        listeners: dict[int, OutcomeListener] = {}
        for request in requests:
            if not request.is_read:
                request_id = request.attempt_id = self._cluster.new_request_id()
                proposals.append(Proposal(request_id, self._encode(request, request_id)))
                listeners[request_id] = partial(self._on_outcome, request, request_id, node)
        if proposals:
            node.request(CommandsProposed(tuple(proposals)), listeners)
        for request in requests:
            if request.is_read:
                request_id = request.attempt_id = self._cluster.new_request_id()
                listener = partial(self._on_outcome, request, request_id, node)
                node.request(ReadRequested(request_id, self._draw_policy()), {request_id: listener})

    def _draw_policy(self) -> ReadPolicy:
        """Choose a lease, stale or read-index read, with the profile's probabilities."""
        random_fraction = self._rng.random()
        if random_fraction < self._profile.lease_reads:
            return ReadPolicy.LEASE
        is_stale = random_fraction >= 1 - self._profile.stale_reads
        return ReadPolicy.STALE if is_stale else ReadPolicy.INDEX

    def _on_outcome(
        self, request: OpenRequest, request_id: int, process: Process, outcome: Outcome | None
    ) -> None:
        """Complete, retry or abandon a request, according to the outcome of one attempt.

        `request_id` identifies the attempt, and `outcome` is None if the process ended first.
        `_settle` completes the request in the history, with its time, result and log index if
        given. `_give_up` records that a write's outcome is unknown.
        """
        if request.is_settled:
            return  # the client has already timed out
        if request_id != request.attempt_id and not isinstance(outcome, Committed):
            return  # a newer attempt is in flight
        now, runner = self._scheduler.now, process.machine_runner
        match outcome:
            case Refused(leader=leader):
                # Forget a leader that refuses, because it may have been replaced.
                self._leader = leader if leader != process.node_id else None
                self._retry_later([request])
            case Committed(id=entry):
                self._leader = process.node_id
                self._settle(request, now, runner.results.get(entry.index), entry.index)
            case Readable(policy=policy) if policy in self._stale_policies:
                self._settle(request)  # may be stale, so the history records no result
            case Readable() if isinstance(request.request, Query):
                self._settle(
                    request, now, request.request.answer(process.machine), runner.last_applied
                )
            case _ if request.is_read:
                self._retry_later([request])
            case _:
                self._give_up(request)


class CoreSystem(WorkloadSystem):
    """A simulation run of Raft cores with simulated clients."""

    level = "node"
    _extensions_max = 20  # high, because endless elections also keep writing to disk

    def __init__(
        self, scenario: Scenario, parts: SystemUnderTest = REGISTERS, *, traced: bool = False
    ) -> None:
        """Set up the cluster and its clients. `parts` has the state machine and workload.

        If the scenario sets `heals_core_only`, only a quorum is healed at first. The healed cluster
        must make progress within `_progress_timeout_us`, which allows for several elections, client
        timeouts (`habits.patience_us`) and a slow snapshot.
        """
        self._quorum_only_probability = float(scenario.heals_core_only)
        self._progress_timeout_us = _ELECTIONS_TO_RECOVER * scenario.config.election_timeout_max_us
        self._progress_timeout_us += (
            _CLIENT_TIMEOUTS_TO_RECOVER * scenario.client_profile.patience_us
        )
        self._progress_timeout_us += _SNAPSHOT_TIME_FACTOR * scenario.snapshot_us
        self.cluster = Cluster(scenario, parts, traced=traced)
        operator = NodeOperator(self.cluster)
        super().__init__(self.cluster, parts, Nemesis(self.cluster, operator), operator)
        self.history: list[HistoryEntry] = []
        self._clients = [
            NodeClient(self.cluster, client_index, self.history)
            for client_index in range(scenario.client_profile.clients)
        ]

    def propose(self, name: str, command: bytes, on_result: Callable[[Answer], None]) -> None:
        """Propose a command at the named node, and pass its result or failure to `on_result`."""
        process = self._process(name)
        request_id = self.cluster.new_request_id()

        def on_outcome(outcome: Outcome | None) -> None:
            match outcome:
                case Committed(id=entry):
                    on_result(process.machine_runner.results[entry.index])
                case Refused(refusal=refusal, leader=leader):
                    leader_name = None if leader is None else self.cluster.name_of(leader)
                    on_result(NotApplied(refusal.value, leader_name))
                case _:
                    on_result(MaybeApplied(f"{name} stopped or lost its leadership"))

        entry_data = self.under_test.workload.encode(Propose(command), request_id)
        process.request(
            CommandsProposed((Proposal(request_id, entry_data),)), {request_id: on_outcome}
        )

    def read(self, name: str, on_result: Callable[[StateMachine | NotApplied], None]) -> None:
        """Read at the named node; pass its state machine, or the failure, to `on_result`."""
        process = self._process(name)
        request_id = self.cluster.new_request_id()

        def on_outcome(outcome: Outcome | None) -> None:
            is_readable = isinstance(outcome, Readable)
            refused = NotApplied(f"{name} cannot serve the read: {outcome}", None)
            on_result(process.machine if is_readable else refused)

        process.request(ReadRequested(request_id), {request_id: on_outcome})

    def _process(self, name: str) -> Process:
        return next(process for process in self.cluster.live_processes if process.name == name)

    def _await_progress(self) -> None:
        """Run until an entry beyond the leader's current log is committed."""
        committed_log, leader = self.cluster.checker_set.committed_log, self.cluster.leader
        last_proposed_index = (
            committed_log.last.index if leader is None else leader.status.last_log.index
        )
        self.run_until(
            lambda: committed_log.last.index > last_proposed_index, "nothing is committed"
        )

    def _run_after_healing(self) -> None:
        """If the plan changed the membership, make each leader in turn remove itself.

        Each removal is combined with an address change (`moving`) of the member at `index`.
        """
        faults, operator = [item.fault for item in self.cluster.scenario.plan], self.operator
        has_membership_faults = any(isinstance(item, ChangeMembers) for item in faults)
        for index in range(len(self.cluster.live_processes) * has_membership_faults):
            self.run_until(
                lambda: operator.is_idle and bool(operator.stable_configuration),
                "the membership does not stabilize",
            )
            self.nemesis.inject(
                ChangeMembers(
                    joining=0,
                    learning=0,
                    leaving=(LEADER,),
                    demoted=(),
                    priorities=(),
                    moving=(index,),
                )
            )

    def _check_liveness(self) -> None:
        """Check that the healed cluster keeps a stable leader and commits in time.

        `slack_us` is the extra time that a commit may take. It depends on the state machine's delay
        (`machine_us`) and on the clients' profile. The check ends early after `_HEALTHY_EVENTS_MAX`
        events.
        """
        self.cluster.network.conditions = CALM_NETWORK
        if not self._await_catch_up():  # a new member may have to apply the entire log
            return
        scenario = self.cluster.scenario
        # Allow time to sync and apply, one by one, all entries that the clients may propose at
        # once. More than double it, because these durations are means and some are far longer.
        sync_us = scenario.disk.sync_least_us + scenario.disk.sync_tail_us
        entry_us = scenario.machine_us + 2 * sync_us + 4 * MS
        slack_us = (
            2 * scenario.client_profile.clients * scenario.client_profile.burst_max + 20
        ) * entry_us
        liveness_checker = LivenessChecker(self.cluster.checker_set, scenario.config, slack_us)
        last_event = self.journal.events + _HEALTHY_EVENTS_MAX
        self.run_until(
            lambda: liveness_checker.poll(self.cluster.leader) or self.journal.events > last_event,
            "no stable leader emerges",
        )

    def _describe_blockers(self) -> Iterable[str]:
        """Yield hints on why the cluster makes no progress, for the failure report."""
        requests, leader = self.cluster.checker_set.requests, self.cluster.leader
        yield from map(str, [*requests.open_requests.values()][:1])
        for (node_id, request_type), last_outcome in requests.last_answers.items():
            if leader and node_id == leader.node_id and isinstance(last_outcome, Refused):
                yield f"{node_id} rejected the last {request_type.__name__}: {last_outcome.refusal.name}"

    def _make_idle_check(self) -> IdleMemoryCheck:
        return make_idle_check(lambda: self.cluster.live_processes)

    def _are_clients_answered(self) -> bool:
        """Return whether no node has an unanswered request, and all clients are idle."""
        return (
            not self.cluster.checker_set.requests.open_requests and super()._are_clients_answered()
        )

    def _await_agreement(self) -> None:
        """Run until all members have the leader's term, log and configuration, fully applied."""
        super()._await_agreement()
        self.run_until(
            lambda: has_converged(self.cluster.leader, self.cluster.live_processes),
            "the members do not converge",
        )

    def _check_memory(self, number: int) -> None:
        """Check the memory bounds of one live node, chosen round-robin by the counter `number`."""
        if alive := self.cluster.live_processes:
            check_busy_memory(alive[number % len(alive)])


LEVEL: Final = Level(
    name=CoreSystem.level,
    scenario_type=Scenario,
    draw=draw_scenario,
    without_clients=lambda scenario: attrs.evolve(scenario, habits=_NO_CLIENTS),
    new_run=lambda scenario, parts, traced: TimedRun(CoreSystem(scenario, parts, traced=traced)),
)
