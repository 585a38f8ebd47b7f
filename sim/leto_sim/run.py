"""The course of a run, whichever level it simulates: a storm, a calm, the judgement.

In the storm faults strike while clients work. In the calm a quorum that was lost for good is
recovered from, a random quorum (the core) may be healed while all else stays broken, and then
everything is healed: the cluster must elect, commit, answer and agree within a bounded virtual
time. Then what clients were told is judged. Subclasses supply the machines, the clients and their
histories: see `node_level.run` and `server_level.level`.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from heapq import heappop
from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING, Any, Final

import attrs

from leto.raft.configuration import MemberRole
from leto.raft.status import Status
from leto.raft.types import Index, Micros, NodeId
from leto.resp import Reply
from leto_sim.checkers.memory import IdleMemoryCheck
from leto_sim.checkers.recovery import ForcedRecovery
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.clients import Client
from leto_sim.invariants import CustomFaultRunner, InvariantChecker
from leto_sim.nemesis.nemesis import Nemesis
from leto_sim.nemesis.operator import MachineState, Operator, World, can_lead
from leto_sim.result import Evidence, PropertyViolated, RunResult, Violation
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.text_report import (
    ClientOperation,
    NodeSummary,
    describe_node,
    describe_stall,
    summarize_node,
    to_client_operation,
)
from leto_sim.trace import Halted
from leto_sim.view.recording import Recording
from leto_sim.workloads import CommandWorkload, HistoryEntry, Propose, sent_requests
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, detect_stalled_time, format_duration

if TYPE_CHECKING:
    from leto.machine import StateMachine
    from leto_sim.simulated_cluster import Answer, NotApplied

PROGRESS: Final = "progress after the storm"
SAME_CONTENT: Final = "state machines agree in the end"
_NODE_ID: Final = re.compile(r"\b\d{12,20}\b")  # no other number is as long
_NODE_NAME: Final = re.compile(r"\bid\d+\b")
_CATCH_UP_EVENTS_MAX: Final = 10_000
_EVENTS_PER_POLL: Final = 20
_MEMORY_CHECK_INTERVAL_US: Final = 200 * MS
_IDLE_BACKOFF_STEP_US: Final = 7 * MS  # between glances at nodes that have nothing to do
_SHARE_OF_EXTRA_NODES: Final = 0.3  # in a core: of the nodes that are not needed for a quorum


class Run(ABC):
    level: str
    _can_join_under_load = True  # a new node catches up although clients work
    _progress_timeout_us: Micros  # of the calm: nothing may take longer
    _extensions_max = 1  # so many times that, as long as the nodes store or apply something
    _quorum_only_share: float  # of the runs in which a quorum alone is healed before the others

    def __init__(
        self, world: World, parts: SystemUnderTest, nemesis: Nemesis[Any], operator: Operator[Any]
    ) -> None:
        self._world = world
        self.scenario = world.scenario
        self.scheduler = world.scheduler
        self.journal = world.journal  # with `halt_at` set, the run ends there without a judgement
        self.operator = operator
        self.system = parts
        self.nemesis = nemesis
        self.view = nemesis  # what users see of it
        self._healed_quorum: Collection[str] = ()  # the machines that alone are healed
        self._custom_faults = CustomFaultRunner(parts.faults, world, nemesis)
        self._invariants = InvariantChecker(parts.invariants, nemesis)
        if parts.invariants:
            world.checker_set.on_change = self._invariants.check_due
        self._check_memory_periodically(0)

    def run(self) -> RunResult:
        try:
            with detect_stalled_time(self.scheduler):
                self._run_fault_phase()
                self._run_recovery_phase()
            self._run_final_checks()
        except PropertyViolated as fault:
            self._on_violation()
            return self.result(fault)
        except Halted:
            pass
        return self.result()

    def result(self, fault: PropertyViolated | None = None) -> RunResult:
        journal, panel, now = self.journal, self._world.checker_set, self.scheduler.now
        violation = None
        if fault is not None:
            evidence = self._evidence_of(fault) if journal.is_traced else Evidence()
            violation = Violation.found(fault, event=journal.events, time_us=now, evidence=evidence)
            told = self._replace_ids_with_names(fault.explanation)
            violation = attrs.evolve(violation, explanation=told)
        return RunResult(
            seed=self.scenario.seed,
            level=self.level,
            events=journal.events,
            virtual_time_us=now,
            elections=panel.elections,
            commits=panel.commits,
            digest=journal.digest,
            violation=violation,
            last_events=journal.last_events,
            sometimes=panel.coverage.counts,
            commands=panel.coverage.commands,
        )

    def _evidence_of(self, fault: PropertyViolated) -> Evidence:
        """With the events at which the writes that it is about were asked for, however long ago."""
        evidence, told = fault.evidence(), [fault.explanation]
        asked = [one for one in self.operations() if one.is_in_evidence(evidence)]
        told += [f"{one.text} {one.result}" for one in asked]
        machines = (
            self.describe_machines()
            if self.system.has_user_machine
            else self._describe_node_history(fault)
        )
        return attrs.evolve(
            evidence,
            lines=(*evidence.lines, *machines),
            events=self.journal.lines_about(" ".join(told), asked),
        )

    def _describe_node_history(self, fault: PropertyViolated) -> Iterator[str]:
        """What happened before to the nodes that the violation is about."""
        told = f"{fault.node} {self._replace_ids_with_names(fault.explanation)}"
        for name in dict.fromkeys(_NODE_NAME.findall(told)):
            yield from self.journal.describe_node_history(name)

    # --- what others look at ------------------------------------------------------------

    @abstractmethod
    def history_lines(self) -> Iterator[str]:
        """What clients saw, as `leto_sim.lincheck.history` writes it."""

    @abstractmethod
    def operations(
        self,
    ) -> Iterator[ClientOperation]: ...  # of clients, answered or not, to be shown

    def describe_nodes(self) -> Mapping[str, Sequence[str]]:
        name_of, machines = self._world.name_of, self.operator.machine_states()
        return {machine.name: describe_node(machine, name_of) for machine in machines}

    def describe_machines(self) -> Iterator[str]:
        """What each state machine holds, and when it was restored from a snapshot."""
        for node in self.view.running:
            with suppress(Exception):  # the machine may be what is broken
                event = self.journal.restored_at_event.get(node.name)
                restored = "" if event is None else f", restored from a snapshot at event {event}"
                held = format_bytes(node.machine.snapshot())
                yield f"{node.name} has applied {node.last_applied}{restored}, holds {held}"

    def node_summaries(self) -> Sequence[NodeSummary]:
        name_of = self._world.name_of
        return [summarize_node(machine, name_of) for machine in self.operator.machine_states()]

    def record(self) -> Recording:
        """Have a traced run recorded that has not begun yet."""
        recording = Recording(self.node_summaries)
        self.journal.listener = recording.on_trace_line
        self._world.record(recording)
        return recording

    @property
    def has_ready_leader(self) -> bool:
        term = 0 if self.view.leader is None else self.view.leader.current_term
        return any(s is not None and s.is_ready and s.current_term == term for s in self._statuses)

    @property
    def is_converged(self) -> bool:
        """Whether all nodes that are up have applied all there is, and no member comes or goes."""
        return self._are_nodes_caught_up and not self.view.is_changing

    @property
    def _are_nodes_caught_up(self) -> bool:
        indexes: set[Index] = set()
        for status in self._statuses:
            if status is None:
                return False  # it is starting
            indexes |= {status.last_log.index, status.last_applied}
        return len(indexes) == 1 and self.view.leader is not None

    @property
    def _statuses(self) -> Sequence[Status | None]:
        return [machine.status for machine in self.operator.machine_states() if machine.is_up]

    # --- requests by hand (`leto_sim.simulated_cluster`), which may never be answered ------

    def propose(self, name: str, command: bytes, on_result: "Callable[[Answer], None]") -> None:
        del name, command, on_result
        raise ValueError("keys and values are asked by command(...); propose to your machine")

    def read(self, name: str, on_result: "Callable[[StateMachine | NotApplied], None]") -> None:
        del name, on_result
        raise ValueError("keys and values are asked by command(...); query your machine")

    def command(
        self, words: Sequence[bytes], name: str | None, on_reply: Callable[[Reply], None]
    ) -> Callable[[], None]:
        """Sends a command to that node, or around until it is dealt with; returns how to hang up."""
        del words, name, on_reply
        raise ValueError('whole servers speak the Redis protocol: level="server"')

    # --- storm and calm -----------------------------------------------------------------

    def _run_fault_phase(self) -> None:
        scheduler, journal, scenario = self.scheduler, self.journal, self.scenario
        duration_us, events_max, queue = scenario.duration_us, scenario.events_max, scheduler.queue
        while scheduler.now < duration_us and journal.events < events_max:
            # `Scheduler.step`, written out: something is to come at every time.
            scheduler.now, _, perform, arguments = heappop(queue)
            perform(*arguments)

    def _run_recovery_phase(self) -> None:
        self._custom_faults.heal()
        self.view.heal_links()
        self.operator.lose_quorum(())
        if self.operator.is_recovering:
            self.nemesis.heal_all()
            self.run_until(lambda: not self.operator.is_recovering, "the survivors do not go on")
        rng = stream(self.scenario.seed, "core")
        if core := self._choose_quorum(rng):
            self._healed_quorum = core
            self.nemesis.heal_quorum(core, rng)
            self._await_progress()
            self._await_final_outcomes()
            self._healed_quorum = ()
        self.nemesis.heal_all()
        self._await_progress()
        self._run_after_healing()
        if not self._can_join_under_load:
            self._stop_clients()
            self.run_until(self._are_clients_answered, "clients are not answered")
        self.run_until(lambda: self.operator.is_idle, "a membership change does not end")
        self._check_liveness()
        self._stop_clients()
        self.run_until(self._are_clients_answered, "clients are not answered")

    def _choose_quorum(self, rng: Random) -> Collection[str]:
        """A random quorum, and some more, that must go on without the others; or nothing.

        It is one of the committed configuration and of each one behind it that a log holds. Its
        voters may all lead: else the only log with which one could win might be that of another.
        """
        if rng.random() > self._quorum_only_share or not self.operator.has_no_pending_change:
            return ()
        machines, panel = list(self.operator.machine_states()), self._world.checker_set
        logs = [machine.durable_state.log for machine in machines]
        logs += [machine.memory_log for machine in machines if machine.memory_log is not None]
        configurations = panel.configurations.committed_and_pending(logs)
        is_changing = any(
            one.is_joint or any(member.role is MemberRole.JOINING for member in one.members)
            for one in configurations
        )
        whole = [machine for machine in machines if not machine.is_damaged]
        rng.shuffle(whole)

        def is_quorum(some: Collection[MachineState]) -> bool:
            ids = {machine.node_id for machine in some}
            return all(can_lead(each, ids.__contains__) for each in configurations)

        if not configurations or is_changing or not is_quorum(whole):
            return ()
        core = whole
        for machine in whole:
            others = [other for other in core if other is not machine]
            if is_quorum(others) and rng.random() > _SHARE_OF_EXTRA_NODES:
                core = others
        return [machine.name for machine in core]

    @abstractmethod
    def _await_progress(self) -> None: ...  # something is committed that was asked for since

    def _await_final_outcomes(self) -> None:  # noqa: B027 - not every level promises it
        """Clients wait until all is final that they have asked for."""

    def _run_after_healing(self) -> None:  # noqa: B027 - not every level has applications
        """Applications do most of their work while nothing is broken for long."""

    def _check_liveness(self) -> None:  # noqa: B027 - not every level can tell
        """Clients work on for a while, and nothing disturbs them."""

    @abstractmethod
    def _stop_clients(self) -> None: ...

    @abstractmethod
    def _are_clients_answered(self) -> bool: ...

    # --- judgement ----------------------------------------------------------------------

    @abstractmethod
    def _run_final_checks(self) -> None: ...

    def _on_violation(self) -> None:  # noqa: B027 - most levels have nothing to do
        """A property is violated, maybe in the middle of an event."""

    def _await_catch_up(self) -> bool:
        """Whether all nodes soon apply what is committed now: clients may outrun a snapshot."""
        last, until = (
            self._world.checker_set.ledger.last.index,
            self.journal.events + _CATCH_UP_EVENTS_MAX,
        )
        while not all(node.is_running and node.last_applied >= last for node in self.view.nodes):
            if self.journal.events > until:
                return False
            self._run_for(10 * MS)
        return True

    def _await_agreement(self) -> None:
        """Every node runs, and has applied the whole log."""
        self.run_until(
            lambda: self.is_converged and all(node.is_running for node in self.view.nodes),
            "the nodes do not come to agree",
        )

    @abstractmethod
    def _make_idle_check(
        self,
    ) -> IdleMemoryCheck: ...  # what nodes hold no more once nothing is asked of them

    def _check_idle_memory(self) -> None:
        give_up_at, rest, pause_us = (
            self.scheduler.now + self._progress_timeout_us,
            self._make_idle_check(),
            0,
        )
        while not rest.has_passed:
            pause_us += _IDLE_BACKOFF_STEP_US
            self._run_for(pause_us)
            rest.poll()
            if self.scheduler.now > give_up_at:
                rest.raise_violation()

    def compare_contents(self) -> None:
        held = [(node.name, node.machine.snapshot()) for node in self.view.running]
        for (one, ours), (other, theirs) in pairwise(held):
            if ours != theirs:
                contrast = f"{format_bytes(ours, theirs)}, {other} {format_bytes(theirs, ours)}"
                raise PropertyViolated(SAME_CONTENT, f"{one} holds {contrast}")

    def _run_for(self, duration_us: Micros) -> None:
        end = self.scheduler.now + duration_us
        while self.scheduler.now < end:
            self.scheduler.step()

    def run_until(self, is_reached: Callable[[], bool], otherwise: str) -> None:
        """Lets things happen until then, or complains; nodes that get on are given more time."""
        scheduler, patience_us = self.scheduler, self._progress_timeout_us
        achieved, give_up_at = self._total_progress(), scheduler.now + patience_us
        limit = scheduler.now + self._extensions_max * patience_us
        while not is_reached():
            for _ in range(_EVENTS_PER_POLL):
                scheduler.step()
            if self._total_progress() > achieved:
                achieved, give_up_at = self._total_progress(), scheduler.now + patience_us
            if scheduler.now > min(give_up_at, limit):
                why = describe_stall(self.operator.machine_states(), self._world.name_of)
                what = f"{otherwise} within {format_duration(patience_us)}"
                raise PropertyViolated(PROGRESS, "; ".join([what, *self._describe_blockers(), why]))

    @abstractmethod
    def _describe_blockers(
        self,
    ) -> Iterable[str]: ...  # requests that are not answered, or are refused

    def _total_progress(self) -> int:
        return sum(
            node.last_log_index + node.commit_index + node.last_applied
            for node in self.view.running
            if not self._healed_quorum or node.name in self._healed_quorum
        )

    def _check_memory_periodically(self, number: int) -> None:
        self._check_memory(number)
        self.scheduler.after(_MEMORY_CHECK_INTERVAL_US, self._check_memory_periodically, number + 1)

    @abstractmethod
    def _check_memory(self, number: int) -> None: ...  # of one of the machines

    def _replace_ids_with_names(self, explanation: str) -> str:
        """Checkers know nodes by their numbers, people by their names."""
        name_of = self._world.name_of
        return _NODE_ID.sub(lambda found: name_of(NodeId(int(found.group()))), explanation)


class WorkloadRun(Run):
    history: list[HistoryEntry]
    _clients: Sequence[Client[Any, Any]]

    def history_lines(self) -> Iterator[str]:
        *_, history = split_at_recoveries(
            self.history, self._world.checker_set.forced_recoveries.recoveries
        )
        return self.system.workload.write(history)

    def operations(self) -> Iterator[ClientOperation]:
        still_open = [seen for client in self._clients for seen in client.unsettled_requests()]
        for seen in [*sent_requests(self.history), *sent_requests(still_open)]:
            yield to_client_operation(seen, self.system.workload)

    def _stop_clients(self) -> None:
        for client in self._clients:
            client.is_stopped = True

    def _are_clients_answered(self) -> bool:
        return all(client.is_idle for client in self._clients)

    def _run_final_checks(self) -> None:
        self._await_agreement()
        for client in self._clients[:1]:
            client.submit_final_reads()
        self.run_until(self._are_clients_answered, "the last reads are not answered")
        self._await_agreement()
        self.compare_contents()
        self._check_idle_memory()
        self._invariants.check_all()
        forcings = self._world.checker_set.forced_recoveries.recoveries
        for part, until in zip(
            split_at_recoveries(self.history, forcings), [*forcings, None], strict=True
        ):
            self.system.workload.judge(self._with_positions(part, until))

    def _with_positions(
        self, history: Sequence[HistoryEntry], until: ForcedRecovery | None
    ) -> Sequence[HistoryEntry]:
        workload = self.system.workload
        if not isinstance(workload, CommandWorkload) or workload.model is None:
            return history
        entries = self._world.checker_set.safety.commands(until)
        log = (command for data in entries for command in self._commands_in(data))
        return workload.with_positions(history, log)

    def _commands_in(self, data: bytes) -> Sequence[bytes]:
        """Return the workload's commands in the data of a log entry."""
        return (data,)


def split_at_recoveries(
    seen: Sequence[HistoryEntry], forcings: Sequence[ForcedRecovery]
) -> Iterator[Sequence[HistoryEntry]]:
    """What was seen up to each forcing, and at last all that has not been void since."""
    for forcing in forcings:
        at_us, until_then, left = forcing.at_us, list[HistoryEntry](), list[HistoryEntry]()
        for one in seen:
            was_answered = one.returned is not None and one.returned <= at_us
            given_up = at_us if one.given_up is None else one.given_up
            unanswered = attrs.evolve(
                one, returned=None, result=None, given_up=given_up, index=None
            )
            if one.invoked <= at_us:
                until_then.append(one if was_answered else unanswered)
            if one.index is None or not forcing.discards_index(one.index) or not was_answered:
                left.append(one)
            elif isinstance(one.request, Propose):  # it may be performed again if it is repeated
                left.append(unanswered)
        yield until_then
        seen = left
    yield seen
