"""A program's `leto.replicated.Machine`, as a server replicates one.

Responsible for the requests that come out of the log for it, and for its snapshots. What a call does is
known to `leto.replicated`; that it is done once, to `leto.sessions`.

    OPEN                                  begins a session; the answer is its reply
    CALL numbers call                     a call of a session; the answer is its reply
    NAMED name call                       a call by a name; an answer, or nothing if it was given up
    SETTLE name                           what became of that; if it was not done, it is given up
    COMPARE ..., DIFFER ...               see `comparison`
    VERSION number [line ...]             every node's program has that version; the first of them says what
                                          the fields begin as, so that it does not matter how nodes were made
    DATABASE 0 LEVEL number               every node's Leto knows that command level, and so do those to come:
                                          values are written and read as `leto.replicated.converters` says

A snapshot is a byte that tells it from one of `ObjectMachine` and names the level, then frames of kind, size
and content.

Invariants:
    1. A snapshot shows the machine as it was when it was asked for; little of it is written at a time.
    2. The program's object changes at once when all of a snapshot has come.
    3. What is in the log is done alike on every node, or the node ends: it never goes on with less.
"""

from collections.abc import Iterator
from itertools import chain
from struct import Struct
from typing import Final, Protocol

from leto.control_commands import DATABASE, LEVEL, PROGRAMS_LEVEL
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
"""The answer to a call before the first VERSION: it was not done."""

CALL_HEADER: Final = Struct(">QQQ")  # session, number, lowest number waited for

SNAPSHOT_FORMATS: Final = {
    b"\x02": LEGACY_LEVEL,
    b"\x03": CURRENT_LEVEL,
}  # of snapshots, and their levels
_TEXT_CODEC: Final = "utf-8", "surrogatepass"
_FRAME: Final = Struct(">cI")
_VERSION_FRAME, _SESSIONS_FRAME, _NAMED_FRAME, _FIELD_FRAME = b"V", b"S", b"N", b"F"


REQUESTS_PER_STEP: Final = 100  # a command takes some 50 µs; a program's may take longer


class ProgramTooOld(LetoError):
    """The other nodes run a version of the program that this one does not know."""


class MachineObserver(Protocol):
    """Does the same elsewhere."""

    def on_applied(self, request: Request, stamp_ms: int) -> None:
        """The machine has done a request."""
        ...

    def on_restored(self) -> None:
        """The program's object has been restored from a snapshot."""
        ...


class ReplicatedMachine(ProgramMachine):
    """Fills, empties and feeds a program's machine, which only this changes from now on."""

    supports_levels = True
    upgrades_itself = True  # no operator has to say so

    def __init__(self, machine: Machine) -> None:
        super().__init__(command_level=LEGACY_LEVEL)  # no older release knows such a machine
        self.commands = CommandTable(machine)
        self.machine = machine
        self._common = context_of(machine)
        self._common.undo_log.commit()
        self._sessions = SessionTable()
        self._idempotency_keys = NamedAnswers()
        self._requests_this_step = 0  # requests of this step
        self.observers: list[MachineObserver] = []  # are told of all that it does
        self._partial_frame: list[bytes] = []  # the beginning of a frame
        self._missing_bytes = 0  # bytes of that
        self._reader: StateReader | None = None

    @property
    def version(self) -> int:
        """Of the program, that every node has; 0 before the first call."""
        return self._common.version

    def initial_request(self) -> Request:
        """The request that has to come before the first call."""
        beginning = clone_machine(self.machine)
        convert_to_level(beginning, self.command_level)  # which all nodes can read
        return (VERSION, b"1", *encode_lines(freeze(beginning)))

    def advance_time(self, stamp_ms: int) -> None:
        """Let time pass; the program sees it in its commands."""
        self.stamp_ms = max(self.stamp_ms, stamp_ms)
        self._sessions.advance_time(self.stamp_ms)

    def begin(self, request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        """Do a request; after every so many the node looks at what else there is to do."""
        reply = self._apply(request, stamp_ms)
        for follower in self.observers:
            follower.on_applied(request, stamp_ms)
        self._requests_this_step += 1
        if self._requests_this_step < REQUESTS_PER_STEP:
            return reply
        self._requests_this_step = 0
        return Incremental(_yield_then_return(reply))

    def _apply(self, request: Request, stamp_ms: int) -> Reply:
        self.advance_time(stamp_ms)
        self._common.now_ms = self.stamp_ms
        word, *words = request
        if self._common.level != self.command_level and word != DATABASE:
            convert_to_level(self.machine, self.command_level)  # an earlier release began this log
        match word:
            case b"CALL" | b"NAMED" | b"SETTLE" if self._common.version == 0:
                return NOT_INITIALIZED
            case b"CALL":
                session, number, waiting_from = CALL_HEADER.unpack(words[0])
                reply = self._sessions.perform(
                    session, number, waiting_from, lambda: self._execute_call(words[1])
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
                name = words[0].decode(*_TEXT_CODEC)
                return self._idempotency_keys.perform(
                    name, self.stamp_ms, lambda: self._execute_call(words[1])
                )
            case b"SETTLE":
                return self._idempotency_keys.settle(words[0].decode(*_TEXT_CODEC), self.stamp_ms)
            case b"VERSION":
                self._raise_version(int(words[0]), words[1:])
                return b""
            case b"DATABASE" if words[1] == LEVEL and int(words[2]) <= PROGRAMS_LEVEL:
                self.command_level = max(self.command_level, int(words[2]))
                convert_to_level(self.machine, self.command_level)
                return b""
            case _:
                raise ProgramTooOld(
                    f"the log has {word[:100]!r}: it is of another kind of program, or of a newer Leto"
                )

    def cached_reply(self, request: Request) -> Reply:
        """The answer to a CALL, NAMED or SETTLE that was done before.

        Raises:
            KeyError: it was not done, as far as this node knows.
        """
        word, about, *_ = request
        if word == CALL:
            session, number, _waiting_from = CALL_HEADER.unpack(about)
            result = self._sessions.result_of(session, number)
            return encode_reply(SessionReply(Verdict.DONE, result))
        return self._idempotency_keys.answer_to(about.decode(*_TEXT_CODEC))

    def _execute_call(self, body: bytes) -> bytes:
        answer = self.commands.perform(body)
        self.result_checksum.add(comparable_outcome(answer))
        return answer

    def _raise_version(self, version: int, lines: list[bytes]) -> None:
        self._check_version(version)
        if self._common.version == 0 and lines:
            self._read_state(lines)
        self._common.version = max(self._common.version, version)

    def _check_version(self, version: int) -> None:
        ours = self.commands.version
        if version > ours:
            raise ProgramTooOld(
                f"every node had version {version} of the program, and this is version {ours}:"
                " start the newer one"
            )

    def _read_state(self, lines: list[bytes]) -> None:
        reader = StateReader(self.machine)
        for line in lines:
            reader.read(line)
        reader.finish()

    # --- snapshots -----------------------------------------------------------------------

    def snapshot(self, chunk_bytes: int) -> Iterator[bytes]:
        """Freeze it now; write it in pieces of about that size."""
        version = self._common.version
        is_text = self._common.level == LEGACY_LEVEL

        def as_text(answer: bytes | None) -> str | bytes | None:
            return answer.decode(*_TEXT_CODEC) if is_text and answer is not None else answer

        sessions, named, fields = (
            self._sessions.freeze(),
            self._idempotency_keys.freeze(),
            freeze(self.machine),
        )
        frames = chain(
            [(_VERSION_FRAME, b"%d" % version)],
            ((_SESSIONS_FRAME, piece) for piece in write_sessions(sessions)),
            (
                (_NAMED_FRAME, to_bytes([name, at_ms, as_text(answer)]))
                for name, (at_ms, answer) in named
            ),
            ((_FIELD_FRAME, line) for line in encode_lines(fields)),
        )
        [form] = [form for form, level in SNAPSHOT_FORMATS.items() if level == self._common.level]
        return _frames_to_chunks(form, frames, chunk_bytes)

    def begin_restore(self) -> None:
        self._partial_frame, self._missing_bytes = [], 0
        self._reader = None

    def restore_chunk(self, chunk: bytes) -> None:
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
        data, at = b"".join(self._partial_frame), 0
        while len(data) - at >= _FRAME.size:
            kind, size = _FRAME.unpack_from(data, at)
            end = at + _FRAME.size + size
            if end > len(data):
                self._missing_bytes = end - len(data)
                break
            self._restore_frame(kind, data[at + _FRAME.size : end])
            at = end
        self._partial_frame = [data[at:]] if at < len(data) else []

    def _restore_frame(self, kind: bytes, content: bytes) -> None:
        assert self._reader is not None, "it has begun"
        match kind:
            case b"V":
                self._check_version(int(content))
                self._common.version = int(content)
            case b"S":
                data = self._unread_session_bytes + content
                self._unread_session_bytes = data[self._sessions_reader.read(data, 0) :]
            case b"N":
                name, at_ms, answer = from_bytes(content)
                is_text = isinstance(answer, str)
                self._idempotency_keys.restore(
                    name, at_ms, answer.encode(*_TEXT_CODEC) if is_text else answer
                )
            case _:
                try:
                    self._reader.read(content)
                except (UnknownField, NotPlain) as error:
                    raise ProgramTooOld(str(error)) from error

    def finish_restore(self) -> None:
        """Have the program's object hold what has come."""
        if self._reader is None or self._partial_frame or not self._sessions_reader.is_done:
            raise SnapshotUnreadable("it is not whole")
        self._reader.finish()
        self._reader = None
        self.result_checksum.reset()
        for follower in self.observers:
            follower.on_restored()
        self.stamp_ms = self._common.now_ms = self._sessions.stamp_ms


def _yield_then_return(reply: Reply) -> Steps[Reply]:
    yield
    return reply


def _frames_to_chunks(
    form: bytes, frames: Iterator[tuple[bytes, bytes]], chunk_bytes: int
) -> Iterator[bytes]:
    rest, size = [form], 1
    for kind, content in frames:
        rest += (_FRAME.pack(kind, len(content)), content)
        size += _FRAME.size + len(content)
        if size >= chunk_bytes:
            data = b"".join(rest)
            end = size - size % chunk_bytes
            yield from (data[at : at + chunk_bytes] for at in range(0, end, chunk_bytes))
            rest, size = [data[end:]], size - end
    if size:
        yield b"".join(rest)
