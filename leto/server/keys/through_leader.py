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

from leto.kv.outcomes import has_script
from leto.resp import ErrorReply, Reply, Request, encode_requests
from leto.server.clients.connections import ClientConnection
from leto.server.groups.passing import Passing
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import Log
from leto.server.log.reads import Reads
from leto.server.log.slots import DeferredSlot, NoClient, ReadSlot, WriteSlot

ASKED_FOR: Final = b"ASKED FOR"
"""The first word of such a request. Clients cannot send it, because there is no such command."""

Answer: TypeAlias = Callable[[Reply], None]

_READ: Final = b"READ"
_WRITE: Final = b"WRITE"
_WHOLE: Final = 1 << 62
_GROUP_UNKNOWN: Final = ErrorReply("CLUSTERDOWN the key has moved to a new group, not applied")


class ThroughLeader:
    """Passes clients' requests on to the leader, one at a time for each connection."""

    def __init__(self, host: Host, log: Log, passing: Passing) -> None:
        self._passing = passing
        self._turn = host.turn
        self._batches = log.batches
        self._reads = log.reads
        self._objections = log.objections
        self._deadlines = log.deadlines
        self.ask_leader: Callable[[Request, Answer], None]  # given by `KeyDoor`; always answered

    # --- at the node whose disk is full ------------------------------------------------------

    def takes(self, connection: ClientConnection) -> bool:
        """Whether the leader can serve this client now."""
        consensus = self._objections.consensus
        if consensus is None or connection.tracked is not None:
            return False
        leader = consensus.raft.leader
        is_able = leader is not None and consensus.links.releases.lets_withdraw(leader)
        # Earlier writes of the connection, from before the disk was full, have to be answered first.
        return is_able and not any(
            isinstance(slot, WriteSlot) and slot.encoded is None for slot in connection.owed
        )

    def ask(self, connection: ClientConnection, request: Request, *, is_write: bool) -> None:
        """Send a request to the leader once the earlier ones of this connection are answered."""
        kind = _WRITE if is_write else _READ
        asked = (ASKED_FOR, kind, b"%d" % self._objections.fingerprint_of_users(), *request)

        def send() -> None:
            slot.late = errors.UNKNOWN if is_write else errors.NO_READ
            self.ask_leader(asked, answered)

        def answered(reply: Reply) -> None:
            # This node has not heard of the division, so it cannot pass the request on.
            slot.answer(_GROUP_UNKNOWN if self._passing.takes(connection, reply) else reply)

        unsent = errors.NOT_PROPOSED if is_write else errors.NO_READ
        slot = DeferredSlot(connection, request, self._turn.now, unsent, send)
        slot.then = partial(self._resume, connection, slot)
        connection.is_ahead = True
        connection.stop_serving()
        connection.owe(slot)
        connection.touch()
        self._deadlines.owe(slot)

    def _resume(self, connection: ClientConnection, slot: DeferredSlot, reply: Reply) -> Reply:
        """Serve the connection's next requests if this is its last one for the leader."""
        if not any(
            isinstance(other, DeferredSlot) and other is not slot and other.is_open()
            for other in reversed(connection.owed)
        ):
            connection.go_on_serving()
            if reply == slot.late:  # the next requests have waited as long
                self._deadlines.count_from(slot.since, connection)
        return reply

    # --- at the leader -----------------------------------------------------------------------

    def serve(self, request: Request, answer: Answer) -> None:
        """Serve a request of another node's client."""
        kind, users, *rest = request[1:]
        objections, asked = self._objections, tuple(rest)

        def answered(reply: Reply) -> Reply:
            answer(reply)
            return reply

        is_write = kind == _WRITE
        objection = objections.to_writes() if is_write else objections.to_reads()
        if objection is None and int(users) != objections.fingerprint_of_users():
            objection = errors.USERS_CHANGED
        if objection is not None:
            answer(objection)
            return
        slot: WriteSlot | ReadSlot
        if is_write:
            slot = WriteSlot(NoClient(), [asked], self._turn.now)
            slot.has_scripts = has_script(asked)
            slot.then = answered
            self._batches.add(slot, encode_requests([asked]), may_grow=False)
        else:
            reader = _Reader(self._reads)
            slot = reader.slot = ReadSlot(reader, [asked], self._turn.now, is_local=False)
            slot.then = answered
            self._reads.add(slot)
        self._deadlines.owe(slot)


class _Reader(NoClient):
    """Takes the place of the client's connection at the leader: does the read as soon as possible."""

    slot: ReadSlot

    def __init__(self, reads: Reads) -> None:
        super().__init__()
        self._reads = reads

    def touch(self) -> None:
        """Do the read, if the state machine is recent enough."""
        if self.slot.is_ready and self.slot.encoded is None:
            self._reads.do(self.slot, _WHOLE)
