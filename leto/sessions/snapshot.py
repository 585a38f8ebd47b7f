"""The serialization of a session table, as one section of a state machine's snapshot.

A session's `waiting_from` is its lowest unanswered sequence number, and its owner is the user who
may use it.

The reader is incremental: it accepts input that is split anywhere, and reports where its section
ends.

    header   8 bytes  the table's time, in milliseconds
             8        the number of sessions ever registered
             4        the number of live sessions, which follow, least recently used first
    owner    4        0 if the session has no owner, otherwise 1 + the length of the name
                      the name
    session  8        the session id
             8        the time of its last activity, in milliseconds
             8        the lowest unanswered sequence number
             4        the number of cached results, which follow
    result   8        the sequence number
             4        the size of the result
                      the result

All numbers are big-endian and unsigned. The owner is present only in the format with owners. The
enclosing snapshot records which format it uses.
"""

from collections.abc import Iterator
from struct import Struct
from typing import Final

from leto.sessions.table import FrozenSessions, SessionTable

_HEADER: Final = Struct(">QQI")
_OWNER: Final = Struct(">I")
_SESSION: Final = Struct(">QQQI")
_RESULT: Final = Struct(">QI")


def write_sessions(frozen: FrozenSessions, *, with_owners: bool = False) -> Iterator[bytes]:
    """Yield the serialized table in chunks, which are small unless they contain a large result."""
    yield _HEADER.pack(frozen.stamp_ms, frozen.registered, len(frozen.sessions))
    for session in frozen.sessions:
        owner = session.owner
        if with_owners:
            yield _OWNER.pack(0) if owner is None else _OWNER.pack(1 + len(owner)) + owner
        else:
            assert owner is None, "this format would lose the owner"
        fields = (session.session_id, session.active_ms, session.waiting_from)
        yield _SESSION.pack(*fields, len(session.results))
        for sequence_number, result in session.results.items():
            yield _RESULT.pack(sequence_number, len(result))
            yield result


class SessionsReader:
    """An incremental parser that restores a session table from a snapshot.

    `wanted_bytes` is the number of input bytes that it needs before it can parse the next item.
    """

    def __init__(self, table: SessionTable, *, with_owners: bool = False) -> None:
        self.is_done = False
        self.wanted_bytes = _HEADER.size  # the input needed before more can be parsed
        self._table = table
        self._with_owners = with_owners
        self._has_read_header = False
        self._sessions_remaining = 0
        self._results_remaining = 0  # in the session that is being read
        self._session_id = 0

    def read(self, data: bytes, offset: int) -> int:
        """Parse all complete items in `data` from `offset`, and return where parsing stopped."""
        while not self.is_done and len(data) - offset >= self.wanted_bytes:
            offset = self._read_item(data, offset)
        return offset

    def _read_item(self, data: bytes, offset: int) -> int:
        """Parse one header, session or result; return its end, or `offset` if incomplete."""
        if not self._has_read_header:
            end = self._read_header(data, offset)
        elif self._results_remaining:
            end = self._read_result(data, offset)
        elif self._with_owners:
            end = self._read_owner_and_session(data, offset)
        else:
            end = self._read_session(data, offset, None)
        if end == offset:
            return offset  # `wanted_bytes` is now the size of the incomplete item
        self.wanted_bytes = _RESULT.size if self._results_remaining else _SESSION.size
        self.is_done = not self._sessions_remaining and not self._results_remaining
        return end

    def _read_header(self, data: bytes, offset: int) -> int:
        """Reset the table from the header, and return the offset after it."""
        stamp_ms, registered_count, self._sessions_remaining = _HEADER.unpack_from(data, offset)
        self._table.restore(stamp_ms, registered_count)
        self._has_read_header = True
        return offset + _HEADER.size

    def _read_owner_and_session(self, data: bytes, offset: int) -> int:
        """Restore a session with its owner; return its end, or `offset` if it is incomplete.

        The owner's name is preceded by a tag: 0 if there is no owner, or else 1 + the name's
        length.
        """
        owner_tag: int = _OWNER.unpack_from(data, offset)[0]
        name_offset = offset + _OWNER.size
        session_offset = name_offset + max(owner_tag - 1, 0)
        self.wanted_bytes = session_offset + _SESSION.size - offset
        if offset + self.wanted_bytes > len(data):
            return offset
        return self._read_session(
            data, session_offset, data[name_offset:session_offset] if owner_tag else None
        )

    def _read_session(self, data: bytes, offset: int, owner: bytes | None) -> int:
        """Restore a session without its results, and return the offset after it."""
        self._session_id, *fields, self._results_remaining = _SESSION.unpack_from(data, offset)
        self._table.restore_session(self._session_id, *fields, owner=owner)
        self._sessions_remaining -= 1
        return offset + _SESSION.size

    def _read_result(self, data: bytes, offset: int) -> int:
        """Restore one cached result; return its end, or `offset` if it is incomplete."""
        sequence_number, size = _RESULT.unpack_from(data, offset)
        self.wanted_bytes = _RESULT.size + size
        end: int = offset + self.wanted_bytes
        if end > len(data):
            return offset
        self._table.restore_result(
            self._session_id, sequence_number, data[offset + _RESULT.size : end]
        )
        self._results_remaining -= 1
        return end
