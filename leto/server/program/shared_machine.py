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

from leto.log_words import DATABASE, LEVEL, PROGRAMS_LEVEL
from leto.machine import SnapshotUnreadable
from leto.raft.errors import LetoError
from leto.replicated import CommandTable, Machine, NotPlain, outcome_of
from leto.replicated.converters import EARLIER, NEWEST
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.machine import common_of, reach_level, twin_of
from leto.replicated.state import StateReader, UnknownField, freeze, lines_of
from leto.resp import Reply, Request
from leto.server.program.program_machine import ProgramMachine
from leto.sessions import NamedAnswers, SessionTable
from leto.sessions import Reply as SessionReply
from leto.sessions.client import SESSION, encode_reply
from leto.sessions.snapshot import SessionsReader, write_sessions
from leto.sessions.table import Verdict
from leto.steps import Long, Steps

OPEN: Final = b"OPEN"
CALL: Final = b"CALL"
NAMED: Final = b"NAMED"
SETTLE: Final = b"SETTLE"
VERSION: Final = b"VERSION"
NOT_BEGUN: Final = b""
"""The answer to a call before the first VERSION: it was not done."""

NUMBERS: Final = Struct(">QQQ")  # session, number, lowest number waited for

FORMATS: Final = {b"\x02": EARLIER, b"\x03": NEWEST}  # of snapshots, and their levels
_TEXT: Final = "utf-8", "surrogatepass"
_FRAME: Final = Struct(">cI")
_VERSION_FRAME, _SESSIONS_FRAME, _NAMED_FRAME, _FIELD_FRAME = b"V", b"S", b"N", b"F"


REQUESTS_PER_STEP: Final = 100  # a command takes some 50 µs; a program's may take longer


class ProgramTooOld(LetoError):
    """The other nodes run a version of the program that this one does not know."""


class Follower(Protocol):
    """Does the same elsewhere."""

    def applied(self, request: Request, stamp_ms: int) -> None:
        """The machine has done a request."""
        ...

    def restored(self) -> None:
        """The program's object has been restored from a snapshot."""
        ...


class SharedMachine(ProgramMachine):
    """Fills, empties and feeds a program's machine, which only this changes from now on."""

    takes_levels = True
    upgrades_itself = True  # no operator has to say so

    def __init__(self, machine: Machine) -> None:
        super().__init__(command_level=EARLIER)  # no older release knows such a machine
        self.commands = CommandTable(machine)
        self.machine = machine
        self._common = common_of(machine)
        self._common.changes.keep()
        self._sessions = SessionTable()
        self._named = NamedAnswers()
        self._done = 0  # requests of this step
        self.followers: list[Follower] = []  # are told of all that it does
        self._restored: list[bytes] = []  # the beginning of a frame
        self._missing = 0  # bytes of that
        self._reader: StateReader | None = None

    @property
    def version(self) -> int:
        """Of the program, that every node has; 0 before the first call."""
        return self._common.version

    def first_words(self) -> Request:
        """The request that has to come before the first call."""
        beginning = twin_of(self.machine)
        reach_level(beginning, self.command_level)  # which all nodes can read
        return (VERSION, b"1", *lines_of(freeze(beginning)))

    def advance_time(self, stamp_ms: int) -> None:
        """Let time pass; the program sees it in its commands."""
        self.stamp_ms = max(self.stamp_ms, stamp_ms)
        self._sessions.advance_time(self.stamp_ms)

    def begin(self, request: Request, stamp_ms: int) -> Reply | Long[Reply]:
        """Do a request; after every so many the node looks at what else there is to do."""
        reply = self._apply(request, stamp_ms)
        for follower in self.followers:
            follower.applied(request, stamp_ms)
        self._done += 1
        if self._done < REQUESTS_PER_STEP:
            return reply
        self._done = 0
        return Long(_after_a_step(reply))

    def _apply(self, request: Request, stamp_ms: int) -> Reply:
        self.advance_time(stamp_ms)
        self._common.now_ms = self.stamp_ms
        word, *words = request
        if self._common.level != self.command_level and word != DATABASE:
            reach_level(self.machine, self.command_level)  # an earlier release began this log
        match word:
            case b"CALL" | b"NAMED" | b"SETTLE" if self._common.version == 0:
                return NOT_BEGUN
            case b"CALL":
                session, number, waiting_from = NUMBERS.unpack(words[0])
                reply = self._sessions.perform(
                    session, number, waiting_from, lambda: self._perform(words[1])
                )
                return encode_reply(reply)
            case b"COMPARE" | b"DIFFER":
                self.outcomes.apply(request)
                return b""
            case b"OPEN":
                return encode_reply(
                    SessionReply(Verdict.DONE, SESSION.pack(self._sessions.register()))
                )
            case b"NAMED":
                name = words[0].decode(*_TEXT)
                return self._named.perform(name, self.stamp_ms, lambda: self._perform(words[1]))
            case b"SETTLE":
                return self._named.settle(words[0].decode(*_TEXT), self.stamp_ms)
            case b"VERSION":
                self._raise_version(int(words[0]), words[1:])
                return b""
            case b"DATABASE" if words[1] == LEVEL and int(words[2]) <= PROGRAMS_LEVEL:
                self.command_level = max(self.command_level, int(words[2]))
                reach_level(self.machine, self.command_level)
                return b""
            case _:
                raise ProgramTooOld(
                    f"the log has {word[:100]!r}: it is of another kind of program, or of a newer Leto"
                )

    def answer_to(self, request: Request) -> Reply:
        """The answer to a CALL, NAMED or SETTLE that was done before.

        Raises:
            KeyError: it was not done, as far as this node knows.
        """
        word, about, *_ = request
        if word == CALL:
            session, number, _waiting_from = NUMBERS.unpack(about)
            result = self._sessions.result_of(session, number)
            return encode_reply(SessionReply(Verdict.DONE, result))
        return self._named.answer_to(about.decode(*_TEXT))

    def _perform(self, body: bytes) -> bytes:
        answer = self.commands.perform(body)
        self.outcomes.add(outcome_of(answer))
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
        is_text = self._common.level == EARLIER

        def as_text(answer: bytes | None) -> str | bytes | None:
            return answer.decode(*_TEXT) if is_text and answer is not None else answer

        sessions, named, fields = (
            self._sessions.freeze(),
            self._named.freeze(),
            freeze(self.machine),
        )
        frames = chain(
            [(_VERSION_FRAME, b"%d" % version)],
            ((_SESSIONS_FRAME, piece) for piece in write_sessions(sessions)),
            (
                (_NAMED_FRAME, to_bytes([name, at_ms, as_text(answer)]))
                for name, (at_ms, answer) in named
            ),
            ((_FIELD_FRAME, line) for line in lines_of(fields)),
        )
        [form] = [form for form, level in FORMATS.items() if level == self._common.level]
        return _cut(form, frames, chunk_bytes)

    def begin_restore(self) -> None:
        self._restored, self._missing = [], 0
        self._reader = None

    def restore_chunk(self, chunk: bytes) -> None:
        if self._reader is None:
            level = FORMATS.get(chunk[:1])
            if level is None:
                raise SnapshotUnreadable("it is of another kind of program, or of a newer Leto")
            chunk = chunk[1:]
            self.command_level = level
            reach_level(self.machine, level)
            self._reader = StateReader(self.machine)
            self._named.clear()
            self._sessions_reader = SessionsReader(self._sessions)
            self._sessions_rest = b""
        self._restored.append(chunk)
        self._missing -= len(chunk)
        if self._missing > 0:
            return
        data, at = b"".join(self._restored), 0
        while len(data) - at >= _FRAME.size:
            kind, size = _FRAME.unpack_from(data, at)
            end = at + _FRAME.size + size
            if end > len(data):
                self._missing = end - len(data)
                break
            self._restore_frame(kind, data[at + _FRAME.size : end])
            at = end
        self._restored = [data[at:]] if at < len(data) else []

    def _restore_frame(self, kind: bytes, content: bytes) -> None:
        assert self._reader is not None, "it has begun"
        match kind:
            case b"V":
                self._check_version(int(content))
                self._common.version = int(content)
            case b"S":
                data = self._sessions_rest + content
                self._sessions_rest = data[self._sessions_reader.read(data, 0) :]
            case b"N":
                name, at_ms, answer = from_bytes(content)
                is_text = isinstance(answer, str)
                self._named.restore(name, at_ms, answer.encode(*_TEXT) if is_text else answer)
            case _:
                try:
                    self._reader.read(content)
                except (UnknownField, NotPlain) as error:
                    raise ProgramTooOld(str(error)) from error

    def finish_restore(self) -> None:
        """Have the program's object hold what has come."""
        if self._reader is None or self._restored or not self._sessions_reader.is_done:
            raise SnapshotUnreadable("it is not whole")
        self._reader.finish()
        self._reader = None
        self.outcomes.begin_anew()
        for follower in self.followers:
            follower.restored()
        self.stamp_ms = self._common.now_ms = self._sessions.stamp_ms


def _after_a_step(reply: Reply) -> Steps[Reply]:
    yield
    return reply


def _cut(form: bytes, frames: Iterator[tuple[bytes, bytes]], chunk_bytes: int) -> Iterator[bytes]:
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
