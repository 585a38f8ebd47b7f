"""A state machine wrapper that executes each client command exactly once (§6.3).

A client that gets no reply sends the same command again, so the log may contain duplicates. The
wrapper executes the first copy, and returns its cached result for the others. The wrapped machine
needs no changes. The rules are in `table`, and the encoding is in `client`.
"""

from struct import error as StructError  # noqa: N812 - an exception, named like one

from leto.machine import SnapshotUnreadable, StateMachine
from leto.sessions.client import COMMAND, SESSION, Kind, encode_reply
from leto.sessions.snapshot import SessionsReader, write_sessions
from leto.sessions.table import SESSION_TTL_MS, SESSIONS_MAX, Reply, SessionTable, Verdict


class Sessions:
    """A `StateMachine` that adds exactly-once sessions to another state machine.

    Args:
        machine: The state machine to wrap.
        ttl_ms: The idle time after which a session expires, measured by the commands' timestamps.
        sessions_max: The maximum number of sessions. Beyond it, the least recently used one is
            evicted.
    """

    def __init__(
        self,
        machine: StateMachine,
        *,
        ttl_ms: int = SESSION_TTL_MS,
        sessions_max: int = SESSIONS_MAX,
    ) -> None:
        self._machine = machine
        self._table = SessionTable(ttl_ms=ttl_ms, sessions_max=sessions_max)

    @property
    def count(self) -> int:
        """The number of live sessions."""
        return self._table.count

    def apply(self, command: bytes) -> bytes:
        """Execute a session command.

        Args:
            command: Bytes from `register`, `perform` or `close`.

        Returns:
            An encoded `Reply`, which `reply_of` decodes.
        """
        return encode_reply(self._execute(command))

    def snapshot(self) -> bytes:
        """Serialize the sessions and their cached results, followed by the wrapped machine."""
        return b"".join((*write_sessions(self._table.freeze()), self._machine.snapshot()))

    def restore(self, content: bytes) -> None:
        """Replace the sessions and the wrapped machine's state with those in a snapshot.

        Args:
            content: Bytes that `snapshot` returned.

        Raises:
            SnapshotUnreadable: The snapshot ends before the last session does.
        """
        reader = SessionsReader(self._table)
        machine_offset = reader.read(content, 0)
        if not reader.is_done:
            raise SnapshotUnreadable("the snapshot ends in the middle of its sessions")
        self._machine.restore(content[machine_offset:])

    def _execute(self, command: bytes) -> Reply:
        """Decode a session command, advance the time to its timestamp, and run it on the table."""
        try:
            kind, timestamp_ms, session_id, sequence_number, lowest_unanswered = (
                COMMAND.unpack_from(command)
            )
        except StructError:
            return Reply(Verdict.MALFORMED)
        self._table.advance_time(timestamp_ms)
        match kind:
            case Kind.REGISTER:
                return Reply(Verdict.DONE, SESSION.pack(self._table.register()))
            case Kind.PERFORM:
                body = command[COMMAND.size :]
                return self._table.perform(
                    session_id,
                    sequence_number,
                    lowest_unanswered,
                    lambda: self._machine.apply(body),
                )
            case Kind.CLOSE:
                return Reply(self._table.close(session_id))
            case _:
                return Reply(Verdict.MALFORMED)
