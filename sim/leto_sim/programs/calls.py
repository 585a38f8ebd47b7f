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
from leto.resp import Reply, ReplyCutter, Request, RequestParser, read_reply, replies

Victim: TypeAlias = Literal["leader", "node", "program", "pause"]

_ALL: Final = 1 << 30
_GREETINGS: Final = {b"AUTH", b"CLIENT", b"HELLO", b"READONLY", b"SELECT"}
_WORD_MAX: Final = 40
_WORDS_MAX: Final = 6
_COMMANDS_MAX: Final = 8
_PUSH: Final = b">"
_NOTHING: Final = re.compile("(?!)")
_NUMBER: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}|[0-9a-f]{12,}|\d{5,}")  # of a job, say


class Moment(Enum):
    BEFORE = "before the log had it"
    COMMITTED = "when it was committed, before its reply"
    REPLIED = "after its reply"


@attrs.frozen
class Strike:
    program: str
    call: str
    nth: int
    moment: Moment
    victim: Victim

    def __str__(self) -> str:
        victim = {"leader": "the leader", "node": "its server"}.get(self.victim, self.program)
        which = "" if self.nth == 1 else f" (no. {self.nth})"
        fate = "stood still for a minute" if self.victim == "pause" else "was killed"
        return f"{victim} {fate} at {self.program}'s {self.call}{which}, {self.moment.value}"


@attrs.define(eq=False)
class Call:
    program: str
    name: str  # each command with its first argument, but for what differs from run to run
    nth: int  # of this name, by this program
    text: str
    node: str  # that was asked
    sent_us: Micros
    missing: int  # replies
    replies: list[bytes] = attrs.field(factory=list[bytes])
    ended_us: Micros | None = None
    failure: str = ""  # instead of a reply

    @property
    def outcome(self) -> str:
        """What the program was told, for people; of a pipeline the last reply, which is EXEC's."""
        if self.failure or self.ended_us is None:
            return self.failure or "no reply yet"
        text = _shown_reply(read_reply(self.replies[-1]))
        return text if len(text) <= _WORD_MAX else f"{text[:_WORD_MAX]}…"


@attrs.define(eq=False)
class Line:
    """One connection: what was asked on it, and what is still owed."""

    program: str
    node: str
    requests: RequestParser = attrs.field(factory=RequestParser)
    replies: ReplyCutter = attrs.field(factory=ReplyCutter)
    owed: deque[Call | None] = attrs.field(factory=deque[Call | None])


@attrs.define(eq=False)
class Calls:
    """All calls in a run. `now` tells the time, `note` is told of all that happens."""

    _now: Callable[[], Micros]
    _note: Callable[[str, str], None]
    _strikes: list[Strike] = attrs.Factory(list)
    all: list[Call] = attrs.Factory(list)
    struck: list[Strike] = attrs.Factory(list)
    struck_us: Micros | None = None  # the first time
    happenings: list[tuple[Micros, str, str]] = attrs.Factory(list)  # besides: when, to whom, what
    news_us: Micros = 0  # when a program last heard or did something new
    _counts: Counter[tuple[str, str]] = attrs.Factory(Counter)
    _told: dict[tuple[str, str], list[bytes]] = attrs.Factory(dict)  # last, by program and call

    def asks(self, line: Line, data: bytes) -> Strike | None:
        """A program sends this; returns what strikes before it arrives."""
        line.requests.feed(data)
        requests = line.requests.take(_ALL)
        meant = [one for one in requests if one and one[0].upper() not in _GREETINGS]
        call = self._called(line, meant) if meant else None
        line.owed.extend(call if one in meant else None for one in requests)
        return None if call is None else self._strike_at(call, Moment.BEFORE)

    def hears(self, line: Line, data: bytes) -> Iterator[Strike]:
        """A server sends this data; yields the strikes. A strike at a commit may end the call there."""
        line.replies.feed(data)
        for reply in line.replies.take():
            if reply.startswith(_PUSH) or not line.owed:
                self.news_us = self._now()  # a message of a channel
                continue
            call = line.owed.popleft()
            if call is None:
                continue
            call.replies.append(reply)
            call.missing -= 1
            if call.missing:
                continue
            if strike := self._strike_at(call, Moment.COMMITTED):
                line.owed.appendleft(call)
                yield strike
                line.owed.popleft()
            self._end(call)
            if strike := self._strike_at(call, Moment.REPLIED):
                yield strike

    def closed(self, line: Line, reason: str) -> None:
        for call in dict.fromkeys(line.owed):
            if call is not None:
                self._end(call, f"no reply: {reason}")
        line.owed.clear()

    def happened(self, who: str, what: str) -> None:
        """A program or a server starts, ends or is killed."""
        now = self._now()
        if not any((who, what) == before[1:] for before in self.happenings):
            self.news_us = now  # else a program fails again and again, for want of work
        self.happenings.append((now, who, what))
        self._note(who, what)

    def _called(self, line: Line, requests: Sequence[Request]) -> Call:
        name = ", ".join(_shown(one[:2], _NUMBER) for one in requests[:_COMMANDS_MAX])
        text = ", ".join(_shown(one) for one in requests[:_COMMANDS_MAX])
        if len(requests) > _COMMANDS_MAX:
            text += f" and {len(requests) - _COMMANDS_MAX} more"
        self._counts[line.program, name] += 1
        nth, now = self._counts[line.program, name], self._now()
        call = Call(line.program, name, nth, text, line.node, now, missing=len(requests))
        self.all.append(call)
        if nth == 1:
            self.news_us = now
        self._note(line.program, f"asks {line.node}: {text}")
        return call

    def _end(self, call: Call, failure: str = "") -> None:
        call.ended_us, call.failure = self._now(), failure
        key = call.program, call.name
        if failure or self._told.get(key) != call.replies:
            self.news_us = call.ended_us
        self._told[key] = call.replies
        self._note(call.program, f"is told of {call.name}: {call.outcome}")

    def _strike_at(self, call: Call, moment: Moment) -> Strike | None:
        for strike in self._strikes:
            place = strike.program, strike.call, strike.nth, strike.moment
            if place == (call.program, call.name, call.nth, moment):
                self._strikes.remove(strike)
                self.struck.append(strike)
                self.struck_us = self.struck_us or self._now()
                return strike
        return None


def _shown_reply(reply: Reply) -> str:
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
            shown = (f"{_shown_reply(key)}: {_shown_reply(one)}" for key, one in pairs[:_WORD_MAX])
            return f"{{{', '.join(shown)}}}"
        case (tuple() as members) | replies.SetReply(members=members):
            return f"({', '.join(map(_shown_reply, members[:_WORD_MAX]))})"
        case _:
            return repr(None if isinstance(reply, replies.NullArray) else reply)


def _shown(request: Request, left_out: "re.Pattern[str]" = _NOTHING) -> str:
    """On one line, whatever it holds."""
    words = []
    for word in request[:_WORDS_MAX]:
        text = left_out.sub("*", word[: 4 * _WORD_MAX].decode("utf-8", "backslashreplace"))
        shown = "".join(one if one.isprintable() else repr(one)[1:-1] for one in text[:_WORD_MAX])
        words.append(shown + ("…" if len(text) > _WORD_MAX else ""))
    return " ".join([*words, *(["…"] if len(request) > _WORDS_MAX else [])])
