"""The adapter between the log and a program's `leto.replicated.Machine`.
A call is deduplicated by a session (CALL) or by an idempotency key (NAMED, and SETTLE to fetch or
cancel it). The *command level* is the version of the log entries' behaviour, which only rises.
`stamp_ms` is the timestamp of a log entry.

This module decodes the requests in the log, and writes and restores snapshots. `leto.replicated`
executes the calls, and `leto.sessions` deduplicates them. The requests are:

    OPEN                        opens a session, and returns a session reply
    CALL header call            executes a call in a session, and returns a session reply
    NAMED name call             executes a call by idempotency key; null if it was cancelled
    SETTLE name                 returns that call's result, or cancels it if it has not run
    COMPARE ..., DIFFER ...     see `consistency_check`
    VERSION number [line ...]   records that all nodes have this program version
    DATABASE 0 LEVEL number     records that all current and future nodes have this command level

The first VERSION also carries the initial values of the fields, so it does not matter how each node
constructed its object. The command level selects the encoding of values; see
`leto.replicated.converters`.

A snapshot starts with a format byte, which distinguishes it from an `ObjectMachine` snapshot and
identifies the command level. Frames follow, each with a kind, a size and its content.

Invariants:
    1. A snapshot holds the state at the time of the request, although it is written incrementally.
    2. A restore updates the program's object atomically, after the whole snapshot has arrived.
    3. Every node applies the log identically. A node that cannot do so stops; it never skips a
       request.
"""

from collections.abc import Iterator
from itertools import chain
from struct import Struct
from typing import Final, Protocol

from leto.control_commands import DATABASE, LEVEL
from leto.levels import PROGRAMS_LEVEL
from leto.machine import SnapshotUnreadable
from leto.raft.errors import LetoError
from leto.replicated import CommandTable, Machine, NotPlain, comparable_outcome
from leto.replicated.converters import CURRENT_LEVEL, LEGACY_LEVEL
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.machine import clone_machine, context_of, convert_to_level
from leto.replicated.state import StateReader, UnknownField, encode_lines, freeze
from leto.resp import Reply, Request
from leto.server.program.base_machine import ProgramMachine
from leto.sessions import NamedAnswers, SessionTable
from leto.sessions import Reply as SessionReply
from leto.sessions.client import SESSION, encode_reply
from leto.sessions.snapshot import SessionsReader, write_sessions
from leto.sessions.table import Verdict
from leto.steps import Incremental, Steps

OPEN: Final = b"OPEN"
CALL: Final = b"CALL"
NAMED: Final = b"NAMED"
SETTLE: Final = b"SETTLE"
VERSION: Final = b"VERSION"
NOT_INITIALIZED: Final = b""
"""The reply to a call that precedes the first VERSION request. The call was not executed."""

CALL_HEADER: Final = Struct(">QQQ")  # session id, sequence number, lowest one in flight

# Maps each format byte to its command level.
SNAPSHOT_FORMATS: Final = {
    b"\x02": LEGACY_LEVEL,
    b"\x03": CURRENT_LEVEL,
}
_TEXT_CODEC: Final = "utf-8", "surrogatepass"
_FRAME: Final = Struct(">cI")
_VERSION_FRAME, _SESSIONS_FRAME, _NAMED_FRAME, _FIELD_FRAME = b"V", b"S", b"N", b"F"


REQUESTS_PER_STEP: Final = 100  # a command typically takes about 50 µs, but may take longer


class ProgramTooOld(LetoError):
    """An error raised when the log or a snapshot needs a newer version of the program."""


class MachineObserver(Protocol):
    """A listener that mirrors the state machine's changes elsewhere."""

    def on_applied(self, request: Request, stamp_ms: int) -> None:
        """Handle a request that the state machine has just applied."""
        ...

    def on_restored(self) -> None:
        """Handle a restore of the program's object from a snapshot."""
        ...


class ReplicatedMachine(ProgramMachine):
    """The state machine that wraps a program's `Machine`. Nothing else may modify that object."""

    supports_levels = True
    upgrades_itself = True  # no RAFT UPGRADE is needed

    def __init__(self, machine: Machine) -> None:
        """Wrap the program's `machine`, with no sessions and no idempotency keys yet."""
        super().__init__(command_level=LEGACY_LEVEL)  # the oldest level for this kind of machine
        self.commands = CommandTable(machine)
        self.machine = machine
        self._context = context_of(machine)
        self._context.undo_log.commit()
        self._sessions = SessionTable()
        self._idempotency_keys = NamedAnswers()
        self._requests_this_step = 0  # requests applied since the last yield
        self.observers: list[MachineObserver] = []  # notified of each request and restore
        self._partial_frame: list[bytes] = []  # the chunks of an incomplete snapshot frame
        self._missing_bytes = 0  # the bytes that this frame still needs
        self._reader: StateReader | None = None

    @property
    def version(self) -> int:
        """The program version that the log records for all nodes; 0 before the first call."""
        return self._context.version

    def initial_request(self) -> Request:
        """Build the VERSION request with the fields' initial values, which precedes all calls."""
        initial_state = clone_machine(self.machine)
        convert_to_level(initial_state, self.command_level)  # a format that all nodes can read
        return (VERSION, b"1", *encode_lines(freeze(initial_state)))

    def advance_time(self, stamp_ms: int) -> None:
        """Advance the log time, which commands can read and which expires idle sessions."""
        self.stamp_ms = max(self.stamp_ms, stamp_ms)
        self._sessions.advance_time(self.stamp_ms)

    def begin(self, request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        """Apply a request, notify the observers, and return the reply.

        Every `REQUESTS_PER_STEP` requests, the reply is wrapped in an `Incremental` generator that
        yields once, so that the event loop can do other work.
        """
        reply = self._apply(request, stamp_ms)
        for observer in self.observers:
            observer.on_applied(request, stamp_ms)
        self._requests_this_step += 1
        if self._requests_this_step < REQUESTS_PER_STEP:
            return reply
        self._requests_this_step = 0
        return Incremental(_yield_then_return(reply))

    def _apply(self, request: Request, stamp_ms: int) -> Reply:
        """Execute one request of the log by its command name, and return the reply.

        OPEN creates a session. COMPARE and DIFFER compare result checksums between nodes. VERSION
        records the program version of all nodes; calls are rejected before the first one. `DATABASE
        0 LEVEL n` raises the command level, which selects how the object's values are encoded, so
        the object is converted.
        """
        self.advance_time(stamp_ms)
        self._context.now_ms = self.stamp_ms
        command_name, *args = request
        if self._context.level != self.command_level and command_name != DATABASE:
            # The object is still in the encoding of another level than the log's.
            convert_to_level(self.machine, self.command_level)
        match command_name:
            case b"CALL" | b"NAMED" | b"SETTLE" if self._context.version == 0:
                return NOT_INITIALIZED
            case b"CALL":
                session_id, sequence_number, lowest_in_flight = CALL_HEADER.unpack(args[0])
                reply = self._sessions.perform(
                    session_id,
                    sequence_number,
                    lowest_in_flight,
                    lambda: self._execute_call(args[1]),
                )
                return encode_reply(reply)
            case b"COMPARE" | b"DIFFER":
                self.result_checksum.apply(request)
                return b""
            case b"OPEN":
                return encode_reply(
                    SessionReply(Verdict.DONE, SESSION.pack(self._sessions.register()))
                )
            case b"NAMED":
                idempotency_key = args[0].decode(*_TEXT_CODEC)
                return self._idempotency_keys.perform(
                    idempotency_key, self.stamp_ms, lambda: self._execute_call(args[1])
                )
            case b"SETTLE":
                return self._idempotency_keys.settle(args[0].decode(*_TEXT_CODEC), self.stamp_ms)
            case b"VERSION":
                self._raise_version(int(args[0]), args[1:])
                return b""
            case b"DATABASE" if args[1] == LEVEL and int(args[2]) <= PROGRAMS_LEVEL:
                self.command_level = max(self.command_level, int(args[2]))
                convert_to_level(self.machine, self.command_level)
                return b""
            case _:
                raise ProgramTooOld(
                    f"the log has {command_name[:100]!r}: it is of another kind of program, or of a newer Leto"
                )

    def cached_reply(self, request: Request) -> Reply:
        """Return the stored reply to a CALL, NAMED or SETTLE request that was already applied.

        Raises:
            KeyError: This node has no result for the request.
        """
        command_name, header_or_name, *_ = request
        if command_name == CALL:
            session_id, sequence_number, _lowest_in_flight = CALL_HEADER.unpack(header_or_name)
            result = self._sessions.result_of(session_id, sequence_number)
            return encode_reply(SessionReply(Verdict.DONE, result))
        return self._idempotency_keys.answer_to(header_or_name.decode(*_TEXT_CODEC))

    def _execute_call(self, body: bytes) -> bytes:
        """Execute an encoded call on the program's object, and add its result to the checksum."""
        result = self.commands.perform(body)
        self.result_checksum.add(comparable_outcome(result))
        return result

    def _raise_version(self, version: int, state_lines: list[bytes]) -> None:
        """Apply VERSION: raise the program version. The first one also sets the initial state."""
        self._check_version(version)
        if self._context.version == 0 and state_lines:
            self._read_state(state_lines)
        self._context.version = max(self._context.version, version)

    def _check_version(self, version: int) -> None:
        """Raise `ProgramTooOld` if `version` is newer than this node's program."""
        own_version = self.commands.version
        if version > own_version:
            raise ProgramTooOld(
                f"every node had version {version} of the program, and this is version {own_version}:"
                " start the newer one"
            )

    def _read_state(self, lines: list[bytes]) -> None:
        """Replace the fields of the program's object with the state encoded in `lines`."""
        reader = StateReader(self.machine)
        for line in lines:
            reader.read(line)
        reader.finish()

    # --- snapshots -----------------------------------------------------------------------

    def snapshot(self, chunk_bytes: int) -> Iterator[bytes]:
        """Freeze the state now, and return an iterator that lazily encodes it in chunks.

        A snapshot is a format byte, which identifies the command level, and then typed *frames*:
        the program version, the sessions, the result for each idempotency key, and the object's
        fields. The oldest level stores results as text.
        """
        version = self._context.version
        stores_text = self._context.level == LEGACY_LEVEL

        def to_stored_format(result: bytes | None) -> str | bytes | None:
            return result.decode(*_TEXT_CODEC) if stores_text and result is not None else result

        sessions, results_by_key, fields = (
            self._sessions.freeze(),
            self._idempotency_keys.freeze(),
            freeze(self.machine),
        )
        frames = chain(
            [(_VERSION_FRAME, b"%d" % version)],
            ((_SESSIONS_FRAME, chunk) for chunk in write_sessions(sessions)),
            (
                (_NAMED_FRAME, to_bytes([idempotency_key, at_ms, to_stored_format(result)]))
                for idempotency_key, (at_ms, result) in results_by_key
            ),
            ((_FIELD_FRAME, line) for line in encode_lines(fields)),
        )
        [format_byte] = [
            format_byte
            for format_byte, level in SNAPSHOT_FORMATS.items()
            if level == self._context.level
        ]
        return _frames_to_chunks(format_byte, frames, chunk_bytes)

    def begin_restore(self) -> None:
        """Start receiving a snapshot: discard the state of any earlier, unfinished restore."""
        self._partial_frame, self._missing_bytes = [], 0
        self._reader = None

    def restore_chunk(self, chunk: bytes) -> None:
        """Consume the next chunk of a snapshot, and restore each frame that is now complete.

        The first chunk starts with the format byte, which identifies the command level, and sets up
        the readers. A *frame* is a record with a header of its kind and size, and may span chunks:
        `_partial_frame` collects its chunks until `_missing_bytes` more have arrived.
        """
        if self._reader is None:
            level = SNAPSHOT_FORMATS.get(chunk[:1])
            if level is None:
                raise SnapshotUnreadable("it is of another kind of program, or of a newer Leto")
            chunk = chunk[1:]
            self.command_level = level
            convert_to_level(self.machine, level)
            self._reader = StateReader(self.machine)
            self._idempotency_keys.clear()
            self._sessions_reader = SessionsReader(self._sessions)
            self._unread_session_bytes = b""
        self._partial_frame.append(chunk)
        self._missing_bytes -= len(chunk)
        if self._missing_bytes > 0:
            return
        data, offset = b"".join(self._partial_frame), 0
        while len(data) - offset >= _FRAME.size:
            kind, size = _FRAME.unpack_from(data, offset)
            end = offset + _FRAME.size + size
            if end > len(data):
                self._missing_bytes = end - len(data)
                break
            self._restore_frame(kind, data[offset + _FRAME.size : end])
            offset = end
        self._partial_frame = [data[offset:]] if offset < len(data) else []

    def _restore_frame(self, kind: bytes, content: bytes) -> None:
        """Restore one snapshot frame by its kind.

        V is the program version, S holds sessions, N is the result for an idempotency key, and F is
        a field of the program's object.
        """
        assert self._reader is not None, "the first chunk has created the reader"
        match kind:
            case b"V":
                self._check_version(int(content))
                self._context.version = int(content)
            case b"S":
                data = self._unread_session_bytes + content
                self._unread_session_bytes = data[self._sessions_reader.read(data, 0) :]
            case b"N":
                idempotency_key, at_ms, result = from_bytes(content)
                is_text = isinstance(result, str)
                self._idempotency_keys.restore(
                    idempotency_key, at_ms, result.encode(*_TEXT_CODEC) if is_text else result
                )
            case _:
                try:
                    self._reader.read(content)
                except (UnknownField, NotPlain) as error:
                    raise ProgramTooOld(str(error)) from error

    def finish_restore(self) -> None:
        """Install the restored state in the program's object, and notify the observers."""
        if self._reader is None or self._partial_frame or not self._sessions_reader.is_done:
            raise SnapshotUnreadable("it is not whole")
        self._reader.finish()
        self._reader = None
        self.result_checksum.reset()
        for observer in self.observers:
            observer.on_restored()
        self.stamp_ms = self._context.now_ms = self._sessions.stamp_ms


def _yield_then_return(reply: Reply) -> Steps[Reply]:
    """Yield once, so that the node can do other work, and then return `reply`."""
    yield
    return reply


def _frames_to_chunks(
    format_byte: bytes, frames: Iterator[tuple[bytes, bytes]], chunk_bytes: int
) -> Iterator[bytes]:
    """Encode the format byte and the frames, and yield them in chunks of `chunk_bytes`."""
    buffered, buffered_bytes = [format_byte], 1
    for kind, content in frames:
        buffered += (_FRAME.pack(kind, len(content)), content)
        buffered_bytes += _FRAME.size + len(content)
        if buffered_bytes >= chunk_bytes:
            data = b"".join(buffered)
            end = buffered_bytes - buffered_bytes % chunk_bytes
            yield from (
                data[offset : offset + chunk_bytes] for offset in range(0, end, chunk_bytes)
            )
            buffered, buffered_bytes = [data[end:]], buffered_bytes - end
    if buffered_bytes:
        yield b"".join(buffered)
