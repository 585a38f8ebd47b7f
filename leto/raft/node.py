"""The door: one event in, the actions that follow from it out.

Responsible for the order in which things are considered, which is fixed:

    1. the caller's mistakes are refused, and change nothing;
    2. the event: a message, or a fact of our own;
    3. its consequences: leadership lost, commit, reads, replication, the
       state machine, snapshots;
    4. one write, and the actions.

It holds no rule of its own beyond that order. Reading order of the rules:
`reception`, `role_changes`, `election`, `replication`, `commitment`, `snapshots`,
`snapshot_sending`, `snapshot_receiving`, `membership`, `transfer`, `reads`, `leases`,
`recovery`, `division`, `failure`.
"""

import warnings
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from leto.raft import (
    commitment,
    division,
    election,
    failure,
    membership,
    reads,
    reception,
    recovery,
    replication,
    snapshot_sending,
    snapshots,
    transfer,
)
from leto.raft.actions import Action, AnnounceRole, RoleName
from leto.raft.boot import initial_state
from leto.raft.config import Config
from leto.raft.entries import Restored
from leto.raft.errors import ClockWentBack, EventOutOfOrder
from leto.raft.events import (
    AnswerToOrder,
    Applied,
    ChangeRequested,
    CommandsProposed,
    ConfigurationForced,
    DiskRoomChanged,
    Divided,
    EntriesRead,
    Event,
    MessageReceived,
    PeerGone,
    ReadRequested,
    SnapshotChunkRead,
    SnapshotRequested,
    SnapshotRestored,
    SnapshotTaken,
    TimerFired,
    TransferRequested,
    WriteFailed,
    Written,
)
from leto.raft.role_changes import become_follower
from leto.raft.roles import Candidate, Follower, Leader, Role
from leto.raft.status import Status
from leto.raft.traces import Reason
from leto.raft.traces.cluster import ConfigurationCommitted
from leto.raft.traces.elections import SteppedDown
from leto.raft.traces.log import CommitAdvanced
from leto.raft.types import Dice, Micros, NodeId, Term

_APPLIED_WITHIN_US: Final = 5_000_000
_GATHERED: Final = frozenset({Applied, CommandsProposed, MessageReceived, Written})
_OWN_WORK: Final = frozenset({Applied, ReadRequested, Written})
"""These events give a leader nothing to replicate, unless they commit an entry."""


def _may_wait(role: Role, kind: type[Event]) -> bool:
    """Whether the consequences of this event may wait for the next event.

    That is safe on a leader, whose log only grows. But during a round for reads, the leader must
    note which followers answer first: see `Leader.confirmers`.
    """
    return type(role) is Leader and kind in _GATHERED and role.confirmation is None


class Node:
    """The consensus of one node.

    Args:
        config: the settings.
        restored: what the disk held.
        rng: a seeded generator, for election timeouts only.
        traced: whether to say each step of the protocol, as a `Trace`.

    Raises:
        InvalidRestored: the disk cannot have been a node's.
    """

    def __init__(
        self, config: Config, restored: Restored, rng: Dice, *, traced: bool = False
    ) -> None:
        self._state = initial_state(config, restored, rng)
        self._state.is_traced = traced
        self._traced_commit = self._state.commit_index
        self._has_started = False
        self._restored_index = self._state.last_applied
        self._remind_at: Micros | None = None  # when to warn that `Applied` is missing
        self._handler_of = self._handlers()
        self._has_news = True  # which followers may have to hear
        self._is_behind = False  # the last events have yet to have their consequences
        self._announced = (RoleName.FOLLOWER, self._state.current_term, self._state.leader)

    @property
    def status(self) -> Status:
        """A read-only view."""
        return Status(self._state)

    @property
    def deadline(self) -> Micros | None:
        """Call `handle(TimerFired(), now)` no later than this; None if there is no need."""
        state = self._state
        role = state.role
        if state.failed:
            return None
        if not self._has_started:
            return state.now
        if isinstance(role, Leader):
            own, commit_due = role.heartbeat_deadline, role.commit_due
            if commit_due is not None and commit_due < own:
                own = commit_due
            confirmation = role.confirmation
            if confirmation is not None and confirmation.others_due is not None:
                own = min(own, confirmation.others_due)
        else:
            own = role.deadline
        if state.readable or state.follower_reads.read:
            return min(own, reads.deadline(state))
        return own

    def handle(self, event: Event, now: Micros, *, is_last: bool = True) -> Sequence[Action]:
        """What is to be done about it. Every action may be performed at once.

        Args:
            event: what has happened.
            now: microseconds of a monotonic clock.
            is_last: False if the caller will pass another event at the same time. The node may then
                return what is to be done about both together.

        Raises:
            ClockWentBack: `now` is before that of an earlier call.
            EventOutOfOrder: the event answers nothing that was ordered.
        """
        state = self._state
        if now < state.now and self._has_started:
            raise ClockWentBack(f"now went back: {now} < {state.now}")
        if state.failed:
            return failure.refuse(event)
        if not self._has_started:
            self._start(event, now)
        role, before, state.now, kind = state.role, state.now, now, type(event)
        if self._is_behind and kind not in _GATHERED:
            self._conclude(role)
            role = state.role
        try:
            self._handler_of[kind](event)
        except EventOutOfOrder:
            state.now = before  # nothing has changed, the clock included
            raise
        write = None
        if not state.failed:
            if kind not in _OWN_WORK or state.role is not role:
                self._has_news = True
            self._is_behind = not is_last and state.role is role and _may_wait(role, kind)
            if self._is_behind:
                return ()
            self._conclude(role)
            if state.lane.coming is not None:
                write = state.lane.issue(state.log.last.index, now)
        actions, state.actions = state.actions, []
        # First, since the disk is what the others wait for.
        return actions if write is None else [write, *actions]

    def _start(self, event: Event, now: Micros) -> None:
        if isinstance(event, AnswerToOrder):
            raise EventOutOfOrder(f"nothing has been ordered yet: {event}")
        state, role = self._state, self._state.role
        assert isinstance(role, Follower), "§3.4: a node starts as a follower"
        self._has_started, state.now = True, now
        alone = state.configuration.voters == (state.node_id,)
        # The only voter has no leader to wait for.
        role.deadline = now + (0 if alone else state.election_timeout())
        # §6.4.1: what this node promised before it stopped, it no longer knows.
        state.promised_until = now + state.configurations.longest_lease_us

    def _handlers(self) -> dict[type[Event], Callable[..., None]]:
        """What considers each event: a table, since it takes a fourth of a match's time."""
        state = self._state
        return {
            MessageReceived: partial(reception.receive, state),
            Written: self._on_written,
            CommandsProposed: partial(replication.on_commands_proposed, state),
            Applied: self._on_applied,
            TimerFired: self._on_timer,
            ReadRequested: partial(reads.on_read_requested, state),
            EntriesRead: partial(replication.on_entries_read, state),
            SnapshotChunkRead: partial(snapshot_sending.on_snapshot_chunk_read, state),
            SnapshotTaken: partial(snapshots.on_snapshot_taken, state),
            SnapshotRestored: partial(snapshots.on_snapshot_restored, state),
            SnapshotRequested: partial(snapshots.on_snapshot_requested, state),
            ChangeRequested: partial(membership.on_change_requested, state),
            TransferRequested: partial(transfer.on_transfer_requested, state),
            ConfigurationForced: partial(recovery.on_configuration_forced, state),
            Divided: partial(division.on_divided, state),
            PeerGone: partial(election.on_peer_gone, state),
            DiskRoomChanged: self._on_disk_room_changed,
            WriteFailed: partial(failure.fall_silent, state),
        }

    # --- our own facts ----------------------------------------------------------------

    def _on_written(self, event: Written) -> None:
        state = self._state
        state.actions.extend(state.lane.complete(event.seq))
        if state.snapshots.naming is not None:
            snapshots.on_naming_written(state)
        if state.snapshots.to_compact:
            self._has_news = True  # a follower may need the snapshot now
        match state.role:
            case Leader() as role:
                role.may_commit = True  # §10.2.1: the leader counts like any other
            case Follower() as role:
                replication.acknowledge_written(state, role)
            case Candidate() as role:
                election.on_own_vote_written(state, role)
            case _:
                pass  # a pre-candidate asks for nothing durable

    def _on_applied(self, event: Applied) -> None:
        state = self._state
        commitment.on_applied(state, event.index)
        if type(state.role) is Follower and not state.has_to_apply:
            election.on_log_applied(state, state.role)
            transfer.on_log_applied(state, state.role)
        snapshots.take_if_due(self._state)

    def _on_disk_room_changed(self, event: DiskRoomChanged) -> None:
        state = self._state
        state.has_disk_reserve = event.has_reserve
        if event.has_room:
            state.no_disk_room_since = None
            if isinstance(state.role, Leader):
                state.role.withdraw_at = None
        elif state.has_disk_room:
            state.no_disk_room_since = state.now

    def _on_timer(self, _: TimerFired) -> None:
        state = self._state
        if state.applying and state.last_applied == self._restored_index:
            self._remind_of_applied()
        reads.on_reads_timer(state)
        role = state.role
        if not isinstance(role, Leader):
            election.on_election_timer(state, role)
        elif state.now >= role.heartbeat_deadline:
            self._on_heartbeat_timer(role)

    def _remind_of_applied(self) -> None:
        """Warn the author of a driver that never reports `Applied`: its requests get no answers."""
        now = self._state.now
        if self._remind_at is None:
            self._remind_at = now + _APPLIED_WITHIN_US
        elif now >= self._remind_at:
            warnings.warn(
                "the driver has not reported Applied for the first Apply, so the node applies and"
                " answers nothing: after each Apply, call handle(Applied(entries[-1].id.index), now)",
                RuntimeWarning,
                stacklevel=2,
            )

    def _on_heartbeat_timer(self, leader: Leader) -> None:
        state = self._state
        disk_has_hung = replication.has_to_let_others_write(state)
        if disk_has_hung or replication.has_lost_quorum(state, leader):
            state.trace(SteppedDown, Reason.DISK_HANGS if disk_has_hung else Reason.QUORUM_LOST)
            become_follower(state, state.current_term, None)
            return
        transfer.give_up_overdue(state, leader)
        transfer.withdraw_if_full(state, leader)
        previous_heartbeat = leader.heartbeat_deadline - state.config.heartbeat_interval_us
        # Here only: rounds of reads are as frequent as reads, and must put nothing off.
        leader.heartbeat_deadline = state.now + state.config.heartbeat_interval_us
        membership.promote_joined(state, leader, previous_heartbeat)
        snapshot_sending.resend_lost_chunks(state, leader)
        replication.repeat_probes(leader)
        replication.heartbeat(state, leader)

    # --- consequences -----------------------------------------------------------------

    def _conclude(self, role_before: Role) -> None:
        state = self._state
        if type(state.role) is Candidate:
            recovery.force_when_agreed(state, state.role)
        if type(state.role) is Leader:
            self._lead(state.role)
        # Term and leader are a role's for as long as it lasts: a new one is a new role.
        if state.role is not role_before:
            self._leave(role_before)
        # Most events have none of these consequences: each says itself what it takes.
        work = state.snapshots
        if work.to_restore is not None:
            snapshots.restore_when_idle(state)
        if state.is_traced:
            self._trace_commit()
        if state.commit_index > state.last_applied and not state.applying:
            commitment.apply_committed(state)
        if state.readable:
            reads.answer_readable(state)
        if work.to_compact:
            snapshots.compact_when_unread(state)

    def _leave(self, role: Role) -> None:
        state = self._state
        if isinstance(role, Leader):
            transfer.conclude(state, role)
            replication.give_up_joint_request(state, role)
            reads.give_up_leading(state, role)
            replication.give_up_proposals(state)
        elif isinstance(role, Candidate):
            recovery.conclude(state, role)
        reads.follow_another(state)
        self._announce()

    def _lead(self, leader: Leader) -> None:
        state, commit_index = self._state, self._state.commit_index
        if leader.may_commit:
            commitment.advance_commit_index(state, leader)
            if state.is_traced:
                self._trace_commit()
        if leader.is_changing:
            membership.leave_joint(state, leader)
        if leader.confirmation is not None:
            reads.finish_confirmed_reads(state, leader)
        if leader.confirmation is not None or leader.waiting_reads:
            reads.confirm_reads(state, leader)
        if self._has_news or state.commit_index > commit_index or leader.is_changing:
            self._has_news = False
            replication.replicate(state, leader)
        if leader.hand_over is not None:
            transfer.hand_over_when_ready(state, leader)
        if leader.is_changing:
            membership.forget_departed(state, leader)
            if membership.is_removed(state):
                replication.heartbeat(state, leader)  # §4.2.2: let the others commit it too
                state.trace(SteppedDown, Reason.REMOVED)
                become_follower(state, state.current_term, None)

    def _trace_commit(self) -> None:
        state, before = self._state, self._traced_commit
        if state.commit_index == before:
            return
        self._traced_commit = state.commit_index
        state.trace(CommitAdvanced, state.commit_index)
        if before < state.configurations.effective_index <= state.commit_index:
            state.trace(ConfigurationCommitted, state.configurations.effective_index)

    def _announce(self) -> None:
        state = self._state
        now: tuple[RoleName, Term, NodeId | None] = (
            state.role.name,
            state.current_term,
            state.leader,
        )
        if now != self._announced:
            self._announced = now
            state.actions.append(AnnounceRole(*now))
