"""Requests that the leader serves for this node's clients, while the disk of this node is full.

Such a node gets no entries, so its data becomes old. It passes reads on to the leader, and also writes that do not add data.
It refuses all other writes.

Responsible for both sides: the node with the full disk, and the leader.

Invariants:
    1. The requests of one connection take effect in their order. A request is sent when all earlier
       ones are answered, and later ones wait for its answer, because by then the disk may have
       space again, and this node would serve them itself.
    2. The leader serves a request only if the other node has checked it by the users that the leader has.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

from leto.kv.script_effects import has_script
from leto.resp import ErrorReply, Reply, Request, encode_requests
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import DeferredSlot, InternalRequester, PendingRead, PendingWrite
from leto.server.log.reads import ReadBatcher
from leto.server.sharding.proxy import ShardProxy

PROXIED_REQUEST: Final = b"ASKED FOR"
"""The first word of such a request. Clients cannot send it, because there is no such command."""

ReplyCallback: TypeAlias = Callable[[Reply], None]

_READ: Final = b"READ"
_WRITE: Final = b"WRITE"
_UNLIMITED_BYTES: Final = 1 << 62
_SHARD_UNKNOWN: Final = ErrorReply("CLUSTERDOWN the key has moved to a new group, not applied")


class LeaderProxy:
    """Passes clients' requests on to the leader, one at a time for each connection."""

    def __init__(self, host: Host, log: ReplicatedLog, proxy: ShardProxy) -> None:
        self._proxy = proxy
        self._turn = host.turn
        self._batches = log.batches
        self._reads = log.reads
        self._admission = log.admission
        self._deadlines = log.deadlines
        self.send_to_leader: Callable[
            [Request, ReplyCallback], None
        ]  # given by `KeyValueFrontend`; always answered

    # --- at the node whose disk is full ------------------------------------------------------

    def can_proxy(self, connection: ClientConnection) -> bool:
        """Whether the leader can serve this client now."""
        consensus = self._admission.cluster_view
        if consensus is None or connection.tracking is not None:
            return False
        leader = consensus.raft.leader
        is_able = leader is not None and consensus.links.peer_versions.supports_withdrawal(leader)
        # Earlier writes of the connection, from before the disk was full, have to be answered first.
        return is_able and not any(
            isinstance(slot, PendingWrite) and slot.encoded_reply is None
            for slot in connection.pending
        )

    def submit(self, connection: ClientConnection, request: Request, *, is_write: bool) -> None:
        """Send a request to the leader once the earlier ones of this connection are answered."""
        kind = _WRITE if is_write else _READ
        asked = (PROXIED_REQUEST, kind, b"%d" % self._admission.users_fingerprint(), *request)

        def send() -> None:
            slot.timeout_error = errors.UNKNOWN if is_write else errors.READ_TIMED_OUT
            self.send_to_leader(asked, answered)

        def answered(reply: Reply) -> None:
            # This node has not heard of the division, so it cannot pass the request on.
            slot.reply(_SHARD_UNKNOWN if self._proxy.should_proxy(connection, reply) else reply)

        unsent = errors.NOT_PROPOSED if is_write else errors.READ_TIMED_OUT
        slot = DeferredSlot(connection, request, self._turn.now, unsent, send)
        slot.transform = partial(self._resume, connection, slot)
        connection.is_ahead_of_node = True
        connection.suspend_requests()
        connection.add_pending(slot)
        connection.schedule_flush()
        self._deadlines.add_pending(slot)

    def _resume(self, connection: ClientConnection, slot: DeferredSlot, reply: Reply) -> Reply:
        """Serve the connection's next requests if this is its last one for the leader."""
        if not any(
            isinstance(other, DeferredSlot) and other is not slot and other.is_unresolved()
            for other in reversed(connection.pending)
        ):
            connection.resume_requests()
            if reply == slot.timeout_error:  # the next requests have waited as long
                self._deadlines.backdate_deadline(slot.received_at, connection)
        return reply

    # --- at the leader -----------------------------------------------------------------------

    def serve(self, request: Request, answer: ReplyCallback) -> None:
        """Serve a request of another node's client."""
        kind, users, *rest = request[1:]
        admission, asked = self._admission, tuple(rest)

        def answered(reply: Reply) -> Reply:
            answer(reply)
            return reply

        is_write = kind == _WRITE
        rejection = admission.check_write() if is_write else admission.check_read()
        if rejection is None and int(users) != admission.users_fingerprint():
            rejection = errors.USERS_CHANGED
        if rejection is not None:
            answer(rejection)
            return
        slot: PendingWrite | PendingRead
        if is_write:
            slot = PendingWrite(InternalRequester(), [asked], self._turn.now)
            slot.has_scripts = has_script(asked)
            slot.transform = answered
            self._batches.add(slot, encode_requests([asked]), may_grow=False)
        else:
            reader = _ProxiedReader(self._reads)
            slot = reader.pending = PendingRead(reader, [asked], self._turn.now, is_local=False)
            slot.transform = answered
            self._reads.add(slot)
        self._deadlines.add_pending(slot)


class _ProxiedReader(InternalRequester):
    """Takes the place of the client's connection at the leader: does the read as soon as possible."""

    pending: PendingRead

    def __init__(self, reads: ReadBatcher) -> None:
        super().__init__()
        self._reads = reads

    def schedule_flush(self) -> None:
        """Do the read, if the state machine is recent enough."""
        if self.pending.is_ready and self.pending.encoded_reply is None:
            self._reads.execute(self.pending, _UNLIMITED_BYTES)
