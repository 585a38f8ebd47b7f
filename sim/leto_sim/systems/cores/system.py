"""A cluster of bare Raft nodes, and what it must achieve once it is healed."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from leto.machine import StateMachine
from leto.raft.actions import Committed, Outcome, Readable, Refused
from leto.raft.events import CommandsProposed, Proposal, ReadRequested
from leto_sim.checkers.liveness import LivenessChecker, has_converged
from leto_sim.checkers.memory import IdleMemoryCheck, check_busy_memory, make_idle_check
from leto_sim.nemesis.cluster_view import NodeView
from leto_sim.runs.answers import Answer, MaybeApplied, NotApplied
from leto_sim.runs.cluster_system import ALL_CHECKS, ClusterSystem, SlowChecks
from leto_sim.runs.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.systems.cores.cluster import CoreCluster
from leto_sim.systems.cores.nemesis import CoreNemesis
from leto_sim.systems.cores.operator import NodeOperator
from leto_sim.systems.cores.process import CoreProcess
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.workloads import Propose
from leto_sim.world.time import MS

_ELECTIONS_TO_RECOVER: Final = 30  # in election timeouts; generous, because settings are extreme
_CLIENT_TIMEOUTS_TO_RECOVER: Final = 3  # client timeouts that may be wasted on an unresponsive node
_SNAPSHOT_TIME_FACTOR: Final = 15  # times the mean; only one snapshot in three million takes longer
_HEALTHY_EVENTS_MAX: Final = 1_500  # events for which the cluster's stability is observed


class CoreSystem(ClusterSystem):
    """Raft cores on simulated machines."""

    level = "node"
    _extensions_max = 20  # high, because endless elections also keep writing to disk

    def __init__(
        self,
        scenario: Scenario,
        under_test: SystemUnderTest = REGISTERS,
        *,
        traced: bool = False,
        slow_checks: SlowChecks = ALL_CHECKS,
        is_reckless: bool = False,
    ) -> None:
        """Create and start the nodes.

        With `is_reckless`, the membership also changes behind the operator's back, so some nodes
        may not be members in the end.
        """
        self.progress_timeout_us = (
            _ELECTIONS_TO_RECOVER * scenario.config.election_timeout_max_us
            + _CLIENT_TIMEOUTS_TO_RECOVER * scenario.client_profile.patience_us
            + _SNAPSHOT_TIME_FACTOR * scenario.snapshot_us
        )
        self.cluster = CoreCluster(scenario, under_test, traced=traced)
        self._is_reckless = is_reckless
        nemesis = CoreNemesis(self.cluster, NodeOperator(self.cluster))
        super().__init__(self.cluster, under_test, nemesis, slow_checks)
        self.heals_quorum_first = scenario.heals_core_only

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

    def _process(self, name: str) -> CoreProcess:
        return next(process for process in self.cluster.live_processes if process.name == name)

    # --- The ending ---

    def member_processes(self) -> list[CoreProcess]:
        """Return the running nodes that belong to the leader's configuration."""
        leader = self.cluster.leader
        return [
            process
            for process in self.cluster.running
            if leader is not None and leader.status.configuration.member(process.node_id)
        ]

    @property
    def _members(self) -> Sequence[NodeView]:
        if not self._is_reckless:
            return super()._members
        return [self.view.node(process.name) for process in self.member_processes()]

    def _await_pending_changes(self) -> None:
        """Wait for the answers to all requests so far, and for any hand-back.

        A later write could end a wait that would otherwise last forever, so this comes first.
        """
        requests = self.checkers.requests.open_requests
        earlier_ids = list(requests)
        self.run_until(
            lambda: not any(map(requests.__contains__, earlier_ids)), "requests are not answered"
        )
        if self.scenario.config.hand_back_after_us:
            self.run_until(
                self._leads_with_highest_priority, "the leadership is not transferred back"
            )

    def _leads_with_highest_priority(self) -> bool:
        """Return whether there is a leader, and no running voter has a higher priority."""
        leader = self.cluster.leader
        if leader is None:
            return False
        running_ids = [process.node_id for process in self.cluster.live_processes]
        priorities = {
            member.node_id: member.priority
            for member in leader.status.configuration.members
            if member.is_voter and member.node_id in running_ids
        }
        return priorities.get(leader.node_id) == max(priorities.values(), default=0)

    def _check_liveness(self) -> None:
        """Check that the healed cluster keeps a stable leader and commits in time.

        `slack_us` is the extra time that a commit may take. It depends on the state machine's delay
        (`machine_us`) and on the clients' profile. The check ends early after `_HEALTHY_EVENTS_MAX`
        events.
        """
        if self._is_reckless:
            self.settle()
        else:
            self.run_until(lambda: self.operator.is_idle, "a membership change does not finish")
        if not self.await_catch_up():  # a new member may have to apply the entire log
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
        return make_idle_check(self.member_processes)

    def settle(self) -> None:
        """Run until all is answered, and the members have the leader's log, fully applied."""
        cluster = self.cluster
        self.run_until(
            lambda: not self.checkers.requests.open_requests, "requests are not answered"
        )
        if not self._is_reckless:
            super().settle()
        self.run_until(
            lambda: has_converged(cluster.leader, cluster.live_processes),
            "the members do not converge",
        )

    def check_contents(self) -> None:
        """Check that the members compact their logs, and match each other and the reference."""
        self.run_until(self._have_members_compacted, "the members do not compact their logs")
        self.settle()
        super().check_contents()
        for process in self.member_processes():
            index, content = process.machine_runner.last_applied, process.machine.snapshot()
            self.checkers.safety.check_content(process, index, content)

    def _have_members_compacted(self) -> bool:
        """Return whether each member has deleted the entries that its snapshot replaces."""
        disks = [process.durable_state for process in self.member_processes()]
        return all(
            disk.snapshot is None or disk.log.before_log >= disk.snapshot.before_log
            for disk in disks
        )

    def _check_memory(self, number: int) -> None:
        """Check the memory bounds of one live node, chosen round-robin by the counter `number`."""
        if alive := self.cluster.live_processes:
            check_busy_memory(alive[number % len(alive)])
