"""RAFT BACKUP and SYNC: a copy of all data, a piece at a time, while the node serves clients.

Responsible for freezing the state machine, and for the pace at which a client gets the pieces: of a snapshot for
`leto backup`, or of a dump in Redis's format for `leto export`. `redis-cli --rdb` sends SYNC, and gets the whole dump
without asking for pieces. Nothing is written to this node's disk.

Invariants:
    1. The copy is the state after one entry of the log. It contains every write that was acknowledged before BEGIN,
       except with LOCAL.
    2. A piece is made a moment after the request for it, so that other clients are served in between.
    3. The copy is deleted when the client disconnects, or does not ask for a piece for a minute.
    4. Requests that follow SYNC wait until the dump has ended, so no reply is sent inside it.
"""

from collections.abc import Iterator
from hashlib import sha1
from typing import Final

from leto.kv.errors import wrong_arity
from leto.kv.sharding.slots import format_slot_range
from leto.raft.actions import Readable
from leto.resp import ErrorReply, MapReply, Reply, Request
from leto.server.admin.status import ServerStatus
from leto.server.clients.connection_state import BackupStream
from leto.server.clients.connections import ClientConnection
from leto.server.host.timers import Timers
from leto.server.log import errors
from leto.server.log.member import LocalMember
from leto.server.log.pending import PendingAdminReply

IDLE_TIMEOUT_US: Final = 60_000_000
BACKUP_TIMED_OUT: Final = ErrorReply(
    "ERR this node is too busy for a backup: try again, or ask another one"
)

_RETRY_US: Final = 1_000
_NO_LEADER: Final = ErrorReply(
    "CLUSTERDOWN no leader has confirmed that this node is up to date: RAFT BACKUP BEGIN LOCAL"
    " takes what it has"
)
_NO_BACKUP_STARTED: Final = ErrorReply(
    "ERR this connection has no backup: begin with RAFT BACKUP BEGIN"
)
_CHUNK_PENDING: Final = ErrorReply("ERR the last piece has not been sent yet")


class BackupCommands:
    """Answers RAFT BACKUP."""

    def __init__(self, status: ServerStatus, timers: Timers) -> None:
        self._status = status
        self._timers = timers

    def serve(
        self,
        node: LocalMember,
        connection: ClientConnection,
        request: Request,
        slot: PendingAdminReply,
    ) -> None:
        """RAFT BACKUP BEGIN [LOCAL | RDB] | NEXT, or SYNC."""
        words = [word.upper() for word in request]

        def begin() -> None:
            if slot.encoded_reply is not None:
                return  # too late
            if node.storage.is_restoring or self._status.applier.is_mid_entry:
                # The state machine is between two states: try again in a moment.
                self._timers.call_in(_RETRY_US, begin)
                return
            pieces = self._freeze(is_dump=words[0] == b"SYNC" or words[-1] == b"RDB")
            if pieces is None:
                slot.reply(errors.NO_KEYSPACE)
                return
            connection.backup = BackupStream(pieces, self._status.turn.now)
            self._schedule_idle_check(connection)
            if words[0] == b"SYNC":
                self._stream_dump(node, connection, slot)
            else:
                self._reply_with_metadata(node, slot)

        def resume(failure: Reply) -> Reply:
            connection.resume_requests()
            return failure

        if words == [b"SYNC"]:
            connection.suspend_requests()
            slot.transform = resume  # not called for the dump, which is not a reply
        match words:
            case [b"SYNC"] | [_, _, b"BEGIN"] | [_, _, b"BEGIN", b"RDB"]:
                node.raft_driver.request_read(
                    lambda outcome: (
                        begin() if isinstance(outcome, Readable) else slot.reply(_NO_LEADER)
                    )
                )
            case [_, _, b"BEGIN", b"LOCAL"]:
                begin()
            case [_, _, b"NEXT"]:
                self._send_next_chunk(connection, slot)
            case _:
                slot.reply(wrong_arity("raft|backup"))

    def _freeze(self, *, is_dump: bool) -> Iterator[bytes] | None:
        """Freeze the content; return its pieces, or None if Redis has no format for it."""
        status = self._status
        chunk_bytes = status.settings.limits.snapshot_chunk_bytes
        if not is_dump:
            return status.machine.snapshot(chunk_bytes)
        return None if status.store is None else status.store.dump_rdb(chunk_bytes)

    def _reply_with_metadata(self, node: LocalMember, slot: PendingAdminReply) -> None:
        """Describe the copy to the client."""
        status = self._status
        groups = None if status.store is None else status.store.shard_map
        slots = {} if groups is None else {b"slots": format_slot_range(groups.own_slots).encode()}
        slot.reply(
            MapReply.of(
                {
                    **slots,
                    b"cluster_id": b"%016x" % node.identity.cluster_id,
                    b"node": status.settings.name.encode(),
                    b"index": node.raft_driver.applied_index,
                    b"unix_ms": status.turn.unix_ms,
                    b"keys": status.key_count,
                    b"command_level": status.machine.command_level,
                }
            )
        )

    def _stream_dump(
        self, node: LocalMember, connection: ClientConnection, slot: PendingAdminReply
    ) -> None:
        """Send all pieces as fast as the client reads them, between two random marks."""
        turn, limits, backup = self._status.turn, self._status.settings.limits, connection.backup
        assert backup is not None, "it has just begun"
        place = (
            f"{node.identity.node_id} {node.raft_driver.applied_index} {turn.now} {turn.unix_ms}"
        )
        mark = sha1(place.encode(), usedforsecurity=False).hexdigest().encode()
        slot.reply_raw(b"$EOF:%b\r\n" % mark)

        def go_on() -> None:
            if connection.backup is not backup:
                connection.close_after_replies()  # the client has disconnected, or does not read
                return
            if connection.unsent_bytes <= limits.output_soft_bytes:
                backup.requested_at = turn.now
                piece = next(backup.chunks, None)
                connection.push(mark if piece is None else piece)
                if piece is None:
                    connection.backup = None
                    connection.resume_requests()
                    return
            self._timers.call_in(limits.snapshot_chunk_interval_us, go_on)

        go_on()

    def _send_next_chunk(self, connection: ClientConnection, slot: PendingAdminReply) -> None:
        backup, now = connection.backup, self._status.turn.now
        if backup is None or backup.is_chunk_pending:
            slot.reply(_NO_BACKUP_STARTED if backup is None else _CHUNK_PENDING)
            return
        backup.is_chunk_pending, backup.requested_at = True, now

        def go_on() -> None:
            backup.is_chunk_pending = False
            if slot.encoded_reply is not None:
                connection.backup = None  # the piece was promised, and never sent
                return
            piece = next(backup.chunks, None)
            if piece is None:
                connection.backup = None
            slot.reply(piece)

        self._timers.call_in(self._status.settings.limits.snapshot_chunk_interval_us, go_on)

    def _schedule_idle_check(self, connection: ClientConnection) -> None:
        """Look once in a while whether the client still wants the rest."""

        def look() -> None:
            backup, now = connection.backup, self._status.turn.now
            if backup is not None and now - backup.requested_at >= IDLE_TIMEOUT_US:
                connection.backup = None
            elif backup is not None:
                self._schedule_idle_check(connection)

        self._timers.call_in(IDLE_TIMEOUT_US, look)
