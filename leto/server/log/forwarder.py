"""A follower forwards the writes of its clients to the leader.

Responsible for when the next batch is sent, and for batches that the leader has refused. `proposer` is the leader's side. The
log tells what happened to a batch (`batches`).

Invariants:
    1. One batch is under way at a time, and its number always means the same commands. On each new link the node sends the
       batch again, and the leader recognises its number. If a client has given up a write in the batch, the node withdraws
       the batch instead: unless the leader has proposed it, the other writes are sent under a new number.
    2. In a new term nothing is sent before this node has applied an entry of that term. By then the writes that were lost
       with the last leader wait again, in their order, before newer ones.
    3. A node sends nothing while its own disk cannot take entries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.checksums import Checksummed
from leto.resp import ErrorReply
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.batches import APPEND_TIMEOUT_MS, check_current_permissions
from leto.server.log.members.takeover import Takeover
from leto.wire import BatchRejected, ForwardedBatch, RejectionCode

if TYPE_CHECKING:
    from leto.checksums import Part
    from leto.raft.status import Status
    from leto.raft.types import NodeId
    from leto.ropes import Rope
    from leto.server.host.host import Host
    from leto.server.host.links import Links
    from leto.server.log.batches import Batch
    from leto.server.log.log import ReplicatedLog
    from leto.server.world import ConnectionId
    from leto.steps import Steps

_RETRY_US: Final = 20_000
_LEADER_POLL_US: Final = 100_000  # while there is no leader


class Forwarder:
    """Sends batches while another node leads."""

    def __init__(self, host: Host, log: ReplicatedLog, status: Status, links: Links) -> None:
        self._turn = host.turn
        self._disk_space = host.disk_space
        self._leader_wait_us = host.settings.limits.leader_wait_us
        self._reply_timeout_us = host.settings.limits.reply_within_us
        self._batches = log.batches
        self._log_clock = log.log_clock
        self._status = status
        self._links = links
        self._admission = log.admission
        self._takeover = Takeover(host)
        self._retry_timer = Timer(host.timers, self.run)
        self._linger_timer = Timer(
            host.timers, lambda: None
        )  # the next batch has waited long enough
        self._background = host.background
        self._batch_id = 0  # of the last sent batch
        self._users_fingerprint = 0  # the fingerprint of the users whose rules have allowed it
        self._append_deadline_ms = 0  # the log's time until which the leader may propose it
        self._sent_on_connection: ConnectionId | None = None

    def run(self) -> None:
        """Send the waiting batch, if that is possible now."""
        batches, status = self._batches, self._status
        if not (batches.open_batch.command_count or batches.has_in_flight):
            return
        leader = status.leader
        link = self._links.connection_to(leader) if leader is not None else None
        if leader is None or link is None:
            self._wait_for_leader()
            return
        if batches.applied_term != status.current_term:
            return
        if not batches.has_in_flight:
            if not (self._may_send() and self._ensure_leader_supports_forwarding(leader)):
                return
            if (until := batches.linger_deadline(self._turn.now)) is not None:
                self._linger_timer.set_earlier(until)
                return
            self._batch_id, self._sent_on_connection = (
                batches.seal(status.current_term).batch_id,
                None,
            )
            self._users_fingerprint = self._admission.users_fingerprint()
            self._append_deadline_ms = self._log_clock.log_time_ms() + APPEND_TIMEOUT_MS
        if (
            link != self._sent_on_connection
            and (batch := batches.find_in_flight(self._batch_id)) is not None
        ):
            is_new, self._sent_on_connection = self._sent_on_connection is None, link
            if not is_new and self._must_withdraw(leader, batch):
                self._links.send(leader, self._build_message(batch, b"", is_withdrawn=True))
                return
            data = batches.encode(batch)
            if data.is_long:
                self._background.add(self._send_large_batch(leader, link, batch, data))
            else:
                self._links.send(leader, self._build_message(batch, data.joined()))

    def _send_large_batch(
        self, leader: NodeId, link: ConnectionId, batch: Batch, rope: Rope
    ) -> Steps[None]:
        data = yield from rope.join_in_steps()
        if (
            link == self._sent_on_connection
            and self._batches.find_in_flight(batch.batch_id) is batch
        ):
            self._links.send(leader, self._build_message(batch, data))

    def _must_withdraw(self, leader: NodeId, batch: Batch) -> bool:
        return self._batches.has_abandoned_write(
            batch
        ) and self._links.peer_versions.supports_withdrawal(leader)

    def _wait_for_leader(self) -> None:
        now, batches = self._turn.now, self._batches
        batches.reject_unsent(errors.NO_LEADER, now - self._leader_wait_us)
        batches.time_out_in_flight(now - self._reply_timeout_us)
        if batches.open_batch.command_count or batches.has_in_flight:
            self._retry_timer.set_earlier(now + _LEADER_POLL_US)

    def _ensure_leader_supports_forwarding(self, leader: NodeId) -> bool:
        """Whether the leader takes forwarded writes; if its release is too old, ask it to hand over to this node."""
        if self._links.peer_versions.supports_forwarding(leader):
            return True
        address = self._links.client_addresses.internal_address(leader)
        if address is not None:
            self._takeover.request_transfer(address)
        return False

    def on_batch_rejected(self, refused: BatchRejected) -> None:
        """The leader has refused a batch."""
        batch = self._batches.find_in_flight(refused.batch_id)
        if batch is None:
            return  # the leader has repeated its answer
        error = ErrorReply(refused.reason)
        match refused.code:
            case RejectionCode.FINAL:
                self._batches.reject(batch, error)
            case RejectionCode.LATER:
                self._retry_timer.set_in(_RETRY_US)
                self._batches.requeue(batch, check_current_permissions)
            case RejectionCode.GROWTH:
                self._admission.on_leader_full(error)
                self._batches.requeue(batch, lambda slot: error if slot.may_grow else None)

    def _may_send(self) -> bool:
        return (
            self._batches.open_batch.command_count > 0
            and self._retry_timer.deadline
            is None  # else the leader has refused a batch a moment ago
            and self._disk_space.has_space
            and not self._status.disk_has_hung
        )

    def _build_message(
        self, batch: Batch, data: Part, *, is_withdrawn: bool = False
    ) -> ForwardedBatch:
        return ForwardedBatch(
            term=batch.term,
            incarnation=self._batches.incarnation,
            batch_id=batch.batch_id,
            acl_fingerprint=self._users_fingerprint,
            may_grow=batch.may_grow,
            has_scripts=batch.has_scripts,
            until_ms=self._append_deadline_ms,
            is_withdrawn=is_withdrawn,
            data=data.data if isinstance(data, Checksummed) else data,
            checksum=data.checksum if isinstance(data, Checksummed) else None,
        )
