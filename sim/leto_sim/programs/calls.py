"""Tracking of the Redis calls that programs make to servers, and of the faults planned for them.

A call is a command or a pipeline that a program sends in one write. A fault identifies its call by
the program, the command names with their first arguments, and an occurrence count. It therefore
finds the same call again in another run.
"""

import re
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from typing import Final, Literal, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.resp import Reply, ReplySplitter, Request, RequestParser, decode_reply, replies

Victim: TypeAlias = Literal["leader", "node", "program", "power", "pause"]

_NO_REQUEST_LIMIT: Final = 1 << 30
_HANDSHAKE_COMMANDS: Final = {b"AUTH", b"CLIENT", b"HELLO", b"READONLY", b"SELECT"}
_ARG_CHARS_MAX: Final = 40
_ARGS_MAX: Final = 6
_COMMANDS_MAX: Final = 8
_PUSH: Final = b">"
_NEVER_MATCHES: Final = re.compile("(?!)")
# Such as a job ID.
_UNIQUE_ID: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}|[0-9a-f]{12,}|\d{5,}")


class CallPhase(Enum):
    """The point in a call at which a fault is injected."""

    BEFORE = "before it was in the log"
    COMMITTED = "after its commit, but before its reply"
    REPLIED = "after its reply"


@attrs.frozen
class CallFault:
    """A fault to inject into `victim` at a phase of the `nth` call of this name by `program`."""

    program: str
    call: str
    nth: int
    phase: CallPhase
    victim: Victim

    def __str__(self) -> str:
        victim = {"leader": "the leader", "node": "its server"}.get(self.victim, self.program)
        occurrence = "" if self.nth == 1 else f" (no. {self.nth})"
        effect = {"pause": "was paused for a minute", "power": "lost power"}.get(
            self.victim, "was killed"
        )
        return f"{victim} {effect} at {self.program}'s {self.call}{occurrence}, {self.phase.value}"


@attrs.define(eq=False)
class Call:
    """A command or pipeline that a program has sent, with the replies received so far."""

    program: str
    name: str  # each command with its first argument; IDs that vary between runs are masked
    nth: int  # 1 for the program's first call with this name
    text: str
    node: str  # the server that it was sent to
    sent_us: Micros
    missing_replies: int
    replies: list[bytes] = attrs.field(factory=list[bytes])
    ended_us: Micros | None = None
    failure: str = ""  # why the call ended without a reply, if it did

    @property
    def outcome(self) -> str:
        """The result as short text. For a pipeline this is the last reply, typically EXEC's."""
        if self.failure or self.ended_us is None:
            return self.failure or "no reply yet"
        text = _format_reply(decode_reply(self.replies[-1]))
        return text if len(text) <= _ARG_CHARS_MAX else f"{text[:_ARG_CHARS_MAX]}…"


@attrs.define(eq=False)
class ConnectionState:
    """The parsers of one connection, and the call that each expected reply belongs to."""

    program: str
    node: str
    requests: RequestParser = attrs.field(factory=RequestParser)
    replies: ReplySplitter = attrs.field(factory=ReplySplitter)
    pending: deque[Call | None] = attrs.field(factory=deque[Call | None])


@attrs.define(eq=False)
class CallTracker:
    """The record of all calls in a run, which also decides when a planned fault is injected.

    `now` returns the current time. `log` is called with a source and a text for each event.
    """

    _now: Callable[[], Micros]
    _log: Callable[[str, str], None]
    _planned_faults: list[CallFault] = attrs.Factory(list)
    all: list[Call] = attrs.Factory(list)
    injected_faults: list[CallFault] = attrs.Factory(list)
    first_fault_us: Micros | None = None  # when the first fault was injected
    events: list[tuple[Micros, str, str]] = attrs.Factory(list)  # other events: time, source, text
    last_activity_us: Micros = 0  # when a program last sent or received something new
    _counts: Counter[tuple[str, str]] = attrs.Factory(Counter)
    _last_replies: dict[tuple[str, str], list[bytes]] = attrs.Factory(
        dict
    )  # by program and call name

    def on_request_data(self, connection: ConnectionState, data: bytes) -> CallFault | None:
        """Record data sent by a program; return the fault to inject before it arrives, if any.

        `connection.pending` gets one item for each expected reply: its call, or None for a
        handshake command such as HELLO, which is not tracked.
        """
        connection.requests.feed(data)
        requests = connection.requests.take(_NO_REQUEST_LIMIT)
        commands = [
            request
            for request in requests
            if request and request[0].upper() not in _HANDSHAKE_COMMANDS
        ]
        call = self._start_call(connection, commands) if commands else None
        connection.pending.extend(call if request in commands else None for request in requests)
        return None if call is None else self._take_fault_at(call, CallPhase.BEFORE)

    def on_reply_data(self, connection: ConnectionState, data: bytes) -> Iterator[CallFault]:
        """Record data sent by a server, and yield the faults that are now due.

        When a call's last reply arrives, a fault may be due before the program gets it
        (`COMMITTED`) or afterwards (`REPLIED`). If the caller stops iterating at a `COMMITTED`
        fault, the reply is lost, so the call stays pending.
        """
        connection.replies.feed(data)
        for reply in connection.replies.take():
            if reply.startswith(_PUSH) or not connection.pending:
                self.last_activity_us = self._now()  # a push, such as a Pub/Sub message
                continue
            call = connection.pending.popleft()
            if call is None:
                continue
            call.replies.append(reply)
            call.missing_replies -= 1
            if call.missing_replies:
                continue
            if fault := self._take_fault_at(call, CallPhase.COMMITTED):
                connection.pending.appendleft(call)
                yield fault
                connection.pending.popleft()
            self._finish_call(call)
            if fault := self._take_fault_at(call, CallPhase.REPLIED):
                yield fault

    def on_closed(self, connection: ConnectionState, reason: str) -> None:
        """Fail all pending calls of a closed connection."""
        for call in dict.fromkeys(connection.pending):
            if call is not None:
                self._finish_call(call, f"no reply: {reason}")
        connection.pending.clear()

    def record_event(self, source: str, text: str) -> None:
        """Record an event other than a call, such as a program or server starting or dying.

        A new kind of event updates `last_activity_us`, by which the test detects idle programs.
        """
        now = self._now()
        if not any((source, text) == event[1:] for event in self.events):
            self.last_activity_us = now  # repeats do not count: an idle program may fail in a loop
        self.events.append((now, source, text))
        self._log(source, text)

    def _start_call(self, connection: ConnectionState, requests: Sequence[Request]) -> Call:
        """Record and return a new call for the commands that a program has sent in one write.

        Only the first call with a given name counts as activity, so a polling program is idle.
        """
        call_name = ", ".join(
            _format_request(request[:2], _UNIQUE_ID) for request in requests[:_COMMANDS_MAX]
        )
        text = ", ".join(_format_request(request) for request in requests[:_COMMANDS_MAX])
        if len(requests) > _COMMANDS_MAX:
            text += f" and {len(requests) - _COMMANDS_MAX} more"
        self._counts[connection.program, call_name] += 1
        nth, now = self._counts[connection.program, call_name], self._now()
        call = Call(
            connection.program,
            call_name,
            nth,
            text,
            connection.node,
            now,
            missing_replies=len(requests),
        )
        self.all.append(call)
        if nth == 1:
            self.last_activity_us = now
        self._log(connection.program, f"asks {connection.node}: {text}")
        return call

    def _finish_call(self, call: Call, failure: str = "") -> None:
        """Record the end of a call; `failure` is the reason if it got no reply.

        A failure or a changed reply updates `last_activity_us`, by which the test detects idle
        programs.
        """
        call.ended_us, call.failure = self._now(), failure
        key = call.program, call.name
        if failure or self._last_replies.get(key) != call.replies:
            self.last_activity_us = call.ended_us
        self._last_replies[key] = call.replies
        self._log(call.program, f"gets the result of {call.name}: {call.outcome}")

    def _take_fault_at(self, call: Call, phase: CallPhase) -> CallFault | None:
        """Remove and return the fault that is planned for this phase of `call`, if any."""
        for fault in self._planned_faults:
            trigger = fault.program, fault.call, fault.nth, fault.phase
            if trigger == (call.program, call.name, call.nth, phase):
                self._planned_faults.remove(fault)
                self.injected_faults.append(fault)
                self.first_fault_us = self.first_fault_us or self._now()
                return fault
        return None


def _format_reply(reply: Reply) -> str:
    """Format a reply like the Python value that a Redis client would return for it."""
    match reply:
        case (
            replies.Simple(text=text)
            | replies.BigNumber(text=text)
            | replies.ErrorReply(message=text)
        ):
            return text
        case replies.Double(number=value) | replies.Verbatim(text=value):
            return repr(value)
        case replies.MapReply(pairs=pairs):
            items = (
                f"{_format_reply(key)}: {_format_reply(item)}"
                for key, item in pairs[:_ARG_CHARS_MAX]
            )
            return f"{{{', '.join(items)}}}"
        case (tuple() as members) | replies.SetReply(members=members):
            return f"({', '.join(map(_format_reply, members[:_ARG_CHARS_MAX]))})"
        case _:
            return repr(None if isinstance(reply, replies.NullArray) else reply)


def _format_request(request: Request, masked: re.Pattern[str] = _NEVER_MATCHES) -> str:
    """Format a request as one short printable line, with matches of `masked` replaced by `*`."""
    formatted_args = []
    for arg in request[:_ARGS_MAX]:
        text = masked.sub("*", arg[: 4 * _ARG_CHARS_MAX].decode("utf-8", "backslashreplace"))
        printable = "".join(
            char if char.isprintable() else repr(char)[1:-1] for char in text[:_ARG_CHARS_MAX]
        )
        formatted_args.append(printable + ("…" if len(text) > _ARG_CHARS_MAX else ""))
    return " ".join([*formatted_args, *(["…"] if len(request) > _ARGS_MAX else [])])
