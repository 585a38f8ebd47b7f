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
from leto_sim.checkers.observed import violated
from leto_sim.checkers.requests import Requested
from leto_sim.checkers.situations import Situation
from leto_sim.checkers.state_machine import guarded, restore
from leto_sim.node_level.disk import Disk
from leto_sim.result import PropertyViolated, described
from leto_sim.trace import canonical, describe_event
from leto_sim.world.log_on_disk import LogImage, Platter
from leto_sim.world.randomness import Draws, exponential_us, stream
from leto_sim.world.time import NEVER, Clock, Processor

if TYPE_CHECKING:
    from leto_sim.node_level.cluster import Cluster

BACKLOG_MAX = 2_000  # messages that wait for a process, as in a socket's buffer
HEALTHY_CORE = "the core keeps its own invariants"
ONE_AT_A_TIME: Final = "the state machine does one thing at a time"

Trap: TypeAlias = tuple[str, Callable[[], None]]
"""The name of a message, and what is to be done as soon as one has been sent."""
Listener: TypeAlias = Callable[[act.Outcome | None], None]
"""Is told a request's outcome, or None if the process ended before it was known."""


def ignore(_: act.Outcome | None) -> None:
    """Listens where the outcome does not matter."""


class Process:
    def __init__(self, world: "Cluster", name: str, restored: Restored, platter: Platter) -> None:
        names, scenario = (restored.node_id, restored.incarnation), world.scenario
        self.name = name
        self.node_id = restored.node_id
        self.platter = platter
        self.memory = LogImage(platter.log.before_log, platter.log.entries)
        self.disk = Disk(
            platter,
            world.scheduler,
            Draws(world.seed, "disk", *names),
            world.disk_speed,
            on_durable=self._on_durable,
            on_written=lambda seq: self.tell(Written(seq)),
            on_failed=lambda: self.tell(WriteFailed("simulated")),
        )
        dice = stream(world.seed, "node", *names)
        self.node = Node(scenario.config, restored, dice, traced=world.journal.is_traced)
        self.status = self.node.status
        self.is_over = False
        self.machine_work = MachineWork(self, world, Draws(world.seed, "machine", *names))
        self._world = world
        self._scheduler, self._checkers, self._journal = world.scheduler, world.panel, world.journal
        self._listeners_to = world.panel.listeners
        self._transmit, self._traps = world.network.send, world.traps
        self._where = b"%d.%d" % names
        self.clock = Clock.drawn(stream(world.seed, "clock", *names), scenario.clock_drift)
        self._timer_at: Micros | None = None
        self._armed_for: Micros | None = None  # the timer's time by the node's own clock
        self._listeners: dict[RequestId, Listener] = {}
        self._steps: list[str] = []  # done at the event that is being handled
        self._performers: dict[type[act.Action], Callable[..., None]] = {
            act.Write: self._write,
            act.Send: self._send,
            act.Apply: self.machine_work.apply,
            act.Answer: self._answer,
            act.AnnounceRole: self._announce_role,
            act.TakeSnapshot: self.machine_work.take_snapshot,
            act.RestoreSnapshot: self.machine_work.restore,
            act.ReadSnapshotChunk: self.machine_work.read_chunk,
            act.ReadEntries: self.machine_work.read_entries,
            act.Compact: self._compact,
            act.FailStop: lambda _: self.end(),
            act.Trace: self._note_step,
        }
        self._consider = self._handle_traced if world.journal.is_traced else self._handle
        self.processor = Processor(world.scheduler, self._consider)
        self._checkers.node_started(self)
        self._checkers.shows_clock(self, self.clock, lambda: world.scheduler.now)
        self._arm_timer()

    @property
    def machine(self) -> StateMachine:
        return self.machine_work.machine

    def request(self, event: Requested, listeners: dict[RequestId, Listener]) -> None:
        """A client asks the node for something; each listener is told one outcome."""
        assert not self.is_over, "a process that is over cannot be asked"
        self._checkers.requested(self, event)
        self._listeners.update(listeners)
        self.tell(event)

    def receive(self, sender: NodeId, message: Message) -> None:
        self.tell(MessageReceived(sender, message))

    def tell(self, event: Event) -> None:
        if self.is_over:
            return
        if not self.processor.holds_back:
            self._consider(event)
            return
        waiting = self.processor.waiting
        is_full = type(event) is MessageReceived and len(waiting) >= BACKLOG_MAX
        is_known = type(event) is TimerFired and event in waiting  # once is enough
        if not (is_full or is_known):
            self.processor.put_off(event)

    def pause(self) -> None:
        self.processor.pause()

    def resume(self) -> None:
        self.processor.resume()
        if not self.is_over:
            self._arm_timer()

    def slow_down(self, event_us: Micros) -> None:
        self.machine_work.slowed_by_us = event_us
        self.processor.slow_down(event_us)
        if not (self.processor.is_paused or self.is_over):
            self._arm_timer()

    def clock_has_changed(self) -> None:
        if not self.is_over:
            self._timer_at = self._armed_for = None
            self._arm_timer()

    def end(self) -> None:
        if self.is_over:
            return
        self.is_over = True
        self.processor.end()
        self.disk.crash()
        self._checkers.node_ended(self)
        for listener in self._listeners.values():
            listener(None)

    def _handle_traced(self, event: Event) -> None:
        text = f"{self.name} {describe_event(event, self._world.name_of)}"
        if type(event) is MessageReceived and self._world.network.mail is not None:
            self._world.network.mail.taken_in(event.sender, self.node_id, event.message)
        try:
            self._handle(event)
        except PropertyViolated:
            self._journal.halt_at = None  # this ends the run already
            self._trace(text)
            raise
        self._trace(text)

    def _handle(self, event: Event) -> None:
        now, node = self._scheduler.now, self.node
        self._journal.note(self._where, canonical(event))
        shown = self.clock.at(now)
        if type(event) is MessageReceived or type(event) is ConfigurationForced:
            self._checkers.hears(self, event)
        try:
            actions = node.handle(event, shown)
        except Exception as mistake:
            what = described(mistake)
            raise PropertyViolated(HEALTHY_CORE, what, node=self.name) from mistake
        if actions:
            performers = self._performers
            for action in actions:
                performers[type(action)](action)
            if self.is_over:
                return
        self._checkers.handled(self)
        self._checkers.considered(self, event, shown)
        deadline, armed_for = node.deadline, self._armed_for
        # Most deadlines are put off in time: a timer that fires too early is armed again.
        if deadline is not None and (armed_for is None or deadline < armed_for):
            self._arm_timer()

    def _trace(self, text: str) -> None:
        steps, self._steps = tuple(self._steps), []
        self._journal.trace(text, steps)

    def _note_step(self, trace: act.Trace) -> None:
        self._steps.append(describe(trace.record, self._world.name_of))

    def _arm_timer(self) -> None:
        deadline = self.node.deadline
        if deadline is None or (self._armed_for is not None and deadline >= self._armed_for):
            return
        due = self.clock.when(deadline)
        if due >= NEVER:
            return  # the clock stands still
        self._armed_for = deadline
        self._timer_at = max(due, self._scheduler.now)
        self._scheduler.at(self._timer_at, self._on_timer, self._timer_at)

    def _on_timer(self, armed_for: Micros) -> None:
        if self.is_over or armed_for != self._timer_at:
            return
        self._timer_at = self._armed_for = None
        if self.processor.is_paused:
            return  # `resume` arms it again
        deadline = self.node.deadline
        if deadline is not None and deadline <= self.clock.at(self._scheduler.now):
            self.tell(TimerFired())
        else:  # it was put off meanwhile
            self._arm_timer()

    def _write(self, write: act.Write) -> None:
        if self._journal.is_traced:
            self._journal.wrote(write.entries, self._journal.events)
        self._checkers.write_issued(self, write)
        self.memory.perform(write)
        self.disk.submit(write)

    def _send(self, send: act.Send) -> None:
        message = send.message
        for listener in self._listeners_to[type(message)]:
            listener(self, send)
        self._transmit(self.node_id, send.to, message)
        if self._traps:
            self._world.try_trap(self.node_id, message)

    def _answer(self, answer: act.Answer) -> None:
        self._checkers.answered(self, answer)
        self._listeners.pop(answer.request_id)(answer.outcome)

    def _compact(self, compact: act.Compact) -> None:
        self.memory.compact(compact.before_log)
        self.platter.compact(compact.before_log, compact.last_included)

    def _announce_role(self, announcement: act.AnnounceRole) -> None:
        if announcement.role is act.RoleName.LEADER:
            self._world.on_elected(self)

    def _on_durable(self, write: act.Write) -> None:
        self._checkers.write_durable(self, write)
        self._journal.note(self._where, canonical(write))


class MachineWork:
    def __init__(self, process: "Process", world: "Cluster", draws: Draws) -> None:
        parts, scenario = world.parts, world.scenario
        self.machine: StateMachine = parts.machine()
        self.index: Index = 0  # as of which the machine is
        self.slowed_by_us: Micros = 0  # each order, by a slow processor; written by the process
        self.chunks_to_spoil = 0  # the next ones that are read; written by the nemesis
        self._process, self._checkers, self._scheduler = process, world.panel, world.scheduler
        self._command_at = parts.workload.header_bytes
        self._compares_every_content = parts.compares_every_content
        self._draws = draws
        self._journal = world.journal
        self._journal.restorations.pop(process.name, None)
        self._mean_us, self._snapshot_us = scenario.machine_us, scenario.snapshot_us
        self.results: dict[Index, bytes] = {}
        self._is_busy = False  # with entries or with a restoration that were ordered
        self.trap: Callable[[], None] | None = None  # for its next work; set by the nemesis
        self._jobs = 0
        self._free_at: Micros = 0
        self._stalled_until: Micros = 0
        self._held: list[Callable[[], None]] = []  # what was ordered since

    # --- what the nemesis does to it --------------------------------------------------------

    def stall_until(self, time_us: Micros) -> None:
        """Nothing that is ordered from now on is applied or restored before that time, or `mend`."""
        self._stalled_until = max(self._stalled_until, time_us)
        self._scheduler.at(time_us, self._unless_over, self._go_on)

    def mend(self) -> None:
        self._stalled_until = 0
        self._go_on()

    # --- what the node orders ---------------------------------------------------------------

    def apply(self, order: act.Apply) -> None:
        self.begin("entries to be applied")
        self._when_free(partial(self._apply, order.entries))

    def restore(self, order: act.RestoreSnapshot) -> None:
        self.begin("a snapshot to be restored")
        self._when_free(partial(self._restore, order))

    def take_snapshot(self, order: act.TakeSnapshot) -> None:
        self._check_idle("a snapshot")
        content = self._snapshot()
        self._checkers.safety.has_content(self._process, order.last_included.index, content)
        self._later(partial(self._keep_snapshot, order.last_included, content), self._snapshot_us)

    def read_chunk(self, order: act.ReadSnapshotChunk) -> None:
        is_slow = order.transfer % 2 and not order.offset  # the file is not in the cache
        self._later(partial(self._read_chunk, order), self._snapshot_us if is_slow else 0)

    def read_entries(self, order: act.ReadEntries) -> None:
        self._later(partial(self._read_entries, order))

    def begin(self, what: str) -> None:
        """Something is ordered that takes its time: until it is done the content is in between."""
        self._check_idle(what)
        self._is_busy = True
        trap, self.trap = self.trap, None
        if trap is not None:
            trap()

    def _check_idle(self, what: str) -> None:
        if self._is_busy:
            what = f"orders {what} before what it ordered last is done"
            raise violated(ONE_AT_A_TIME, self._process, what)

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if type(entry.payload) is Command:
                self._perform(entry.id.index, entry.payload.data[self._command_at :])
        self.index = entries[-1].id.index
        self._checkers.applied(self._process, entries)
        self._is_busy = False
        self._process.tell(Applied(self.index))

    def _perform(self, index: Index, command: bytes) -> None:
        where = f" at index {index}"
        result = guarded(self._process.name, "apply", self.machine.apply, command, where=where)
        self.results[index] = result
        content = self._snapshot() if self._compares_every_content else None
        self._checkers.determinism.performed(self._process, index, command, result, content)

    def _restore(self, order: act.RestoreSnapshot) -> None:
        content = self._process.platter.content(order.snapshot)
        last_included = order.snapshot.last_included
        self._journal.restored(self._process.name)
        is_compared = self._compares_every_content
        restore(self._process.name, self.machine, content, is_compared=is_compared)
        self.index = last_included.index
        self._checkers.safety.restored(self._process, self.index, content)
        self._is_busy = False
        self._process.tell(SnapshotRestored(last_included))

    def _snapshot(self) -> bytes:
        return guarded(self._process.name, "snapshot", self.machine.snapshot)

    def _keep_snapshot(self, last: EntryId, content: bytes) -> None:
        self._process.platter.keep_content(last, content)
        checksum = zlib.crc32(content)
        taken = SnapshotTaken(last_included=last, size_bytes=len(content), checksum=checksum)
        self._process.tell(taken)

    def _read_chunk(self, order: act.ReadSnapshotChunk) -> None:
        platter = self._process.platter
        data = platter.content_piece(order.last_included, order.offset, order.size_bytes)
        if self.chunks_to_spoil and data:
            self.chunks_to_spoil -= 1
            data = bytes((data[0] ^ 1,)) + data[1:]
        chunk = SnapshotChunkRead(transfer=order.transfer, offset=order.offset, data=data)
        self._process.tell(chunk)

    def _read_entries(self, order: act.ReadEntries) -> None:
        entries = self._process.platter.read_entries(order.first, order.last_index)
        self._checkers.situations.occurred(Situation.OLD_ENTRIES_READ)
        count = 1 + order.read % len(entries)  # a driver need not read all of them
        self._process.tell(EntriesRead(order.read, entries[:count]))

    def _when_free(self, perform: Callable[[], None]) -> None:
        if self._scheduler.now < self._stalled_until:
            self._held.append(perform)
            return
        self._free_at = max(self._free_at, self._scheduler.now) + self._delay_us()
        self._scheduler.at(self._free_at, self._unless_over, perform)

    def _later(self, perform: Callable[[], None], longer_us: Micros = 0) -> None:
        self._scheduler.after(self._delay_us(longer_us), self._unless_over, perform)

    def _go_on(self) -> None:
        if self._scheduler.now >= self._stalled_until:
            held, self._held = self._held, []
            for perform in held:
                self._when_free(perform)

    def _unless_over(self, perform: Callable[[], None]) -> None:
        if not self._process.is_over:
            perform()

    def _delay_us(self, longer_us: Micros = 0) -> Micros:
        self._jobs += 1
        job_us = exponential_us(self._mean_us + longer_us, self._draws.roll(self._jobs)[0])
        return job_us + self.slowed_by_us
