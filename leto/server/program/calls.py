"""The calls of a program: each is done once, however often it has to be sent.

Responsible for the session that numbers the calls, for sending calls again, and for refusing commands that need a newer version
of the program on all nodes. Each node names the version of its program in its `Hello`. Once every member has a
version, the log says so, and the next leader need not hear from every member again.

Everything here happens in turns of the server.

Invariants:
    1. At most `COMMANDS_IN_FLIGHT_MAX` calls of a session are under way; the others wait.
    2. A call with an unknown result is sent again with its number or name, so it is not done twice.
    3. A caller learns that a call was certainly not done only if that is true of every attempt.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, Protocol, TypeAlias

import attrs

from leto.replicated import Call
from leto.resp import ErrorReply, Reply, Request
from leto.server.program.failures import GivenUp, NotDone, Refused, Unknown, failure_in
from leto.server.program.program import Answered
from leto.server.program.shared_machine import (
    CALL,
    NAMED,
    NOT_BEGUN,
    NUMBERS,
    OPEN,
    SETTLE,
    VERSION,
    SharedMachine,
)
from leto.sessions import COMMANDS_IN_FLIGHT_MAX, Verdict, registered, reply_of

Told: TypeAlias = Callable[[Reply | NotDone, bool], None]
"""Called with the machine's reply, or why there is none; and whether an earlier attempt may have been done."""

_TEXT: Final = "utf-8", "surrogatepass"


class LogAccess(Protocol):
    """Puts requests into the log: `Program`, or a connection to the process that has the node."""

    @property
    def programs(self) -> Mapping[str, int | None]:
        """The version of the program of each other member, by name; None if the member was never heard."""

    def do(self, work: Callable[[], None]) -> None:
        """Do this work where `put` may be called."""

    def put(self, request: Request, then: Callable[[Reply], None]) -> None:
        """Put a request into the log, however long that takes."""


class NotHeard(Refused):
    """Certainly not done; the call may succeed a moment later."""


@attrs.define(eq=False)
class Waiting:
    """A call that has no answer yet. Written by `Calls`."""

    call: Call
    answered: Answered
    number: int = 0  # in the session


class Calls:
    """The calls of one process."""

    def __init__(self, way: LogAccess, machine: SharedMachine) -> None:
        self._way = way
        self._machine = machine
        self._session: int | None = None
        self._is_opening = False
        self._last_number = 0
        self._open: dict[int, Waiting] = {}  # by number, ascending
        self._queue: deque[Waiting] = deque()  # these wait for a session, or for a number
        # Why the log does not hold the first values of the fields.
        self._cannot_begin: NotDone | None = None

    def call(self, call: Call, answered: Answered) -> None:
        """Do a call once; `answered` gets its answer, or why there is none."""

        def begin() -> None:
            if self._may(call, answered):
                self._queue.append(Waiting(call, answered))
                self._send()

        self._way.do(begin)

    def call_by_name(self, name: str, call: Call, answered: Answered) -> None:
        """Do a call once by name: later calls of that name get the first answer."""

        def begin() -> None:
            if self._may(call, answered):
                self._put_named((NAMED, name.encode(*_TEXT), call.body), answered)

        self._way.do(begin)

    def settle(self, name: str, answered: Answered) -> None:
        """Find out what happened to the call of that name. If it was not done, it never will be."""
        self._way.do(lambda: self._put_named((SETTLE, name.encode(*_TEXT)), answered))

    # --- the version of the program ------------------------------------------------------

    def say_version(self, answered: Answered) -> None:
        """Repeat the program's version in the log: the leader puts the newest command level before this entry."""
        request: Request = (VERSION, b"%d" % self._machine.version)
        self._way.do(lambda: self._way.put(request, lambda _: answered(b"")))

    def _may(self, call: Call, answered: Answered) -> bool:
        """Whether every node knows the command. If a new version is on all nodes, write that into the log."""
        self._begin_if_new()
        machine, ours = self._machine, self._machine.commands.version
        known = max(machine.version, 1)
        if known == ours:
            return True
        programs = self._way.programs
        common = min([ours, *(version or 0 for version in programs.values())])
        if common > known:
            self._way.put((VERSION, b"%d" % common), _ignore)
        if call.since <= max(common, known):
            return True
        why = f"{call.name} needs version {call.since} of the program on every node"
        unheard = [name for name, version in programs.items() if version is None]
        older = [
            f"{name} has {version}"
            for name, version in programs.items()
            if version is not None and version < call.since
        ]
        if older:
            answered(Refused(f"{why}: {', '.join(older)}"))
        else:
            answered(NotHeard(f"{why}: {', '.join(unheard)} has not been heard yet"))
        return False

    def _begin_if_new(self) -> None:
        """Write the initial values of the fields into a new log."""

        def told(reply: Reply) -> None:
            self._cannot_begin = failure_in(reply) if isinstance(reply, ErrorReply) else None

        if self._machine.version == 0:
            self._way.put(self._machine.first_words(), told)

    # --- calls of the session ------------------------------------------------------------

    def _send(self) -> None:
        """Send the waiting calls, as far as there are numbers."""
        if self._session is None:
            if self._queue and not self._is_opening:
                self._is_opening = True
                self._way.put((OPEN,), self._opened)
            return
        while self._queue:
            lowest = next(iter(self._open), self._last_number + 1)
            if self._last_number + 1 - lowest >= COMMANDS_IN_FLIGHT_MAX:
                return
            waiting = self._queue.popleft()
            self._last_number = waiting.number = self._last_number + 1
            self._open[waiting.number] = waiting
            self._put(self._session, waiting)

    def _opened(self, reply: Reply) -> None:
        self._is_opening = False
        if isinstance(reply, ErrorReply):
            failure = failure_in(reply)
            if not isinstance(failure, Unknown):
                queue, self._queue = self._queue, deque()
                for waiting in queue:
                    waiting.answered(failure)
        else:
            assert isinstance(reply, bytes), "the machine answers in bytes"
            self._session = registered(reply_of(reply))
            self._last_number = 0
        self._send()

    def _put(self, session: int, waiting: Waiting) -> None:
        numbers = NUMBERS.pack(session, waiting.number, next(iter(self._open)))
        self._insist(
            (CALL, numbers, waiting.call.body),
            lambda reply, is_doubtful: self._told(session, waiting, reply, is_doubtful=is_doubtful),
        )

    def _told(
        self, session: int, waiting: Waiting, reply: Reply | NotDone, *, is_doubtful: bool
    ) -> None:
        if isinstance(reply, NotDone):
            self._close(session, waiting, reply)
            return
        assert isinstance(reply, bytes), "the machine answers in bytes"
        outcome = reply_of(reply)
        if outcome.verdict is Verdict.DONE:
            self._close(session, waiting, outcome.result)
        elif is_doubtful:
            self._close(session, waiting, Unknown("its session has ended: it may have been done"))
        else:
            # The session has ended after an idle hour, and never had this number: the call was not done.
            if self._session == session:
                self._session = None
                self._open.clear()
            self._queue.append(waiting)
            self._send()

    def _close(self, session: int, waiting: Waiting, answer: bytes | NotDone) -> None:
        if session == self._session:
            self._open.pop(waiting.number, None)
        waiting.answered(answer)
        self._send()

    def _put_named(self, request: Request, answered: Answered) -> None:
        def told(reply: Reply | NotDone, _is_doubtful: object) -> None:
            if reply is None:
                reply = GivenUp("it was not done, and never will be")
            assert isinstance(reply, bytes | NotDone), "the machine answers in bytes"
            answered(reply)

        self._insist(request, told)

    # --- both kinds of calls ---------------------------------------------------------------

    def _insist(self, request: Request, then: Told, *, is_doubtful: bool = False) -> None:
        """Put a request into the log until the log has it (invariant 2), or a node refuses it."""

        def told(reply: Reply) -> None:
            if isinstance(reply, ErrorReply):
                failure = failure_in(reply)
                if isinstance(failure, Unknown):
                    self._insist(request, then, is_doubtful=True)
                else:
                    then(self._refused(request, failure) if is_doubtful else failure, is_doubtful)
            elif reply != NOT_BEGUN:
                then(reply, is_doubtful)
            elif isinstance(self._cannot_begin, Refused):
                then(self._cannot_begin, is_doubtful)
            else:
                self._begin_if_new()
                self._insist(request, then, is_doubtful=is_doubtful)

        self._way.put(request, told)

    def _refused(self, request: Request, why: NotDone) -> Reply | NotDone:
        """The answer to a request whose last attempt was refused, after one with an unknown result (invariant 3)."""
        try:
            return self._machine.answer_to(request)
        except KeyError:
            return Unknown(f"it may have been done; when it was sent again, the answer was: {why}")


def _ignore(_reply: Reply) -> None:
    """The next request will show whether this one has succeeded."""
