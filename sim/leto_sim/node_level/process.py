"""A node in one of its lives: from its start to the crash that ends it.

It tells a `leto.raft.Node` what happens, performs what that orders, and lets the checkers see both.
Beside it stands its state machine: what the node orders of that, and when it is done.
"""

import zlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from leto.machine import StateMachine
from leto.raft import Node
from leto.raft import actions as act
from leto.raft.entries import Command, Entry, Restored
from leto.raft.events import (
    Applied,
    ConfigurationForced,
    EntriesRead,
    Event,
    MessageReceived,
    SnapshotChunkRead,
    SnapshotRestored,
    SnapshotTaken,
    TimerFired,
    WriteFailed,
    Written,
)
from leto.raft.messages import Message
from leto.raft.traces import describe
from leto.raft.types import EntryId, Index, Micros, NodeId, RequestId
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.checkers.observed_node import node_violation
from leto_sim.checkers.requests import RequestEvent
from leto_sim.checkers.state_machine import call_checked, restore_checked
from leto_sim.node_level.disk import Disk
from leto_sim.result import PropertyViolated, describe_exception
from leto_sim.trace import canonical, describe_event
from leto_sim.world.durable_log import DurableState, LogImage
from leto_sim.world.randomness import Draws, exponential_us, stream
from leto_sim.world.time import NEVER, Clock, Processor

if TYPE_CHECKING:
    from leto_sim.node_level.cluster import Cluster

BACKLOG_MAX = 2_000  # messages that wait for a process, as in a socket's buffer
CORE_ASSERTIONS_HOLD = "the core keeps its own invariants"
ONE_AT_A_TIME: Final = "the state machine does one thing at a time"

Trap: TypeAlias = tuple[str, Callable[[], None]]
"""The name of a message, and what is to be done as soon as one has been sent."""
OutcomeListener: TypeAlias = Callable[[act.Outcome | None], None]
"""Is told a request's outcome, or None if the process ended before it was known."""


def ignore_outcome(_: act.Outcome | None) -> None:
    """Listens where the outcome does not matter."""


class Process:
    def __init__(
        self, world: "Cluster", name: str, restored: Restored, durable_state: DurableState
    ) -> None:
        names, scenario = (restored.node_id, restored.incarnation), world.scenario
        self.name = name
        self.node_id = restored.node_id
        self.durable_state = durable_state
        self.memory_log = LogImage(durable_state.log.before_log, durable_state.log.entries)
        self.disk = Disk(
            durable_state,
            world.scheduler,
            Draws(world.seed, "disk", *names),
            world.disk_speed,
            on_durable=self._on_durable,
            on_written=lambda seq: self.deliver(Written(seq)),
            on_failed=lambda: self.deliver(WriteFailed("simulated")),
        )
        dice = stream(world.seed, "node", *names)
        self.node = Node(scenario.config, restored, dice, traced=world.journal.is_traced)
        self.status = self.node.status
        self.has_ended = False
        self.machine_runner = MachineRunner(self, world, Draws(world.seed, "machine", *names))
        self._world = world
        self._scheduler, self._checkers, self._journal = (
            world.scheduler,
            world.checker_set,
            world.journal,
        )
        self._send_listeners = world.checker_set.send_listeners
        self._transmit, self._traps = world.network.send, world.traps
        self._digest_key = b"%d.%d" % names
        self.clock = Clock.draw(stream(world.seed, "clock", *names), scenario.clock_drift)
        self._timer_at: Micros | None = None
        self._armed_for: Micros | None = None  # the timer's time by the node's own clock
        self._listeners: dict[RequestId, OutcomeListener] = {}
        self._steps: list[str] = []  # done at the event that is being handled
        self._action_handlers: dict[type[act.Action], Callable[..., None]] = {
            act.Write: self._write,
            act.Send: self._send,
            act.Apply: self.machine_runner.apply,
            act.Answer: self._answer,
            act.AnnounceRole: self._announce_role,
            act.TakeSnapshot: self.machine_runner.take_snapshot,
            act.RestoreSnapshot: self.machine_runner.restore,
            act.ReadSnapshotChunk: self.machine_runner.read_chunk,
            act.ReadEntries: self.machine_runner.read_entries,
            act.Compact: self._compact,
            act.FailStop: lambda _: self.end(),
            act.Trace: self._record_step,
        }
        self._dispatch = self._handle_traced if world.journal.is_traced else self._handle
        self.processor = Processor(world.scheduler, self._dispatch)
        self._checkers.on_node_started(self)
        self._checkers.attach_clock(self, self.clock, lambda: world.scheduler.now)
        self._arm_timer()

    @property
    def machine(self) -> StateMachine:
        return self.machine_runner.machine

    def request(self, event: RequestEvent, listeners: dict[RequestId, OutcomeListener]) -> None:
        """A client asks the node for something; each listener is told one outcome."""
        assert not self.has_ended, "a process that is over cannot be asked"
        self._checkers.on_request(self, event)
        self._listeners.update(listeners)
        self.deliver(event)

    def receive(self, sender: NodeId, message: Message) -> None:
        self.deliver(MessageReceived(sender, message))

    def deliver(self, event: Event) -> None:
        if self.has_ended:
            return
        if not self.processor.is_deferring:
            self._dispatch(event)
            return
        waiting = self.processor.waiting
        is_full = type(event) is MessageReceived and len(waiting) >= BACKLOG_MAX
        is_known = type(event) is TimerFired and event in waiting  # once is enough
        if not (is_full or is_known):
            self.processor.defer(event)

    def pause(self) -> None:
        self.processor.pause()

    def resume(self) -> None:
        self.processor.resume()
        if not self.has_ended:
            self._arm_timer()

    def slow_down(self, event_us: Micros) -> None:
        self.machine_runner.slowed_by_us = event_us
        self.processor.slow_down(event_us)
        if not (self.processor.is_paused or self.has_ended):
            self._arm_timer()

    def on_clock_changed(self) -> None:
        if not self.has_ended:
            self._timer_at = self._armed_for = None
            self._arm_timer()

    def end(self) -> None:
        if self.has_ended:
            return
        self.has_ended = True
        self.processor.end()
        self.disk.crash()
        self._checkers.on_node_ended(self)
        for listener in self._listeners.values():
            listener(None)

    def _handle_traced(self, event: Event) -> None:
        text = f"{self.name} {describe_event(event, self._world.name_of)}"
        if type(event) is MessageReceived and self._world.network.recorder is not None:
            self._world.network.recorder.on_handled(event.sender, self.node_id, event.message)
        try:
            self._handle(event)
        except PropertyViolated:
            self._journal.halt_at = None  # this ends the run already
            self._trace(text)
            raise
        self._trace(text)

    def _handle(self, event: Event) -> None:
        now, node = self._scheduler.now, self.node
        self._journal.record_event(self._digest_key, canonical(event))
        shown = self.clock.reading_at(now)
        if type(event) is MessageReceived or type(event) is ConfigurationForced:
            self._checkers.before_event(self, event)
        try:
            actions = node.handle(event, shown)
        except Exception as mistake:
            what = describe_exception(mistake)
            raise PropertyViolated(CORE_ASSERTIONS_HOLD, what, node=self.name) from mistake
        if actions:
            performers = self._action_handlers
            for action in actions:
                performers[type(action)](action)
            if self.has_ended:
                return
        self._checkers.check_state_change(self)
        self._checkers.after_event(self, event, shown)
        deadline, armed_for = node.deadline, self._armed_for
        # Most deadlines are put off in time: a timer that fires too early is armed again.
        if deadline is not None and (armed_for is None or deadline < armed_for):
            self._arm_timer()

    def _trace(self, text: str) -> None:
        steps, self._steps = tuple(self._steps), []
        self._journal.trace(text, steps)

    def _record_step(self, trace: act.Trace) -> None:
        self._steps.append(describe(trace.record, self._world.name_of))

    def _arm_timer(self) -> None:
        deadline = self.node.deadline
        if deadline is None or (self._armed_for is not None and deadline >= self._armed_for):
            return
        due = self.clock.world_time_of(deadline)
        if due >= NEVER:
            return  # the clock stands still
        self._armed_for = deadline
        self._timer_at = max(due, self._scheduler.now)
        self._scheduler.at(self._timer_at, self._on_timer, self._timer_at)

    def _on_timer(self, armed_for: Micros) -> None:
        if self.has_ended or armed_for != self._timer_at:
            return
        self._timer_at = self._armed_for = None
        if self.processor.is_paused:
            return  # `resume` arms it again
        deadline = self.node.deadline
        if deadline is not None and deadline <= self.clock.reading_at(self._scheduler.now):
            self.deliver(TimerFired())
        else:  # it was put off meanwhile
            self._arm_timer()

    def _write(self, write: act.Write) -> None:
        if self._journal.is_traced:
            self._journal.on_entries_written(write.entries, self._journal.events)
        self._checkers.on_write_issued(self, write)
        self.memory_log.apply_write(write)
        self.disk.submit(write)

    def _send(self, send: act.Send) -> None:
        message = send.message
        for listener in self._send_listeners[type(message)]:
            listener(self, send)
        self._transmit(self.node_id, send.to, message)
        if self._traps:
            self._world.fire_trap_if_matched(self.node_id, message)

    def _answer(self, answer: act.Answer) -> None:
        self._checkers.on_answer(self, answer)
        self._listeners.pop(answer.request_id)(answer.outcome)

    def _compact(self, compact: act.Compact) -> None:
        self.memory_log.compact(compact.before_log)
        self.durable_state.compact(compact.before_log, compact.last_included)

    def _announce_role(self, announcement: act.AnnounceRole) -> None:
        if announcement.role is act.RoleName.LEADER:
            self._world.on_elected(self)

    def _on_durable(self, write: act.Write) -> None:
        self._checkers.on_write_durable(self, write)
        self._journal.record_event(self._digest_key, canonical(write))


class MachineRunner:
    def __init__(self, process: "Process", world: "Cluster", draws: Draws) -> None:
        parts, scenario = world.system, world.scenario
        self.machine: StateMachine = parts.machine()
        self.index: Index = 0  # as of which the machine is
        self.slowed_by_us: Micros = 0  # each order, by a slow processor; written by the process
        self.chunks_to_corrupt = 0  # the next ones that are read; written by the nemesis
        self._process, self._checkers, self._scheduler = process, world.checker_set, world.scheduler
        self._command_offset = parts.workload.header_bytes
        self._compares_every_content = parts.compares_every_content
        self._draws = draws
        self._journal = world.journal
        self._journal.restored_at_event.pop(process.name, None)
        self._mean_us, self._snapshot_us = scenario.machine_us, scenario.snapshot_us
        self.results: dict[Index, bytes] = {}
        self._is_busy = False  # with entries or with a restoration that were ordered
        self.trap: Callable[[], None] | None = None  # for its next work; set by the nemesis
        self._job_count = 0
        self._free_at: Micros = 0
        self._stalled_until: Micros = 0
        self._stalled_jobs: list[Callable[[], None]] = []  # what was ordered since

    # --- what the nemesis does to it --------------------------------------------------------

    def stall_until(self, time_us: Micros) -> None:
        """Nothing that is ordered from now on is applied or restored before that time, or `heal`."""
        self._stalled_until = max(self._stalled_until, time_us)
        self._scheduler.at(time_us, self._call_if_alive, self._resume)

    def heal(self) -> None:
        self._stalled_until = 0
        self._resume()

    # --- what the node orders ---------------------------------------------------------------

    def apply(self, order: act.Apply) -> None:
        self._begin_job("entries to be applied")
        self._enqueue(partial(self._apply, order.entries))

    def restore(self, order: act.RestoreSnapshot) -> None:
        self._begin_job("a snapshot to be restored")
        self._enqueue(partial(self._restore, order))

    def take_snapshot(self, order: act.TakeSnapshot) -> None:
        self._check_idle("a snapshot")
        content = self._snapshot()
        self._checkers.safety.check_content(self._process, order.last_included.index, content)
        self._schedule(
            partial(self._store_snapshot, order.last_included, content), self._snapshot_us
        )

    def read_chunk(self, order: act.ReadSnapshotChunk) -> None:
        is_slow = order.transfer % 2 and not order.offset  # the file is not in the cache
        self._schedule(partial(self._read_chunk, order), self._snapshot_us if is_slow else 0)

    def read_entries(self, order: act.ReadEntries) -> None:
        self._schedule(partial(self._read_entries, order))

    def _begin_job(self, what: str) -> None:
        """Something is ordered that takes its time: until it is done the content is in between."""
        self._check_idle(what)
        self._is_busy = True
        trap, self.trap = self.trap, None
        if trap is not None:
            trap()

    def _check_idle(self, what: str) -> None:
        if self._is_busy:
            what = f"orders {what} before what it ordered last is done"
            raise node_violation(ONE_AT_A_TIME, self._process, what)

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if type(entry.payload) is Command:
                self._apply_command(entry.id.index, entry.payload.data[self._command_offset :])
        self.index = entries[-1].id.index
        self._checkers.on_applied(self._process, entries)
        self._is_busy = False
        self._process.deliver(Applied(self.index))

    def _apply_command(self, index: Index, command: bytes) -> None:
        where = f" at index {index}"
        result = call_checked(self._process.name, "apply", self.machine.apply, command, where=where)
        self.results[index] = result
        content = self._snapshot() if self._compares_every_content else None
        self._checkers.determinism.check_result(self._process, index, command, result, content)

    def _restore(self, order: act.RestoreSnapshot) -> None:
        content = self._process.durable_state.snapshot_content(order.snapshot)
        last_included = order.snapshot.last_included
        self._journal.on_restored(self._process.name)
        is_compared = self._compares_every_content
        restore_checked(self._process.name, self.machine, content, is_compared=is_compared)
        self.index = last_included.index
        self._checkers.safety.on_restored(self._process, self.index, content)
        self._is_busy = False
        self._process.deliver(SnapshotRestored(last_included))

    def _snapshot(self) -> bytes:
        return call_checked(self._process.name, "snapshot", self.machine.snapshot)

    def _store_snapshot(self, last: EntryId, content: bytes) -> None:
        self._process.durable_state.store_snapshot(last, content)
        checksum = zlib.crc32(content)
        taken = SnapshotTaken(last_included=last, size_bytes=len(content), checksum=checksum)
        self._process.deliver(taken)

    def _read_chunk(self, order: act.ReadSnapshotChunk) -> None:
        durable_state = self._process.durable_state
        data = durable_state.read_snapshot_chunk(
            order.last_included, order.offset, order.size_bytes
        )
        if self.chunks_to_corrupt and data:
            self.chunks_to_corrupt -= 1
            data = bytes((data[0] ^ 1,)) + data[1:]
        chunk = SnapshotChunkRead(transfer=order.transfer, offset=order.offset, data=data)
        self._process.deliver(chunk)

    def _read_entries(self, order: act.ReadEntries) -> None:
        entries = self._process.durable_state.read_entries(order.first, order.last_index)
        self._checkers.coverage.record(CoveragePoint.OLD_ENTRIES_READ)
        count = 1 + order.read % len(entries)  # a driver need not read all of them
        self._process.deliver(EntriesRead(order.read, entries[:count]))

    def _enqueue(self, perform: Callable[[], None]) -> None:
        if self._scheduler.now < self._stalled_until:
            self._stalled_jobs.append(perform)
            return
        self._free_at = max(self._free_at, self._scheduler.now) + self._draw_delay_us()
        self._scheduler.at(self._free_at, self._call_if_alive, perform)

    def _schedule(self, perform: Callable[[], None], longer_us: Micros = 0) -> None:
        self._scheduler.after(self._draw_delay_us(longer_us), self._call_if_alive, perform)

    def _resume(self) -> None:
        if self._scheduler.now >= self._stalled_until:
            held, self._stalled_jobs = self._stalled_jobs, []
            for perform in held:
                self._enqueue(perform)

    def _call_if_alive(self, perform: Callable[[], None]) -> None:
        if not self._process.has_ended:
            perform()

    def _draw_delay_us(self, longer_us: Micros = 0) -> Micros:
        self._job_count += 1
        job_us = exponential_us(self._mean_us + longer_us, self._draws.roll(self._job_count)[0])
        return job_us + self.slowed_by_us
