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
from leto.log_words import reach_level
from leto.raft.actions import Committed, Outcome, Refusal, Refused
from leto.raft.types import Micros, NodeId, Term
from leto.resp import ErrorReply
from leto.ropes import Body, Rope
from leto.server.host.host import Host
from leto.server.host.links import Links
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.batches import PLACED_WITHIN_MS, Batch
from leto.server.log.entries import encode_entry, requests_in, with_requests
from leto.server.log.log import Log
from leto.server.log.replica import Replica
from leto.server.log.slots import NoClient, WriteSlot
from leto.server.log.storage import Storage
from leto.steps import Steps
from leto.wire import BatchRefused, ForwardedBatch, RefusalCode

_PASSING: Final = frozenset({Refusal.NOT_LEADER, Refusal.TRANSFER_PENDING})
_NEVER_MS: Final = 1 << 62
_FULL: Final = frozenset({Refusal.DISK_FULL, Refusal.DISKS_FULL})


class Draft(NamedTuple):
    """The batches of the next entry."""

    term: Term
    own: Batch | None
    forwarded: list[tuple[NodeId, ForwardedBatch]]

    @property
    def has_scripts(self) -> bool:
        """Whether a batch has scripts."""
        is_own = self.own is not None and self.own.has_scripts
        return is_own or any(batch.has_scripts for _, batch in self.forwarded)

    @property
    def may_grow(self) -> bool:
        """Whether a batch may make the data larger."""
        is_own = self.own is not None and self.own.may_grow
        return is_own or any(batch.may_grow for _, batch in self.forwarded)


class Proposer:
    """Puts batches into the log while this node leads."""

    def __init__(
        self,
        host: Host,
        log: Log,
        replica: Replica,
        storage: Storage,
        links: Links,
    ) -> None:
        self._turn = host.turn
        self._machine = log.machine
        self._limits = host.settings.limits
        self._batches = log.batches
        self._timekeeper = log.timekeeper
        self._commits = log.commits
        self._replica = replica
        self._storage = storage
        self._links = links
        self._objections = log.objections
        self._forwarded: deque[tuple[NodeId, ForwardedBatch]] = deque()
        self._forwarded_first = False  # the last entry had no room for all of them
        # The last batch of each node in this term, and why it was refused: invariant 2.
        self._heard: dict[NodeId, tuple[int, int, BatchRefused | None]] = {}
        self._proposed_bytes = 0  # of the entries that are not committed
        self._upgrades_itself = log.machine.upgrades_itself
        self._making: Steps[None] | None = None  # the next entry, if it takes several turns to make
        self._next_step = Alarm(host.timers, lambda: None)  # brings the next turn at once
        self._grown = Alarm(host.timers, lambda: None)  # the next entry has waited long enough

    def end_term(self) -> None:
        """This node does not lead any more."""
        self._making = None
        self._next_step.set(None)
        self._forwarded.clear()
        self._heard.clear()

    def receive(self, sender: NodeId, batch: ForwardedBatch) -> None:
        """Another node forwards a batch."""
        if not self._replica.is_leading or batch.term != self._replica.status.current_term:
            return  # that node will learn of the new term, and see what the log has
        life, number, refused = self._heard.get(sender, (0, 0, None))
        if life == batch.life and batch.number <= number:
            if refused is not None and batch.number == number:
                self._links.send(sender, refused)
            return
        self._heard[sender] = batch.life, batch.number, None
        if batch.is_withdrawn:
            self._refuse(sender, batch, _too_late(batch))
            return
        objection = self._objections.to_forwarded(sender, batch)
        if objection is None:
            self._forwarded.append((sender, batch))
        else:
            self._refuse(sender, batch, objection)

    def run(self) -> None:
        """Propose the next entry, if it is time for one."""
        if self._making is not None:
            if self._next_step.at is None:
                self._go_on_making()
            return
        if not (self._batches.waiting.commands or self._forwarded or self._timekeeper.is_entry_due):
            return  # as in most calls
        if not self._timekeeper.is_leading:
            return  # until it has applied the entries of earlier terms, it may not know the log's time
        if self._forwarded:
            self._refuse_overdue()
        if self._objections.forwards and self._replica.status.transfer_target is not None:
            return  # the next leader will propose the batches
        if self._has_scripts and self._replica.applied_index < self._replica.status.last_log.index:
            return  # scripts need all earlier entries: invariant 4
        has_waiting = self._batches.waiting.commands or self._forwarded
        if (has_waiting and self._may_propose() and not self._waits_for_more()) or (
            self._timekeeper.is_entry_due
        ):
            if has_waiting and (not self._machine.stamp_ms or self._upgrades_itself):
                self._begin_with_the_newest()
            self._propose()

    def _refuse_overdue(self) -> None:
        now_ms = self._timekeeper.stamp_ms()
        dividing = self._replica.status.configuration.dividing
        if dividing or any(_must_be_in_the_log_by(batch) < now_ms for _, batch in self._forwarded):
            waiting, self._forwarded = self._forwarded, deque()
            for sender, batch in waiting:
                if _must_be_in_the_log_by(batch) < now_ms or sender in dividing:
                    self._refuse(sender, batch, _too_late(batch))
                else:
                    self._forwarded.append((sender, batch))

    def _begin_with_the_newest(self) -> None:
        """Let the log use the newest command level: in a new cluster at once, with programs once every member knows it.

        When the waiting commands came, this node may not have known yet that the cluster is new.
        """
        machine, consensus = self._machine, self._objections.consensus
        if consensus is None or machine.command_level >= machine.newest_level:
            return
        if consensus.begins_anew(machine) or (
            self._upgrades_itself and not consensus.members_below(machine.newest_level)
        ):
            slot = WriteSlot(NoClient(), [reach_level(machine.newest_level)], self._turn.now)
            self._batches.add_first(slot)

    @property
    def _has_scripts(self) -> bool:
        """Whether scripts wait, and the machine runs scripts before their entry is proposed."""
        if self._batches.waiting.has_scripts or (
            self._forwarded and any(batch.has_scripts for _, batch in self._forwarded)
        ):
            return self._machine.prepares
        return False

    def _may_propose(self) -> bool:
        """Whether to propose the next entry now, and not let it grow while others are being written."""
        if self._storage.writes_in_flight < self._limits.writes_in_flight_max:
            return True
        return (
            self._batches.is_full
            and self._proposed_bytes < self._limits.batch_bytes_max
            and not self._replica.status.disk_has_hung
        )

    def _waits_for_more(self) -> bool:
        """Whether more clients are about to write, so that the next entry should wait for them."""
        until = None if self._forwarded else self._batches.wait_until(self._turn.now)
        if until is not None:
            self._grown.set_earlier(until)
        return until is not None

    def _propose(self) -> None:
        draft = self._draft()
        batches: list[Body] = [batch.data for _, batch in draft.forwarded]
        if draft.own is not None:
            knows_tickets = self._objections.knows_tickets
            encode = self._batches.encoded if knows_tickets else self._batches.encoded_plainly
            batches.append(encode(draft.own))
        stamp_ms = self._timekeeper.begin_entry()
        if draft.has_scripts and self._machine.prepares:
            self._making = self._prepare(draft, batches, stamp_ms)
        elif (entry := encode_entry(stamp_ms, batches)).is_long:
            self._making = self._join(draft, entry, stamp_ms)
        else:
            self._send(draft, entry.joined(), stamp_ms)
            return
        self._go_on_making()

    def _draft(self) -> Draft:
        """Take as many batches as the next entry has room for."""
        term, bytes_max = self._replica.status.current_term, self._limits.batch_bytes_max
        own: Batch | None = None
        forwarded: list[tuple[NodeId, ForwardedBatch]] = []
        if self._forwarded_first:
            bytes_max -= self._take_forwarded(forwarded, bytes_max)
        if bytes_max > 0 and self._batches.waiting.commands:
            own = self._batches.send(term)
            bytes_max -= own.size_bytes
        if self._forwarded:
            self._take_forwarded(forwarded, bytes_max)
        self._forwarded_first = bool(self._forwarded)
        return Draft(term, own, forwarded)

    def _prepare(self, draft: Draft, batches: list[Body], stamp_ms: int) -> Steps[None]:
        """Run the scripts of an entry, which then holds their writes in their place."""
        preparation = self._machine.prepare(stamp_ms, self._limits.write_bytes_max)
        decided: list[Rope] = []
        for batch in batches:
            data = batch.joined() if isinstance(batch, Rope) else batch
            requests = yield from preparation.decide(requests_in(data))
            decided.append(with_requests(data, requests))
        yield from self._join(draft, encode_entry(stamp_ms, decided), stamp_ms)

    def _join(self, draft: Draft, entry: Rope, stamp_ms: int) -> Steps[None]:
        data = (yield from entry.joined_in_steps()) if entry.is_long else entry.joined()
        until_ms = [_must_be_in_the_log_by(batch) for _, batch in draft.forwarded]
        if self._timekeeper.stamp_ms() > min([stamp_ms + PLACED_WITHIN_MS, *until_ms]):
            self._timekeeper.lose_entry(stamp_ms)
            self._give_back(draft, errors.NOT_PROPOSED, RefusalCode.LATER, is_passing=True)
        else:
            self._send(draft, data, stamp_ms)

    def _go_on_making(self) -> None:
        """Take the next step; the others follow in later turns."""
        assert self._making is not None, "an entry is being made"
        for _ in self._making:
            self._next_step.set_in(0)
            return
        self._making = None

    def _send(self, draft: Draft, data: Part, stamp_ms: int) -> None:
        self._proposed_bytes += len(data)
        self._replica.propose(
            data,
            partial(self._settle, draft, len(data), stamp_ms, self._turn.now),
            may_grow=draft.may_grow,
            term=draft.term,
            awaited_by=(*[sender for sender, _ in draft.forwarded], *self._links.with_readers),
        )

    def _settle(
        self, draft: Draft, size_bytes: int, stamp_ms: int, began: Micros, outcome: Outcome
    ) -> None:
        self._proposed_bytes -= size_bytes
        if isinstance(outcome, Committed):
            self._commits.add(self._turn.now - began)
            return
        self._timekeeper.lose_entry(stamp_ms)
        if isinstance(outcome, Refused):
            self._settle_refused(outcome.refusal, draft)

    def _take_forwarded(self, into: list[tuple[NodeId, ForwardedBatch]], bytes_max: int) -> int:
        """Take forwarded batches until they have so many bytes; return how many they have."""
        size_bytes = 0
        while self._forwarded and size_bytes < bytes_max:
            into.append(self._forwarded.popleft())
            size_bytes += len(into[-1][1].data)
        return size_bytes

    def _settle_refused(self, refusal: Refusal, draft: Draft) -> None:
        """The core has refused the entry, so nothing of it was done."""
        # The next leader may take the batch.
        is_passing = refusal in _PASSING and self._objections.forwards
        code = RefusalCode.LATER
        if refusal in _FULL:  # after GROWTH, the sender at once repeats the writes that do not grow
            code = RefusalCode.GROWTH if draft.may_grow else RefusalCode.FINAL
        self._give_back(draft, errors.of_refusal(refusal), code, is_passing=is_passing)

    def _give_back(
        self, draft: Draft, error: ErrorReply, code: RefusalCode, *, is_passing: bool
    ) -> None:
        """Nothing of an entry was done: send its batches again if the reason is passing, or refuse them."""
        if draft.own is not None and is_passing:
            self._batches.put_back(draft.own)
        elif draft.own is not None:
            self._batches.refuse(draft.own, error)
        for sender, batch in draft.forwarded:
            self._refuse(sender, batch, BatchRefused(batch.number, code, error.message))

    def _refuse(self, sender: NodeId, batch: ForwardedBatch, refused: BatchRefused) -> None:
        self._heard[sender] = batch.life, batch.number, refused
        self._links.send(sender, refused)


def _must_be_in_the_log_by(batch: ForwardedBatch) -> int:
    return batch.until_ms or _NEVER_MS


def _too_late(batch: ForwardedBatch) -> BatchRefused:
    return BatchRefused(batch.number, RefusalCode.LATER, errors.NOT_PROPOSED.message)
