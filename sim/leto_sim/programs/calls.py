"""What programs ask of their servers, and what is to strike while they do.

A call is what a program sends at once: a command, or a pipeline of them. A strike names its call by
the program, the first words and which time it is, and so finds it again in another run.
"""

import re
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from typing import Final, Literal, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.resp import Reply, ReplySplitter, Request, RequestParser, decode_reply, replies

Victim: TypeAlias = Literal["leader", "node", "program", "pause"]

_ALL: Final = 1 << 30
_HANDSHAKE_COMMANDS: Final = {b"AUTH", b"CLIENT", b"HELLO", b"READONLY", b"SELECT"}
_ARG_CHARS_MAX: Final = 40
_ARGS_MAX: Final = 6
_COMMANDS_MAX: Final = 8
_PUSH: Final = b">"
_NEVER_MATCHES: Final = re.compile("(?!)")
_UNIQUE_ID: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}|[0-9a-f]{12,}|\d{5,}")  # of a job, say


class CallPhase(Enum):
    BEFORE = "before the log had it"
    COMMITTED = "when it was committed, before its reply"
    REPLIED = "after its reply"


@attrs.frozen
class CallFault:
    program: str
    call: str
    nth: int
    phase: CallPhase
    victim: Victim

    def __str__(self) -> str:
        victim = {"leader": "the leader", "node": "its server"}.get(self.victim, self.program)
        which = "" if self.nth == 1 else f" (no. {self.nth})"
        fate = "stood still for a minute" if self.victim == "pause" else "was killed"
        return f"{victim} {fate} at {self.program}'s {self.call}{which}, {self.phase.value}"


@attrs.define(eq=False)
class Call:
    program: str
    name: str  # each command with its first argument, but for what differs from run to run
    nth: int  # of this name, by this program
    text: str
    node: str  # that was asked
    sent_us: Micros
    missing_replies: int  # replies
    replies: list[bytes] = attrs.field(factory=list[bytes])
    ended_us: Micros | None = None
    failure: str = ""  # instead of a reply

    @property
    def outcome(self) -> str:
        """What the program was told, for people; of a pipeline the last reply, which is EXEC's."""
        if self.failure or self.ended_us is None:
            return self.failure or "no reply yet"
        text = _format_reply(decode_reply(self.replies[-1]))
        return text if len(text) <= _ARG_CHARS_MAX else f"{text[:_ARG_CHARS_MAX]}…"


@attrs.define(eq=False)
class ConnectionState:
    """One connection: what was asked on it, and what is still owed."""

    program: str
    node: str
    requests: RequestParser = attrs.field(factory=RequestParser)
    replies: ReplySplitter = attrs.field(factory=ReplySplitter)
    pending: deque[Call | None] = attrs.field(factory=deque[Call | None])


@attrs.define(eq=False)
class CallTracker:
    """All calls in a run. `now` tells the time, `note` is told of all that happens."""

    _now: Callable[[], Micros]
    _log: Callable[[str, str], None]
    _planned_faults: list[CallFault] = attrs.Factory(list)
    all: list[Call] = attrs.Factory(list)
    injected_faults: list[CallFault] = attrs.Factory(list)
    first_fault_us: Micros | None = None  # the first time
    events: list[tuple[Micros, str, str]] = attrs.Factory(list)  # besides: when, to whom, what
    last_activity_us: Micros = 0  # when a program last heard or did something new
    _counts: Counter[tuple[str, str]] = attrs.Factory(Counter)
    _last_replies: dict[tuple[str, str], list[bytes]] = attrs.Factory(
        dict
    )  # last, by program and call

    def on_request_data(self, line: ConnectionState, data: bytes) -> CallFault | None:
        """A program sends this; returns what strikes before it arrives."""
        line.requests.feed(data)
        requests = line.requests.take(_ALL)
        meant = [one for one in requests if one and one[0].upper() not in _HANDSHAKE_COMMANDS]
        call = self._start_call(line, meant) if meant else None
        line.pending.extend(call if one in meant else None for one in requests)
        return None if call is None else self._take_fault_at(call, CallPhase.BEFORE)

    def on_reply_data(self, line: ConnectionState, data: bytes) -> Iterator[CallFault]:
        """A server sends this data; yields the strikes. A strike at a commit may end the call there."""
        line.replies.feed(data)
        for reply in line.replies.take():
            if reply.startswith(_PUSH) or not line.pending:
                self.last_activity_us = self._now()  # a message of a channel
                continue
            call = line.pending.popleft()
            if call is None:
                continue
            call.replies.append(reply)
            call.missing_replies -= 1
            if call.missing_replies:
                continue
            if strike := self._take_fault_at(call, CallPhase.COMMITTED):
                line.pending.appendleft(call)
                yield strike
                line.pending.popleft()
            self._finish_call(call)
            if strike := self._take_fault_at(call, CallPhase.REPLIED):
                yield strike

    def on_closed(self, line: ConnectionState, reason: str) -> None:
        for call in dict.fromkeys(line.pending):
            if call is not None:
                self._finish_call(call, f"no reply: {reason}")
        line.pending.clear()

    def record_event(self, who: str, what: str) -> None:
        """A program or a server starts, ends or is killed."""
        now = self._now()
        if not any((who, what) == before[1:] for before in self.events):
            self.last_activity_us = now  # else a program fails again and again, for want of work
        self.events.append((now, who, what))
        self._log(who, what)

    def _start_call(self, line: ConnectionState, requests: Sequence[Request]) -> Call:
        name = ", ".join(_format_request(one[:2], _UNIQUE_ID) for one in requests[:_COMMANDS_MAX])
        text = ", ".join(_format_request(one) for one in requests[:_COMMANDS_MAX])
        if len(requests) > _COMMANDS_MAX:
            text += f" and {len(requests) - _COMMANDS_MAX} more"
        self._counts[line.program, name] += 1
        nth, now = self._counts[line.program, name], self._now()
        call = Call(line.program, name, nth, text, line.node, now, missing_replies=len(requests))
        self.all.append(call)
        if nth == 1:
            self.last_activity_us = now
        self._log(line.program, f"asks {line.node}: {text}")
        return call

    def _finish_call(self, call: Call, failure: str = "") -> None:
        call.ended_us, call.failure = self._now(), failure
        key = call.program, call.name
        if failure or self._last_replies.get(key) != call.replies:
            self.last_activity_us = call.ended_us
        self._last_replies[key] = call.replies
        self._log(call.program, f"is told of {call.name}: {call.outcome}")

    def _take_fault_at(self, call: Call, moment: CallPhase) -> CallFault | None:
        for strike in self._planned_faults:
            place = strike.program, strike.call, strike.nth, strike.phase
            if place == (call.program, call.name, call.nth, moment):
                self._planned_faults.remove(strike)
                self.injected_faults.append(strike)
                self.first_fault_us = self.first_fault_us or self._now()
                return strike
        return None


def _format_reply(reply: Reply) -> str:
    """Like the value that a client returns, without the classes of `leto.resp`."""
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
            shown = (
                f"{_format_reply(key)}: {_format_reply(one)}" for key, one in pairs[:_ARG_CHARS_MAX]
            )
            return f"{{{', '.join(shown)}}}"
        case (tuple() as members) | replies.SetReply(members=members):
            return f"({', '.join(map(_format_reply, members[:_ARG_CHARS_MAX]))})"
        case _:
            return repr(None if isinstance(reply, replies.NullArray) else reply)


def _format_request(request: Request, left_out: "re.Pattern[str]" = _NEVER_MATCHES) -> str:
    """On one line, whatever it holds."""
    words = []
    for word in request[:_ARGS_MAX]:
        text = left_out.sub("*", word[: 4 * _ARG_CHARS_MAX].decode("utf-8", "backslashreplace"))
        shown = "".join(
            one if one.isprintable() else repr(one)[1:-1] for one in text[:_ARG_CHARS_MAX]
        )
        words.append(shown + ("…" if len(text) > _ARG_CHARS_MAX else ""))
    return " ".join([*words, *(["…"] if len(request) > _ARGS_MAX else [])])
