"""The clients of bare Raft nodes that send at their own pace."""

from collections.abc import Sequence
from functools import partial

from leto.raft.actions import Committed, Outcome, Readable, Refused
from leto.raft.events import CommandsProposed, Proposal, ReadPolicy, ReadRequested
from leto.raft.types import NodeId
from leto_sim.runs.workload_clients import WorkloadClients
from leto_sim.systems.cores.cluster import CoreCluster
from leto_sim.systems.cores.process import CoreProcess, OutcomeListener
from leto_sim.systems.cores.system import CoreSystem
from leto_sim.workloads import HistoryEntry, Query
from leto_sim.workloads.client import Client, OpenRequest
from leto_sim.world.randomness import stream


class NodeClient(Client[CoreProcess, NodeId]):
    """A simulated client that passes proposals and reads directly to a node's process."""

    def __init__(
        self, cluster: CoreCluster, client_index: int, history: list[HistoryEntry]
    ) -> None:
        """Create a client that records operations in `history`; schedule its first request.

        Reads with one of `_stale_policies` may return old data, so their results are not checked.
        """
        name, rng = f"c{client_index + 1}", stream(cluster.seed, "client", client_index)
        workload, profile = cluster.system.workload, cluster.scenario.client_profile
        super().__init__(name, cluster.scheduler, workload, profile, rng, history)
        self.stamps_calls = cluster.system.advances_time
        self._cluster = cluster
        self._stale_policies = {ReadPolicy.STALE}
        if cluster.scenario.breaks_clock_bound:  # clock errors exceed what leases tolerate
            self._stale_policies.add(ReadPolicy.LEASE)
        self.schedule_next()

    def _choose_node(self, requests: Sequence[OpenRequest]) -> CoreProcess | None:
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

    def _send(self, node: CoreProcess, requests: Sequence[OpenRequest]) -> None:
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
        self, request: OpenRequest, request_id: int, process: CoreProcess, outcome: Outcome | None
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


class PacedClients(WorkloadClients):
    """The clients of a scenario's profile."""

    def __init__(self, system: CoreSystem) -> None:
        super().__init__(system, [])
        self._cluster = system.cluster

    def start(self) -> None:
        indexes = range(self._cluster.scenario.client_profile.clients)
        self.paced_clients = [NodeClient(self._cluster, index, self.history) for index in indexes]

    def await_progress(self) -> None:
        """Run until an entry beyond the leader's current log is committed."""
        committed_log, leader = self._cluster.checker_set.committed_log, self._cluster.leader
        last_proposed_index = (
            committed_log.last.index if leader is None else leader.status.last_log.index
        )
        self._system.run_until(
            lambda: committed_log.last.index > last_proposed_index, "nothing is committed"
        )
