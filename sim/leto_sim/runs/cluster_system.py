"""The phases of a simulated run, for both bare Raft nodes and whole servers.

1. Fault phase: faults are injected while clients work.
2. Recovery phase: a permanently lost quorum is replaced by a forced recovery. Some runs then heal
   only a random quorum, which must make progress alone. Finally everything is healed, and the
   cluster must elect, commit, answer and converge within a bounded virtual time.
3. Final checks: the nodes' contents and the clients' history are checked.

Subclasses supply the machines, the clients and their histories: see `node_level.run` and
`server_level.level`.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from heapq import heappop
from itertools import pairwise
from random import Random
from typing import Any, Final

import attrs

from leto.machine import StateMachine
from leto.raft.configuration import Configuration, MemberRole
from leto.raft.status import Status
from leto.raft.types import Index, Micros, NodeId
from leto.resp import Reply
from leto_sim.aliases import find_method
from leto_sim.checkers.forced_recovery import ForcedRecovery
from leto_sim.checkers.machine_state import MachineState
from leto_sim.checkers.memory import IdleMemoryCheck
from leto_sim.checkers.state_machine import content_of, format_bytes
from leto_sim.nemesis.nemesis import Nemesis
from leto_sim.nemesis.operator import Operator, World, can_lead
from leto_sim.reports.text import (
    ClientOperation,
    NodeSummary,
    describe_node,
    describe_stall,
    summarize_node,
    to_client_operation,
)
from leto_sim.reports.view.recording import Recording
from leto_sim.runs.answers import Answer, NotApplied
from leto_sim.runs.invariants import CustomFaultRunner, InvariantChecker
from leto_sim.runs.system import System
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.workloads import CommandWorkload, HistoryEntry, Propose, sent_requests
from leto_sim.workloads.client import Client
from leto_sim.world.randomness import stream
from leto_sim.world.result import Evidence, PropertyViolated, RunResult, Violation
from leto_sim.world.time import MS, format_duration

PROGRESS: Final = "the cluster recovers after faults end"
SAME_CONTENT: Final = "state machines agree in the end"
_NODE_ID: Final = re.compile(r"\b\d{12,20}\b")  # no other number in a message is this long
_NODE_NAME: Final = re.compile(r"\bid\d+\b")
_CATCH_UP_EVENTS_MAX: Final = 10_000
_EVENTS_PER_POLL: Final = 20
_MEMORY_CHECK_INTERVAL_US: Final = 200 * MS
_IDLE_BACKOFF_STEP_US: Final = 7 * MS  # added to the pause before each idle memory poll
_EXTRA_NODE_PROBABILITY: Final = (
    0.3  # the probability of healing a node that a quorum does not need
)


class ClusterSystem(System, ABC):
    """One simulation of a scenario, from the first fault to the final checks."""

    _can_join_under_load = True  # whether a new node can catch up while clients are active
    _progress_timeout_us: Micros  # the longest wait without progress in the recovery phase
    _extensions_max = 1  # while nodes make progress, wait up to this many timeouts
    _quorum_only_probability: float  # the fraction of runs that first heal only a quorum

    def __init__(
        self, world: World, system: SystemUnderTest, nemesis: Nemesis[Any], operator: Operator[Any]
    ) -> None:
        """Connect the run's parts, and start the periodic checks of invariants and memory.

        `world` holds the simulated machines, `nemesis` injects the faults, and `operator` makes
        membership changes and repairs as an administrator would.
        """
        super().__init__(world.scenario.seed, world.scheduler, world.journal)
        self._world = world
        self.scenario = world.scenario
        self.operator = operator
        self.under_test = system
        self.nemesis = nemesis
        self.view = nemesis  # the `ClusterView` that users get
        self._healed_quorum: Collection[str] = ()  # names of the nodes, while only they are healed
        self._custom_faults = CustomFaultRunner(system.faults, world, nemesis)
        self._invariants = InvariantChecker(system.invariants, nemesis)
        if system.invariants:
            world.checker_set.on_change = self._invariants.check_elapsed
        self._check_memory_periodically(0)

    def finish(self) -> None:
        self._run_recovery_phase()
        self._run_final_checks()

    def result(self, error: PropertyViolated | None = None) -> RunResult:
        """Return the result of the run so far, with the cluster's statistics."""
        if error is not None:
            self._on_violation()
        checkers = self._world.checker_set
        return attrs.evolve(
            super().result(error),
            elections=checkers.elections,
            commits=checkers.commits,
            sometimes=checkers.coverage.counts,
            commands=checkers.coverage.commands,
        )

    def _to_violation(self, error: PropertyViolated) -> Violation:
        """Return the violation with the nodes' names, and in a traced run with its evidence."""
        return attrs.evolve(
            super()._to_violation(error),
            explanation=self._replace_ids_with_names(error.explanation),
            evidence=self._evidence_of(error) if self.journal.is_traced else Evidence(),
        )

    def _evidence_of(self, error: PropertyViolated) -> Evidence:
        """Return a violation's evidence, with node states, related writes and earlier faults."""
        evidence, texts = error.evidence(), [error.explanation]
        operations = [
            operation for operation in self.operations() if operation.is_in_evidence(evidence)
        ]
        texts += [f"{operation.text} {operation.result}" for operation in operations]
        node_lines = (
            self.describe_machines()
            if self.under_test.has_user_machine
            else self._describe_node_history(error)
        )
        return attrs.evolve(
            evidence,
            lines=(*evidence.lines, *node_lines),
            events=self.journal.lines_about(" ".join(texts), operations),
            faults=tuple(self.journal.fault_lines),
        )

    def _describe_node_history(self, error: PropertyViolated) -> Iterator[str]:
        """Yield the recent history of each node that the violation mentions."""
        text = f"{error.node} {self._replace_ids_with_names(error.explanation)}"
        for name in dict.fromkeys(_NODE_NAME.findall(text)):
            yield from self.journal.describe_node_history(name)

    # --- Inspection ---------------------------------------------------------------------

    @abstractmethod
    def history_lines(self) -> Iterator[str]:
        """Yield the clients' history in the format of `leto_sim.lincheck.history`."""

    @abstractmethod
    def operations(self) -> Iterator[ClientOperation]:
        """Yield all client operations, answered or not, for display."""

    def describe_nodes(self) -> Mapping[str, Sequence[str]]:
        """Return a multi-line description of each node, by name."""
        name_of, hosts = self._world.name_of, self.operator.machine_states()
        return {host.name: describe_node(host, name_of) for host in hosts}

    def describe_machines(self) -> Iterator[str]:
        """Yield each running state machine's content, and when it was last restored."""
        for node in self.view.running:
            with suppress(Exception):  # the user's machine may be the broken part
                event = self.journal.restored_at_event.get(node.name)
                restored = "" if event is None else f", restored from a snapshot at event {event}"
                content = format_bytes(content_of(node.machine))
                yield f"{node.name} has applied {node.last_applied}{restored}, holds {content}"

    def node_summaries(self) -> Sequence[NodeSummary]:
        name_of = self._world.name_of
        return [summarize_node(host, name_of) for host in self.operator.machine_states()]

    def record(self) -> Recording:
        """Start recording for the HTML view. The run must be traced, and not yet started."""
        recording = Recording(self.node_summaries)
        self.journal.listener = recording.on_trace_line
        self._world.record(recording)
        return recording

    @property
    def has_ready_leader(self) -> bool:
        """True if the latest leader has committed an entry of its term."""
        term = 0 if self.view.leader is None else self.view.leader.current_term
        return any(
            status is not None and status.is_ready and status.current_term == term
            for status in self._statuses
        )

    @property
    def is_converged(self) -> bool:
        """True if all running nodes have applied the whole log, and no change is in progress."""
        return self._are_nodes_caught_up and not self.view.is_changing

    @property
    def _are_nodes_caught_up(self) -> bool:
        """True if there is a leader, and all nodes that are up have applied the same last index."""
        indexes: set[Index] = set()
        for status in self._statuses:
            if status is None:
                return False  # the node is still starting
            indexes |= {status.last_log.index, status.last_applied}
        return len(indexes) == 1 and self.view.leader is not None

    @property
    def _statuses(self) -> Sequence[Status | None]:
        """The Raft status of each host that is up; None for a node that is still starting."""
        return [host.status for host in self.operator.machine_states() if host.is_up]

    # --- Manual requests (`leto_sim.api.simulated_cluster`); they may never be answered --------

    def propose(self, name: str, command: bytes, on_result: Callable[[Answer], None]) -> None:
        """Propose a command on the node `name`. Only runs with a state machine support this."""
        del name, command, on_result
        raise ValueError(
            "propose needs your own state machine; for the key-value store, use command(...)"
        )

    def read(self, name: str, on_result: Callable[[StateMachine | NotApplied], None]) -> None:
        """Pass the node's state machine to `on_result` once a linearizable read is allowed.

        Only runs with a state machine support this.
        """
        del name, on_result
        raise ValueError(
            "query needs your own state machine; for the key-value store, use command(...)"
        )

    def command(
        self, words: Sequence[bytes], name: str | None, on_reply: Callable[[Reply], None]
    ) -> Callable[[], None]:
        """Send a Redis command to a node, or if `name` is None, to each until one handles it.

        Return a function that disconnects the client. Only the server level supports this.
        """
        del words, name, on_reply
        raise ValueError('Redis commands need level="server"')

    # --- Fault phase and recovery phase -------------------------------------------------

    def run_fault_phase(self) -> None:
        """Process events until the scenario's duration or event limit is reached."""
        scheduler, journal, scenario = self.scheduler, self.journal, self.scenario
        duration_us, events_max, queue = scenario.duration_us, scenario.events_max, scheduler.queue
        while scheduler.now < duration_us and journal.events < events_max:
            # `Scheduler.step`, inlined for speed. The queue is never empty.
            scheduler.now, _, perform, arguments = heappop(queue)
            perform(*arguments)

    def _run_recovery_phase(self) -> None:
        """Heal the cluster in stages, require progress after each, and stop the clients.

        The stages are: finishing a forced recovery, if a quorum is permanently lost; in some runs,
        healing only a quorum; and healing everything.

        `lose_quorum(())` names no victims, and so cancels any loss of quorum that is still pending.
        """
        self._custom_faults.heal()
        self.view.heal_links()
        self.operator.lose_quorum(())
        if self.operator.is_recovering:
            self.nemesis.heal_all()
            self.run_until(
                lambda: not self.operator.is_recovering, "the forced recovery does not finish"
            )
        rng = stream(self.scenario.seed, "core")
        if quorum := self._choose_quorum(rng):
            self._healed_quorum = quorum
            self.nemesis.heal_quorum(quorum, rng)
            self._await_progress()
            self._healed_quorum = ()
        self.nemesis.heal_all()
        self._await_progress()
        self._run_after_healing()
        if not self._can_join_under_load:
            self._stop_clients()
            self.run_until(self._are_clients_answered, "clients are not answered")
        self.run_until(lambda: self.operator.is_idle, "a membership change does not finish")
        self._check_liveness()
        self._stop_clients()
        self.run_until(self._are_clients_answered, "clients are not answered")

    def _choose_quorum(self, rng: Random) -> Collection[str]:
        """Choose the nodes to heal first: a random quorum, maybe with extras. Empty to skip this.

        They form a quorum of the committed configuration, and of every later one in any log or
        message. All their voters must be eligible to lead; otherwise the only log that can win an
        election might belong to a node that may not.
        """
        if rng.random() > self._quorum_only_probability or not self.operator.has_no_pending_change:
            return ()
        hosts, checkers = list(self.operator.machine_states()), self._world.checker_set
        logs = [host.durable_state.log for host in hosts]
        logs += [host.memory_log for host in hosts if host.memory_log is not None]
        configurations = checkers.configurations.committed_and_pending(logs)
        has_transitional = any(map(_is_transitional, configurations))
        undamaged = [host for host in hosts if not host.is_damaged]
        rng.shuffle(undamaged)

        def is_quorum(subset: Collection[MachineState]) -> bool:
            """Return whether these hosts could elect a leader in every relevant configuration."""
            ids = {host.node_id for host in subset}
            return all(
                can_lead(configuration, ids.__contains__) for configuration in configurations
            )

        if not configurations or has_transitional or not is_quorum(undamaged):
            return ()
        chosen = undamaged
        for host in undamaged:
            without_host = [chosen_host for chosen_host in chosen if chosen_host is not host]
            if is_quorum(without_host) and rng.random() > _EXTRA_NODE_PROBABILITY:
                chosen = without_host
        return [host.name for host in chosen]

    @abstractmethod
    def _await_progress(self) -> None:
        """Wait until a request made from now on is committed."""

    def _run_after_healing(self) -> None:
        """Run the level's own checks of the healed cluster, while the clients still work."""

    def _check_liveness(self) -> None:
        """Let clients work without faults for a while, and check that the cluster is healthy."""

    @abstractmethod
    def _stop_clients(self) -> None: ...

    @abstractmethod
    def _are_clients_answered(self) -> bool: ...

    # --- Final checks -------------------------------------------------------------------

    @abstractmethod
    def _run_final_checks(self) -> None: ...

    def _on_violation(self) -> None:
        """React to a violated property, which may have interrupted an event."""

    def _await_catch_up(self) -> bool:
        """Wait for all nodes to apply what is committed now; return whether they did in time.

        They may not, because clients can write faster than a snapshot is transferred.
        """
        commit_index, event_limit = (
            self._world.checker_set.committed_log.last.index,
            self.journal.events + _CATCH_UP_EVENTS_MAX,
        )
        while not all(
            node.is_running and node.last_applied >= commit_index for node in self.view.nodes
        ):
            if self.journal.events > event_limit:
                return False
            self._run_for(10 * MS)
        return True

    def _await_agreement(self) -> None:
        """Wait until every node is running and has applied the whole log."""
        self.run_until(
            lambda: self.is_converged and all(node.is_running for node in self.view.nodes),
            "the nodes do not converge",
        )

    @abstractmethod
    def _make_idle_check(self) -> IdleMemoryCheck:
        """Return the check that nodes release their memory once they get no more requests."""

    def _check_idle_memory(self) -> None:
        """Wait for idle nodes to release their memory; it is a violation if they do not."""
        deadline, idle_check, pause_us = (
            self.scheduler.now + self._progress_timeout_us,
            self._make_idle_check(),
            0,
        )
        while not idle_check.has_passed:
            pause_us += _IDLE_BACKOFF_STEP_US
            self._run_for(pause_us)
            idle_check.poll()
            if self.scheduler.now > deadline:
                idle_check.raise_violation()

    def compare_contents(self) -> None:
        """Raise `PropertyViolated` unless all running state machines have equal contents."""
        contents = [(node.name, content_of(node.machine)) for node in self.view.running]
        for (name, content), (other_name, other_content) in pairwise(contents):
            if content != other_content:
                contrast = f"{format_bytes(content, other_content)}, {other_name} {format_bytes(other_content, content)}"
                raise PropertyViolated(SAME_CONTENT, f"{name} holds {contrast}")

    def _run_for(self, duration_us: Micros) -> None:
        """Process events until `duration_us` of virtual time has passed."""
        end = self.scheduler.now + duration_us
        while self.scheduler.now < end:
            self.scheduler.step()

    def run_until(self, is_reached: Callable[[], bool], failure_text: str) -> None:
        """Process events until `is_reached()`; on a timeout, report a liveness violation.

        The timeout restarts whenever the nodes make progress, up to a limit. `failure_text` begins
        the violation's explanation.
        """
        scheduler, timeout_us = self.scheduler, self._progress_timeout_us
        progress, deadline = self._total_progress(), scheduler.now + timeout_us
        hard_deadline = scheduler.now + self._extensions_max * timeout_us
        while not is_reached():
            for _ in range(_EVENTS_PER_POLL):
                scheduler.step()
            if self._total_progress() > progress:
                progress, deadline = self._total_progress(), scheduler.now + timeout_us
            if scheduler.now > min(deadline, hard_deadline):
                stall_text = describe_stall(self.operator.machine_states(), self._world.name_of)
                explanation = f"{failure_text} within {format_duration(timeout_us)}"
                raise PropertyViolated(
                    PROGRESS, "; ".join([explanation, *self._describe_blockers(), stall_text])
                )

    @abstractmethod
    def _describe_blockers(self) -> Iterable[str]:
        """Describe the requests that are unanswered or refused, to explain a stall."""

    def _total_progress(self) -> int:
        """Return a sum of indexes that grows whenever a healed node appends, commits or applies."""
        return sum(
            node.last_log_index + node.commit_index + node.last_applied
            for node in self.view.running
            if not self._healed_quorum or node.name in self._healed_quorum
        )

    def _check_memory_periodically(self, check_count: int) -> None:
        """Check one host's memory bounds, and schedule the check of the next host."""
        self._check_memory(check_count)
        self.scheduler.after(
            _MEMORY_CHECK_INTERVAL_US, self._check_memory_periodically, check_count + 1
        )

    @abstractmethod
    def _check_memory(self, number: int) -> None:
        """Check the memory bounds of one host, chosen in rotation by the counter `number`."""

    def _replace_ids_with_names(self, explanation: str) -> str:
        """Replace the numeric node ids in a checker's explanation with the nodes' names."""
        name_of = self._world.name_of
        return _NODE_ID.sub(lambda match: name_of(NodeId(int(match.group()))), explanation)


class WorkloadSystem(ClusterSystem):
    """A run whose clients follow a `Workload`, and record one shared history."""

    history: list[HistoryEntry]
    _clients: Sequence[Client[Any, Any]]

    def history_lines(self) -> Iterator[str]:
        """Yield the history that remains valid after the last forced recovery."""
        *_, history = split_at_recoveries(
            self.history, self._world.checker_set.forced_recoveries.recoveries
        )
        return self.under_test.workload.write(history)

    def operations(self) -> Iterator[ClientOperation]:
        """Yield all requests that were sent, whether finished or still pending, for display."""
        still_open = [entry for client in self._clients for entry in client.unsettled_requests()]
        for entry in [*sent_requests(self.history), *sent_requests(still_open)]:
            yield to_client_operation(entry, self.under_test.workload)

    def _stop_clients(self) -> None:
        for client in self._clients:
            client.is_stopped = True

    def _are_clients_answered(self) -> bool:
        return all(client.is_idle for client in self._clients)

    def _run_final_checks(self) -> None:
        """Do the final reads, then check contents, memory, invariants and the clients' history.

        The history is checked separately for each period between forced recoveries.

        `find_method` also accepts `judge`, the name that a workload's `check` had in earlier
        releases.
        """
        self._await_agreement()
        for client in self._clients[:1]:
            client.submit_final_reads()
        self.run_until(self._are_clients_answered, "the final reads are not answered")
        self._await_agreement()
        self.compare_contents()
        self._check_idle_memory()
        self._invariants.check_all()
        recoveries = self._world.checker_set.forced_recoveries.recoveries
        for period_history, ending_recovery in zip(
            split_at_recoveries(self.history, recoveries), [*recoveries, None], strict=True
        ):
            find_method(self.under_test.workload, "check", "judge")(
                self._with_positions(period_history, ending_recovery)
            )

    def _with_positions(
        self, history: Sequence[HistoryEntry], until: ForcedRecovery | None
    ) -> Sequence[HistoryEntry]:
        """Annotate commands with their positions in the committed log, if a model can use them.

        `until` selects the log as it was just before that forced recovery; None means the final
        log.
        """
        workload = self.under_test.workload
        if not isinstance(workload, CommandWorkload) or workload.model is None:
            return history
        entries_data = self._world.checker_set.safety.commands(until)
        committed_commands = (
            command for entry_data in entries_data for command in self._commands_in(entry_data)
        )
        return workload.with_positions(history, committed_commands)

    def _commands_in(self, data: bytes) -> Sequence[bytes]:
        """Return the workload's commands in the data of a log entry."""
        return (data,)


def _is_transitional(configuration: Configuration) -> bool:
    """Return whether the leader will replace this configuration by itself."""
    return configuration.is_joint or any(
        member.role is MemberRole.JOINING for member in configuration.members
    )


def split_at_recoveries(
    history: Sequence[HistoryEntry], recoveries: Sequence[ForcedRecovery]
) -> Iterator[Sequence[HistoryEntry]]:
    """Yield the history as of each forced recovery, and finally as of the end of the run.

    In each part, requests that were pending at the recovery count as unanswered. In the later
    parts, reads of discarded entries are dropped, and discarded writes count as unanswered.
    """
    for recovery in recoveries:
        at_us, before_recovery, still_valid = (
            recovery.at_us,
            list[HistoryEntry](),
            list[HistoryEntry](),
        )
        for entry in history:
            was_answered = entry.returned is not None and entry.returned <= at_us
            given_up = at_us if entry.given_up is None else entry.given_up
            unanswered = attrs.evolve(
                entry, returned=None, result=None, given_up=given_up, index=None
            )
            if entry.invoked <= at_us:
                before_recovery.append(entry if was_answered else unanswered)
            if entry.index is None or not recovery.discards_index(entry.index) or not was_answered:
                still_valid.append(entry)
            elif isinstance(entry.request, Propose):  # a retry may apply it again
                still_valid.append(unanswered)
        yield before_recovery
        history = still_valid
    yield history
