"""The bytes of a table of sessions, written and read back.

Responsible for the format alone. The bytes are a part of a machine's snapshot: the reader
says where its part ends, and takes what it can get of a stream that is cut anywhere.

    header   8 bytes  stamp in milliseconds
             8        sessions ever registered
             4        sessions that live, each as follows, the one idle longest first
    owner    4        0 if the session has no owner, otherwise 1 + the length of the name
                      the name
    session  8        its id
             8        when it was last active, in milliseconds
             8        the lowest number that is still waited for
             4        results that it is remembered by, each as follows
    result   8        its number
             4        its size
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
    """The table's bytes, in small pieces but for large results."""
    yield _HEADER.pack(frozen.stamp_ms, frozen.registered, len(frozen.sessions))
    for session in frozen.sessions:
        owner = session.owner
        if with_owners:
            yield _OWNER.pack(0) if owner is None else _OWNER.pack(1 + len(owner)) + owner
        else:
            assert owner is None, "this format would lose the owner"
        numbers = (session.session_id, session.active_ms, session.waiting_from)
        yield _SESSION.pack(*numbers, len(session.results))
        for number, result in session.results.items():
            yield _RESULT.pack(number, len(result))
            yield result


class SessionsReader:
    """Fills a table from bytes, as they come."""

    def __init__(self, table: SessionTable, *, with_owners: bool = False) -> None:
        self.is_done = False
        self.wanted_bytes = _HEADER.size  # with fewer there is nothing to read
        self._table = table
        self._with_owners = with_owners
        self._has_read_header = False
        self._sessions_remaining = 0  # sessions
        self._results_remaining = 0  # of the last session
        self._session_id = 0

    def read(self, data: bytes, at: int) -> int:
        """Take what is whole from there on; return where the rest begins."""
        while not self.is_done and len(data) - at >= self.wanted_bytes:
            at = self._read_part(data, at)
        return at

    def _read_part(self, data: bytes, at: int) -> int:
        if not self._has_read_header:
            after = self._read_header(data, at)
        elif self._results_remaining:
            after = self._read_result(data, at)
        elif self._with_owners:
            after = self._read_owner_and_session(data, at)
        else:
            after = self._read_session(data, at, None)
        if after == at:
            return at  # the part is incomplete, and `wanted_bytes` is its size
        self.wanted_bytes = _RESULT.size if self._results_remaining else _SESSION.size
        self.is_done = not self._sessions_remaining and not self._results_remaining
        return after

    def _read_header(self, data: bytes, at: int) -> int:
        stamp_ms, registered, self._sessions_remaining = _HEADER.unpack_from(data, at)
        self._table.restore(stamp_ms, registered)
        self._has_read_header = True
        return at + _HEADER.size

    def _read_owner_and_session(self, data: bytes, at: int) -> int:
        marker: int = _OWNER.unpack_from(data, at)[0]
        name_at = at + _OWNER.size
        session_at = name_at + max(marker - 1, 0)
        self.wanted_bytes = session_at + _SESSION.size - at
        if at + self.wanted_bytes > len(data):
            return at
        return self._read_session(data, session_at, data[name_at:session_at] if marker else None)

    def _read_session(self, data: bytes, at: int, owner: bytes | None) -> int:
        self._session_id, *numbers, self._results_remaining = _SESSION.unpack_from(data, at)
        self._table.restore_session(self._session_id, *numbers, owner=owner)
        self._sessions_remaining -= 1
        return at + _SESSION.size

    def _read_result(self, data: bytes, at: int) -> int:
        number, size = _RESULT.unpack_from(data, at)
        self.wanted_bytes = _RESULT.size + size
        after = at + self.wanted_bytes
        if after > len(data):
            return at
        self._table.restore_result(self._session_id, number, data[at + _RESULT.size : after])
        self._results_remaining -= 1
        return after
