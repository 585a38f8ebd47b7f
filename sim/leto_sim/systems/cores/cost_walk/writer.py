"""A client that writes at a steady pace, and fails the run if its writes stop for too long."""

from typing import Final

from leto.raft.actions import Committed, Outcome
from leto.raft.events import CommandsProposed, Proposal
from leto.raft.types import Micros
from leto_sim.runs.clients import ClientGroup
from leto_sim.systems.cores.system import CoreSystem
from leto_sim.workloads import Propose
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, format_duration

NO_OUTAGE: Final = "a healthy quorum never stops writes for an election timeout"
WRITE_INTERVAL_US: Final = 100 * MS


class SteadyWriter(ClientGroup):
    """A client that always knows the leader, and does not wait for its answers.

    Attributes:
        outage_max_us: The longest time without a committed write; None while that is not checked.
    """

    def __init__(self, system: CoreSystem, command_bytes: int) -> None:
        self.outage_max_us: Micros | None = None
        self._system = system
        self._command = Propose(bytes(command_bytes))
        self._committed_at: Micros = 0
        self._is_stopped = False

    def start(self) -> None:
        self._write()

    def on_faults_ended(self) -> None:
        self.outage_max_us = None  # the ending changes the network

    def await_progress(self) -> None:
        since = self._system.scheduler.now
        self._system.run_until(lambda: self._committed_at > since, "no write is committed")

    def stop(self) -> None:
        self._is_stopped = True

    def _write(self) -> None:
        """Check for an outage, propose one command at the leader, and schedule the next."""
        if self._is_stopped:
            return
        system, cluster = self._system, self._system.cluster
        outage_us = system.scheduler.now - self._committed_at
        if self.outage_max_us is not None and outage_us > self.outage_max_us:
            explanation = f"no write has been committed for {format_duration(outage_us)}"
            raise PropertyViolated(NO_OUTAGE, explanation)
        if (leader := cluster.leader) is not None:
            request_id = cluster.new_request_id()
            data = system.under_test.workload.encode(self._command, request_id)
            proposals = (Proposal(request_id, data),)
            leader.request(CommandsProposed(proposals), {request_id: self._on_outcome})
        system.scheduler.after(WRITE_INTERVAL_US, self._write)

    def _on_outcome(self, outcome: Outcome | None) -> None:
        if isinstance(outcome, Committed):
            self._committed_at = self._system.scheduler.now
