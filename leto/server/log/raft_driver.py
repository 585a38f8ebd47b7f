"""Drives the consensus core: gives events to it, and performs its actions, until the core is quiet.

Responsible for the driver's part of the contract in `leto.raft.actions`: each request gets its answer, entries go to the state
machine in portions, and the other actions go to the disk and to the links.

Invariants:
    1. The core gets events in the order in which they happened.
    2. One turn applies about `apply_bytes_per_call`; the next turn comes at once for the rest.
"""

from collections import deque
from collections.abc import Callable
from typing import assert_never

from leto.checksums import Checksummed, Part
from leto.raft.actions import (
    Action,
    AnnounceRole,
    Answer,
    Apply,
    Compact,
    FailStop,
    Outcome,
    ReadEntries,
    ReadSnapshotChunk,
    RestoreSnapshot,
    RoleName,
    Send,
    TakeSnapshot,
    Trace,
    Write,
)
from leto.raft.configuration import ConfigurationChange
from leto.raft.entries import Entry
from leto.raft.events import (
    Applied,
    ChangeRequested,
    CommandsProposed,
    ConfigurationForced,
    Event,
    Proposal,
    ReadPolicy,
    ReadRequested,
    SnapshotRequested,
    SplitApplied,
    TimerFired,
    TransferRequested,
)
from leto.raft.messages import Message
from leto.raft.node import Node
from leto.raft.types import Index, NodeId, RequestId, Term
from leto.server.host.turn import Turn
from leto.server.log.log import ReplicatedLog
from leto.server.log.storage import Storage
from leto.server.settings import Limits

OutcomeCallback = Callable[[Outcome], None]


class RaftDriver:
    """The core with its driver.

    Args:
        events: the queue of events for the core; `run` takes them.
        send: sends a message to a peer, or drops it.
        applied: called when all entries of one `Apply` have been applied.
        role_changed: called when the core's role, term or leader has changed.
        fail: called with the reason when the core has stopped for good.
    """

    def __init__(
        self,
        node: Node,
        events: deque[Event],
        turn: Turn,
        limits: Limits,
        storage: Storage,
        log: ReplicatedLog,
        *,
        send: Callable[[NodeId, Message], None],
        on_applied: Callable[[tuple[Entry, ...]], None],
        on_role_change: Callable[[AnnounceRole], None],
        on_fail_stop: Callable[[str], None],
    ) -> None:
        self._node = node
        self._turn = turn
        self._limits = limits
        self._storage = storage
        self._applier = log.applier
        self._log_clock = log.log_clock
        self._send = send
        self._on_applied = on_applied
        self._on_role_change = on_role_change
        self._on_fail_stop = on_fail_stop
        self.events = events
        self._callbacks: dict[RequestId, OutcomeCallback] = {}
        self._last_request_id: RequestId = 0
        self._apply_queue: deque[Entry] = deque()
        self._current_apply: Apply | None = None
        self._make_applied_event: Callable[[Index], Event] = (
            Applied  # the end of that order; see `split`
        )
        self._apply_bytes_left = limits.apply_bytes_per_call
        self._turn_number = turn.number  # the last turn in which `run` was called
        self.has_timer_fired = False  # the core's timer, in this turn
        self._timer_deadline = node.deadline
        self.deadline = node.deadline  # when `run` must be called again
        self.status = node.status
        self.is_leading = False

    @property
    def applied_index(self) -> Index:
        """The last entry that the state machine has applied, even if an `Apply` is not finished."""
        if self._apply_queue:
            return self._apply_queue[0].id.index - 1
        ordered = self._current_apply.entries[-1].id.index if self._current_apply is not None else 0
        return max(ordered, self.status.last_applied)

    def propose(
        self,
        data: Part,
        then: OutcomeCallback,
        *,
        may_grow: bool,
        term: Term,
        awaited_by: tuple[NodeId, ...],
    ) -> None:
        """Propose a command: see `CommandsProposed`."""
        request_id = self._register_callback(then)
        if isinstance(data, Checksummed):
            proposal = Proposal(request_id, data.data, data.checksum)
        else:
            proposal = Proposal(request_id, data)
        self.events.append(CommandsProposed((proposal,), may_grow, term, awaited_by))

    def request_read(self, then: OutcomeCallback, policy: ReadPolicy = ReadPolicy.INDEX) -> None:
        """Ask when the state machine is recent enough for a read."""
        self.events.append(ReadRequested(self._register_callback(then), policy))

    def request_changes(
        self, changes: tuple[ConfigurationChange, ...], then: OutcomeCallback
    ) -> None:
        """Ask for a new configuration: these changes are made in this order, in one entry."""
        self.events.append(ChangeRequested(self._register_callback(then), changes))

    def request_transfer(self, to: NodeId | None, then: OutcomeCallback) -> None:
        """Ask the leader to hand over to a node; None: to the best one (§3.10)."""
        self.events.append(TransferRequested(self._register_callback(then), to))

    def force_configuration(self, survivors: tuple[NodeId, ...], then: OutcomeCallback) -> None:
        """Continue with the survivors of a lost quorum, on an operator's order."""
        self.events.append(ConfigurationForced(self._register_callback(then), survivors))

    def request_snapshot(self, then: OutcomeCallback) -> None:
        """Ask for a snapshot now."""
        self.events.append(SnapshotRequested(self._register_callback(then)))

    def split(self, cluster_id: int, first_command: bytes) -> None:
        """The entry that is being applied is the last one of the old cluster for this node: see `SplitApplied`."""
        assert self._current_apply is not None, "an entry is being applied"
        while len(self._apply_queue) > 1:
            self._apply_queue.pop()
        last = self._apply_queue[0].id.index
        self._current_apply = Apply(
            tuple([e for e in self._current_apply.entries if e.id.index <= last])
        )

        def report(index: Index) -> Event:
            self._make_applied_event = Applied
            return SplitApplied(index=index, cluster_id=cluster_id, first_command=first_command)

        self._make_applied_event = report

    def run(self) -> bool:
        """Continue until the core is quiet, or has used its share of the turn; return whether there were events."""
        may_fire = self._turn_number != self._turn.number  # False in the node's first turn
        if may_fire:
            self._turn_number, self.has_timer_fired = self._turn.number, False
            self._apply_bytes_left = self._limits.apply_bytes_per_call
        if self._apply_queue:
            self._apply_within_budget()
        is_active = bool(self.events)
        if is_active:
            self._process_events()
        # After the events, because they may have changed the deadline.
        if may_fire and self._timer_deadline is not None and self._timer_deadline <= self._turn.now:
            is_active = self.has_timer_fired = True
            self.events.append(TimerFired())
            self._process_events()
        return is_active

    def _process_events(self) -> None:
        node, events, now = self._node, self.events, self._turn.now
        while events:
            for action in node.handle(events.popleft(), now, is_last=not events):
                self._perform(action)
            if self._apply_queue:
                self._apply_within_budget()
        self._timer_deadline = node.deadline
        self.deadline = (
            now if self._apply_queue and not self._applier.is_paused else self._timer_deadline
        )

    def _register_callback(self, then: OutcomeCallback) -> RequestId:
        self._last_request_id += 1
        self._callbacks[self._last_request_id] = then
        return self._last_request_id

    def _perform(self, action: Action) -> None:
        match action:
            case Write():
                self._storage.write(action)
            case Send(to=to, message=message):
                self._send(to, message)
            case Apply(entries=entries):
                self._current_apply = action
                self._apply_queue.extend(entries)
            case Answer(request_id=request_id, outcome=outcome):
                self._callbacks.pop(request_id)(outcome)
            case AnnounceRole(role=role):
                self.is_leading = role is RoleName.LEADER
                self._on_role_change(action)
            case TakeSnapshot():
                self._storage.take_snapshot(action)
            case RestoreSnapshot():
                self._storage.restore_snapshot(action)
            case ReadSnapshotChunk():
                self._storage.read_chunk(action)
            case ReadEntries():
                self._storage.read_entries(action)
            case Compact():
                self._storage.compact(action)
            case FailStop(reason=reason):
                self._on_fail_stop(reason)
            case Trace():
                pass  # a server asks for none
            case _:
                assert_never(action)

    def _apply_within_budget(self) -> None:
        applying = self._apply_queue
        while applying and self._apply_bytes_left > 0 and not self._applier.is_paused:
            entry = applying[0]
            self._log_clock.invalidate_expiry_cache()
            if not self._applier.apply(entry):
                self._apply_bytes_left = 0
                return
            applying.popleft()
            self._apply_bytes_left -= entry.size_bytes
            if not applying:
                assert self._current_apply is not None, "what is applied was ordered"
                self._on_applied(self._current_apply.entries)
                self.events.append(self._make_applied_event(entry.id.index))
