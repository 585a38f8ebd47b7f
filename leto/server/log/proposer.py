"""The leader proposes entries: each may hold the batches of several nodes.

Responsible for when an entry is proposed, for the batches in it, and for those that other nodes forward (`forwarder` is
their side). The leader answers a forwarded batch only if it refuses the batch: otherwise its node sees it in the log.

Invariants:
    1. A batch is proposed once, and only in the term that it names. Batches that are not in an entry when the term ends are
       dropped: their nodes will see that they were not done.
    2. If a batch comes again, the leader gives the same answer. No node leads a term twice, so the answers need not be
       durable.
    3. The clients of one node cannot keep those of another out of the log.
    4. While scripts wait or run, nothing is proposed, so scripts see everything that the log has before their entry.
    5. A batch that comes or waits for too long is not proposed: its clients have given up (`forwarder`).
    6. No batch of a dividing member is proposed. That node sees this log only up to the dividing entry, and sends the batches
       that it has not seen there to its new group.
"""

from collections import deque
from functools import partial
from typing import Final, NamedTuple

from leto.checksums import Part
from leto.control_commands import level_command
from leto.raft.actions import Committed, Outcome, Refusal, Refused
from leto.raft.types import Micros, NodeId, Term
from leto.resp import ErrorReply
from leto.ropes import Body, Rope
from leto.server.host.host import Host
from leto.server.host.links import Links
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.batches import APPEND_TIMEOUT_MS, Batch
from leto.server.log.entries import decode_requests, encode_entry, replace_requests
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.log.raft_driver import RaftDriver
from leto.server.log.storage import Storage
from leto.steps import Steps
from leto.wire import BatchRejected, ForwardedBatch, RejectionCode

_TRANSIENT_REFUSALS: Final = frozenset({Refusal.NOT_LEADER, Refusal.TRANSFER_PENDING})
_NEVER_MS: Final = 1 << 62
_DISK_FULL_REFUSALS: Final = frozenset({Refusal.DISK_FULL, Refusal.DISKS_FULL})


class EntryBuilder(NamedTuple):
    """The batches of the next entry."""

    term: Term
    own_batch: Batch | None
    forwarded_batches: list[tuple[NodeId, ForwardedBatch]]

    @property
    def has_scripts(self) -> bool:
        """Whether a batch has scripts."""
        is_own = self.own_batch is not None and self.own_batch.has_scripts
        return is_own or any(batch.has_scripts for _, batch in self.forwarded_batches)

    @property
    def may_grow(self) -> bool:
        """Whether a batch may make the data larger."""
        is_own = self.own_batch is not None and self.own_batch.may_grow
        return is_own or any(batch.may_grow for _, batch in self.forwarded_batches)


class Proposer:
    """Puts batches into the log while this node leads."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        raft_driver: RaftDriver,
        storage: Storage,
        links: Links,
    ) -> None:
        self._turn = host.turn
        self._machine = log.machine
        self._limits = host.settings.limits
        self._batches = log.batches
        self._log_clock = log.log_clock
        self._commit_latency = log.commit_latency
        self._raft_driver = raft_driver
        self._storage = storage
        self._links = links
        self._admission = log.admission
        self._forwarded: deque[tuple[NodeId, ForwardedBatch]] = deque()
        self._forwarded_first = False  # the last entry had no room for all of them
        # The last batch of each node in this term, and why it was refused: invariant 2.
        self._last_batch_by_node: dict[NodeId, tuple[int, int, BatchRejected | None]] = {}
        self._proposed_bytes = 0  # of the entries that are not committed
        self._upgrades_itself = log.machine.upgrades_itself
        self._build_steps: Steps[None] | None = (
            None  # the next entry, if it takes several turns to make
        )
        self._step_timer = Timer(host.timers, lambda: None)  # brings the next turn at once
        self._linger_timer = Timer(
            host.timers, lambda: None
        )  # the next entry has waited long enough

    def end_term(self) -> None:
        """This node does not lead any more."""
        self._build_steps = None
        self._step_timer.set(None)
        self._forwarded.clear()
        self._last_batch_by_node.clear()

    def on_forwarded_batch(self, sender: NodeId, batch: ForwardedBatch) -> None:
        """Another node forwards a batch."""
        if not self._raft_driver.is_leading or batch.term != self._raft_driver.status.current_term:
            return  # that node will learn of the new term, and see what the log has
        life, number, refused = self._last_batch_by_node.get(sender, (0, 0, None))
        if life == batch.incarnation and batch.batch_id <= number:
            if refused is not None and batch.batch_id == number:
                self._links.send(sender, refused)
            return
        self._last_batch_by_node[sender] = batch.incarnation, batch.batch_id, None
        if batch.is_withdrawn:
            self._reject_forwarded(sender, batch, _too_late_rejection(batch))
            return
        rejection = self._admission.check_forwarded_batch(sender, batch)
        if rejection is None:
            self._forwarded.append((sender, batch))
        else:
            self._reject_forwarded(sender, batch, rejection)

    def run(self) -> None:
        """Propose the next entry, if it is time for one."""
        if self._build_steps is not None:
            if self._step_timer.deadline is None:
                self._run_build_step()
            return
        if not (
            self._batches.open_batch.command_count
            or self._forwarded
            or self._log_clock.needs_time_entry
        ):
            return  # as in most calls
        if not self._log_clock.is_leading:
            return  # until it has applied the entries of earlier terms, it may not know the log's time
        if self._forwarded:
            self._reject_overdue()
        if self._admission.forwards_writes and self._raft_driver.status.transfer_target is not None:
            return  # the next leader will propose the batches
        if (
            self._has_scripts_to_prepare
            and self._raft_driver.applied_index < self._raft_driver.status.last_log.index
        ):
            return  # scripts need all earlier entries: invariant 4
        has_waiting = self._batches.open_batch.command_count or self._forwarded
        if (has_waiting and self._may_propose() and not self._linger_if_useful()) or (
            self._log_clock.needs_time_entry
        ):
            if has_waiting and (not self._machine.stamp_ms or self._upgrades_itself):
                self._raise_to_newest_level()
            self._propose()

    def _reject_overdue(self) -> None:
        now_ms = self._log_clock.stamp_ms()
        dividing = self._raft_driver.status.configuration.splitting
        if dividing or any(_append_deadline_ms(batch) < now_ms for _, batch in self._forwarded):
            waiting, self._forwarded = self._forwarded, deque()
            for sender, batch in waiting:
                if _append_deadline_ms(batch) < now_ms or sender in dividing:
                    self._reject_forwarded(sender, batch, _too_late_rejection(batch))
                else:
                    self._forwarded.append((sender, batch))

    def _raise_to_newest_level(self) -> None:
        """Let the log use the newest command level: in a new cluster at once, with programs once every member knows it.

        When the waiting commands came, this node may not have known yet that the cluster is new.
        """
        machine, consensus = self._machine, self._admission.cluster_view
        if consensus is None or machine.command_level >= machine.newest_level:
            return
        if consensus.can_start_at_newest_level(machine) or (
            self._upgrades_itself and not consensus.members_below(machine.newest_level)
        ):
            slot = PendingWrite(
                InternalRequester(), [level_command(machine.newest_level)], self._turn.now
            )
            self._batches.add_first(slot)

    @property
    def _has_scripts_to_prepare(self) -> bool:
        """Whether scripts wait, and the machine runs scripts before their entry is proposed."""
        if self._batches.open_batch.has_scripts or (
            self._forwarded and any(batch.has_scripts for _, batch in self._forwarded)
        ):
            return self._machine.needs_preparation
        return False

    def _may_propose(self) -> bool:
        """Whether to propose the next entry now, and not let it grow while others are being written."""
        if self._storage.writes_in_flight < self._limits.writes_in_flight_max:
            return True
        return (
            self._batches.is_full
            and self._proposed_bytes < self._limits.batch_bytes_max
            and not self._raft_driver.status.disk_has_hung
        )

    def _linger_if_useful(self) -> bool:
        """Whether more clients are about to write, so that the next entry should wait for them."""
        until = None if self._forwarded else self._batches.linger_deadline(self._turn.now)
        if until is not None:
            self._linger_timer.set_earlier(until)
        return until is not None

    def _propose(self) -> None:
        draft = self._collect_batches()
        batches: list[Body] = [batch.data for _, batch in draft.forwarded_batches]
        if draft.own_batch is not None:
            knows_tickets = self._admission.all_support_tickets
            encode = self._batches.encode if knows_tickets else self._batches.encode_without_ticket
            batches.append(encode(draft.own_batch))
        stamp_ms = self._log_clock.begin_entry()
        if draft.has_scripts and self._machine.needs_preparation:
            self._build_steps = self._run_scripts_and_propose(draft, batches, stamp_ms)
        elif (entry := encode_entry(stamp_ms, batches)).is_long:
            self._build_steps = self._assemble_and_propose(draft, entry, stamp_ms)
        else:
            self._submit_to_raft(draft, entry.joined(), stamp_ms)
            return
        self._run_build_step()

    def _collect_batches(self) -> EntryBuilder:
        """Take as many batches as the next entry has room for."""
        term, bytes_max = self._raft_driver.status.current_term, self._limits.batch_bytes_max
        own: Batch | None = None
        forwarded: list[tuple[NodeId, ForwardedBatch]] = []
        if self._forwarded_first:
            bytes_max -= self._take_forwarded(forwarded, bytes_max)
        if bytes_max > 0 and self._batches.open_batch.command_count:
            own = self._batches.seal(term)
            bytes_max -= own.size_bytes
        if self._forwarded:
            self._take_forwarded(forwarded, bytes_max)
        self._forwarded_first = bool(self._forwarded)
        return EntryBuilder(term, own, forwarded)

    def _run_scripts_and_propose(
        self, draft: EntryBuilder, batches: list[Body], stamp_ms: int
    ) -> Steps[None]:
        """Run the scripts of an entry, which then holds their writes in their place."""
        preparation = self._machine.prepare(stamp_ms, self._limits.write_bytes_max)
        decided: list[Rope] = []
        for batch in batches:
            data = batch.joined() if isinstance(batch, Rope) else batch
            requests = yield from preparation.rewrite_requests(decode_requests(data))
            decided.append(replace_requests(data, requests))
        yield from self._assemble_and_propose(draft, encode_entry(stamp_ms, decided), stamp_ms)

    def _assemble_and_propose(self, draft: EntryBuilder, entry: Rope, stamp_ms: int) -> Steps[None]:
        data = (yield from entry.join_in_steps()) if entry.is_long else entry.joined()
        until_ms = [_append_deadline_ms(batch) for _, batch in draft.forwarded_batches]
        if self._log_clock.stamp_ms() > min([stamp_ms + APPEND_TIMEOUT_MS, *until_ms]):
            self._log_clock.on_entry_lost(stamp_ms)
            self._requeue_or_reject(
                draft, errors.NOT_PROPOSED, RejectionCode.LATER, is_transient=True
            )
        else:
            self._submit_to_raft(draft, data, stamp_ms)

    def _run_build_step(self) -> None:
        """Take the next step; the others follow in later turns."""
        assert self._build_steps is not None, "an entry is being made"
        for _ in self._build_steps:
            self._step_timer.set_in(0)
            return
        self._build_steps = None

    def _submit_to_raft(self, draft: EntryBuilder, data: Part, stamp_ms: int) -> None:
        self._proposed_bytes += len(data)
        self._raft_driver.propose(
            data,
            partial(self._on_proposal_outcome, draft, len(data), stamp_ms, self._turn.now),
            may_grow=draft.may_grow,
            term=draft.term,
            awaited_by=(
                *[sender for sender, _ in draft.forwarded_batches],
                *self._links.peers_with_readers,
            ),
        )

    def _on_proposal_outcome(
        self, draft: EntryBuilder, size_bytes: int, stamp_ms: int, began: Micros, outcome: Outcome
    ) -> None:
        self._proposed_bytes -= size_bytes
        if isinstance(outcome, Committed):
            self._commit_latency.record(self._turn.now - began)
            return
        self._log_clock.on_entry_lost(stamp_ms)
        if isinstance(outcome, Refused):
            self._on_proposal_refused(outcome.refusal, draft)

    def _take_forwarded(self, into: list[tuple[NodeId, ForwardedBatch]], bytes_max: int) -> int:
        """Take forwarded batches until they have so many bytes; return how many they have."""
        size_bytes = 0
        while self._forwarded and size_bytes < bytes_max:
            into.append(self._forwarded.popleft())
            size_bytes += len(into[-1][1].data)
        return size_bytes

    def _on_proposal_refused(self, refusal: Refusal, draft: EntryBuilder) -> None:
        """The core has refused the entry, so nothing of it was done."""
        # The next leader may take the batch.
        is_passing = refusal in _TRANSIENT_REFUSALS and self._admission.forwards_writes
        code = RejectionCode.LATER
        if (
            refusal in _DISK_FULL_REFUSALS
        ):  # after GROWTH, the sender at once repeats the writes that do not grow
            code = RejectionCode.GROWTH if draft.may_grow else RejectionCode.FINAL
        self._requeue_or_reject(draft, errors.from_refusal(refusal), code, is_transient=is_passing)

    def _requeue_or_reject(
        self, draft: EntryBuilder, error: ErrorReply, code: RejectionCode, *, is_transient: bool
    ) -> None:
        """Nothing of an entry was done: send its batches again if the reason is passing, or refuse them."""
        if draft.own_batch is not None and is_transient:
            self._batches.requeue(draft.own_batch)
        elif draft.own_batch is not None:
            self._batches.reject(draft.own_batch, error)
        for sender, batch in draft.forwarded_batches:
            self._reject_forwarded(
                sender, batch, BatchRejected(batch.batch_id, code, error.message)
            )

    def _reject_forwarded(
        self, sender: NodeId, batch: ForwardedBatch, refused: BatchRejected
    ) -> None:
        self._last_batch_by_node[sender] = batch.incarnation, batch.batch_id, refused
        self._links.send(sender, refused)


def _append_deadline_ms(batch: ForwardedBatch) -> int:
    return batch.until_ms or _NEVER_MS


def _too_late_rejection(batch: ForwardedBatch) -> BatchRejected:
    return BatchRejected(batch.batch_id, RejectionCode.LATER, errors.NOT_PROPOSED.message)
