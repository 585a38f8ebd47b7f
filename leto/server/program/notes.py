"""The *notes*: Leto's own records, which a state machine on disk commits together with its data.

Leto's files cannot hold them. A session stores the results of calls, and a replay could not compute
these again without executing the calls twice. The notes are rows of a key and a value:

    header            the format, and the fields of `NotesHeader`
    session:<id>      ordinal, last activity, lowest unanswered sequence number, cached results
    key:<key>         ordinal, time, `_KeyState`, perhaps a fingerprint, the call's result
    keys:<number>     another part of the table of idempotency keys
    checksum          an applied index, and the state of the comparison of results at that index
    epoch             the epoch of the last recovery, if there was one
    origin            the time from which the change feed's positions have their tag, if they do

The format implies the command level, so a release cannot open notes whose level it lacks.

The *ordinal* counts changes, and restores the order in which sessions and keys are evicted.

Invariants:
    1. After the rows from `take_changes` are committed, `load` restores exactly the same state.
"""

from collections.abc import Mapping
from enum import IntEnum
from struct import Struct
from typing import Final

import attrs

from leto.levels import DISK_MACHINE_LEVEL, KEY_DIGESTS_LEVEL, LINEAGE_LEVEL
from leto.machine import SnapshotUnreadable
from leto.raft.types import BEFORE_LOG, EntryId
from leto.server.program.session_machine import TEXT_CODEC
from leto.sessions import NamedAnswers, SessionTable
from leto.sessions.idempotency_keys import NO_FINGERPRINT, KeyEntry
from leto.sessions.table import LiveSession
from leto.wire import NO_CLUSTER, ClusterId

FIRST_DISK_LEVEL: Final = 7
"""The command level at which a state machine on disk starts."""

_FORMAT_BY_LEVEL: Final = {
    FIRST_DISK_LEVEL: 1,
    DISK_MACHINE_LEVEL: 2,
    LINEAGE_LEVEL: 3,
    KEY_DIGESTS_LEVEL: 4,
}
_LEVEL_BY_FORMAT: Final = {number: level for level, number in _FORMAT_BY_LEVEL.items()}
_CHECKSUM_KEY: Final = b"checksum"
_EPOCH_KEY: Final = b"epoch"
_ORIGIN_KEY: Final = b"origin"
_HEADER_KEY: Final = b"header"
_SESSION_PREFIX: Final = b"session:"
_KEY_PREFIX: Final = b"key:"
_KEY_PART_PREFIX: Final = b"keys:"
# Format, is imported, cluster id, term, index, log time, sessions ever opened, last ordinal.
_HEADER: Final = Struct(">B?QQQQQQ")
_SESSION: Final = Struct(">QQQ")
_RESULT: Final = Struct(">QI")  # sequence number, size
_IDEMPOTENCY_KEY_HEADER: Final = Struct(">QQB")
_FINGERPRINT_BYTES: Final = 4


class _KeyState(IntEnum):
    """The kind of content that follows the header in the row of an idempotency key."""

    CANCELLED = 0
    RESULT = 1
    FINGERPRINT_AND_RESULT = 2


@attrs.frozen(kw_only=True)
class NotesHeader:
    """The place of a state machine's files in the log.

    Attributes:
        cluster_id: The cluster whose log they were built from, or `NO_CLUSTER` if they are new.
        applied: The last entry that they contain.
        is_imported: Whether the data began as a copy of an existing file.
        command_level: The command level of the log at that entry.
        epoch: The epoch of the last recovery, or 0; see `leto.sessions.epochs`.
        origin_ms: See `ChangeLog.origin_ms`.
    """

    cluster_id: ClusterId = NO_CLUSTER
    applied: EntryId = BEFORE_LOG
    is_imported: bool = False
    command_level: int = FIRST_DISK_LEVEL
    epoch: int = 0
    origin_ms: int = 0


class Notes:
    """The sessions and idempotency keys of a state machine on disk, and their unsaved changes."""

    def __init__(self) -> None:
        self.header = NotesHeader()
        self.sessions = SessionTable()
        self.idempotency_keys = NamedAnswers(self._on_key_changed, self._on_key_part_changed)
        self._last_ordinal = 0
        self._stored_session_ids: dict[int, None] = {}
        # The ordinals of the sessions and keys that have changed since the last commit.
        self._changed_sessions: dict[int, int] = {}
        self._changed_keys: dict[str, int] = {}
        self._changed_key_parts: dict[int, None] = {}

    def on_session_used(self, session_id: int) -> None:
        """Record that a call may have changed a session."""
        self._last_ordinal += 1
        self._changed_sessions[session_id] = self._last_ordinal

    def _on_key_changed(self, idempotency_key: str) -> None:
        """Record that the result for an idempotency key has changed since the last commit."""
        self._last_ordinal += 1
        self._changed_keys[idempotency_key] = self._last_ordinal

    def _on_key_part_changed(self, number: int) -> None:
        self._changed_key_parts[number] = None

    def take_changes(self, header: NotesHeader) -> dict[bytes, bytes | None]:
        """Return the rows that have changed since the last call, and mark them as saved.

        There is one for each changed session or idempotency key, and one for the new `header`. A
        value of None deletes its row.
        """
        rows: dict[bytes, bytes | None] = {}
        if header.epoch != self.header.epoch:
            rows[_EPOCH_KEY] = b"%d" % header.epoch
        if header.origin_ms != self.header.origin_ms:
            rows[_ORIGIN_KEY] = b"%d" % header.origin_ms
        self.header = header
        session_table = self.sessions.freeze()
        live_sessions = {session.session_id: session for session in session_table.sessions}
        for session_id in self._stored_session_ids:
            if session_id not in live_sessions:
                rows[b"%b%d" % (_SESSION_PREFIX, session_id)] = None
        self._stored_session_ids = dict.fromkeys(live_sessions)
        for session_id, ordinal in self._changed_sessions.items():
            if session_id in live_sessions:
                row = _encode_session(ordinal, live_sessions[session_id])
                rows[b"%b%d" % (_SESSION_PREFIX, session_id)] = row
        for idempotency_key, ordinal in self._changed_keys.items():
            entry = self.idempotency_keys.entry_of(idempotency_key)
            row_key = _KEY_PREFIX + idempotency_key.encode(*TEXT_CODEC)
            rows[row_key] = None if entry is None else _encode_idempotency_key(ordinal, entry)
        for number in self._changed_key_parts:
            rows[b"%b%d" % (_KEY_PART_PREFIX, number)] = self.idempotency_keys.part_of(number)
        self._changed_key_parts.clear()
        self._changed_sessions.clear()
        self._changed_keys.clear()
        rows[_HEADER_KEY] = _HEADER.pack(
            _FORMAT_BY_LEVEL[header.command_level],
            header.is_imported,
            header.cluster_id,
            header.applied.term,
            header.applied.index,
            session_table.stamp_ms,
            session_table.registered,
            self._last_ordinal,
        )
        return rows

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        """Replace the state with the one in the stored rows.

        Raises:
            SnapshotUnreadable: There is no header, or its format is unknown.
        """
        header_row = rows.get(_HEADER_KEY, b"")
        if not header_row:
            raise SnapshotUnreadable("it contains no Leto metadata, so it was not created by Leto")
        if header_row[0] not in _LEVEL_BY_FORMAT:
            raise SnapshotUnreadable("it was written by a newer Leto")
        _, is_imported, cluster_id, term, index, stamp_ms, session_count, self._last_ordinal = (
            _HEADER.unpack(header_row)
        )
        self.header = NotesHeader(
            cluster_id=cluster_id,
            applied=EntryId(term, index),
            is_imported=is_imported,
            command_level=_LEVEL_BY_FORMAT[header_row[0]],
            epoch=int(rows.get(_EPOCH_KEY, 0)),
            origin_ms=int(rows.get(_ORIGIN_KEY, 0)),
        )
        self.sessions.restore(stamp_ms, session_count)
        self.idempotency_keys.clear()
        self._stored_session_ids = {}
        for row, row_key in sorted((row, key) for key, row in rows.items()):  # by ordinal
            if row_key.startswith(_SESSION_PREFIX):
                self._load_session(int(row_key.removeprefix(_SESSION_PREFIX)), row)
            elif row_key.startswith(_KEY_PREFIX):
                idempotency_key = row_key.removeprefix(_KEY_PREFIX).decode(*TEXT_CODEC)
                self.idempotency_keys.restore(idempotency_key, *_decode_idempotency_key(row))
            elif row_key.startswith(_KEY_PART_PREFIX):
                self.idempotency_keys.restore_part(int(row_key.removeprefix(_KEY_PART_PREFIX)), row)

    def _load_session(self, session_id: int, row: bytes) -> None:
        """Restore one client session and its cached results from its stored row.

        The row is a `_SESSION` header, and then a `_RESULT` header and the bytes of each result.
        """
        _, last_active_ms, lowest_unanswered = _SESSION.unpack_from(row)
        self.sessions.restore_session(session_id, last_active_ms, lowest_unanswered)
        self._stored_session_ids[session_id] = None
        offset = _SESSION.size
        while offset < len(row):
            sequence_number, size_bytes = _RESULT.unpack_from(row, offset)
            offset += _RESULT.size + size_bytes
            result = row[offset - size_bytes : offset]
            self.sessions.restore_result(session_id, sequence_number, result)


def checksum_row(header: NotesHeader, encoded_checksum: bytes) -> dict[bytes, bytes]:
    """Return the row that stores the state of the comparison of results."""
    return {_CHECKSUM_KEY: _checksum_prefix(header) + encoded_checksum}


def stored_checksum(header: NotesHeader, rows: Mapping[bytes, bytes]) -> bytes | None:
    """Return what `checksum_row` has stored, unless an older release has applied more entries."""
    row, prefix = rows.get(_CHECKSUM_KEY, b""), _checksum_prefix(header)
    return row.removeprefix(prefix) if row.startswith(prefix) else None


def _checksum_prefix(header: NotesHeader) -> bytes:
    return b"%x %d " % (header.cluster_id, header.applied.index)


def _encode_session(ordinal: int, session: LiveSession) -> bytes:
    """Encode a session and its cached results as a row."""
    parts = [_SESSION.pack(ordinal, session.active_ms, session.waiting_from)]
    for sequence_number, result in session.results.items():
        parts += (_RESULT.pack(sequence_number, len(result)), result)
    return b"".join(parts)


def _encode_idempotency_key(ordinal: int, entry: KeyEntry) -> bytes:
    """Encode the outcome of a call with an idempotency key as a row."""
    called_at_ms, result, fingerprint = entry
    if result is None:
        state, content = _KeyState.CANCELLED, b""
    elif fingerprint == NO_FINGERPRINT:
        state, content = _KeyState.RESULT, result
    else:
        state = _KeyState.FINGERPRINT_AND_RESULT
        content = fingerprint.to_bytes(_FINGERPRINT_BYTES) + result
    return _IDEMPOTENCY_KEY_HEADER.pack(ordinal, called_at_ms, state) + content


def _decode_idempotency_key(row: bytes) -> KeyEntry:
    _, called_at_ms, state = _IDEMPOTENCY_KEY_HEADER.unpack_from(row)
    content = row[_IDEMPOTENCY_KEY_HEADER.size :]
    if state != _KeyState.FINGERPRINT_AND_RESULT:
        return called_at_ms, None if state == _KeyState.CANCELLED else content, NO_FINGERPRINT
    return called_at_ms, content[_FINGERPRINT_BYTES:], int.from_bytes(content[:_FINGERPRINT_BYTES])
