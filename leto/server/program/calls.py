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
from leto.server.program.failures import GivenUp, NotDone, Refused, Unknown, error_from_reply
from leto.server.program.program import ResultCallback
from leto.server.program.replicated_machine import (
    CALL,
    CALL_HEADER,
    NAMED,
    NOT_INITIALIZED,
    OPEN,
    SETTLE,
    VERSION,
    ReplicatedMachine,
)
from leto.sessions import COMMANDS_IN_FLIGHT_MAX, Verdict, registered, reply_of

AttemptCallback: TypeAlias = Callable[[Reply | NotDone, bool], None]
"""Called with the machine's reply, or why there is none; and whether an earlier attempt may have been done."""

_TEXT_CODEC: Final = "utf-8", "surrogatepass"


class LogAccess(Protocol):
    """Puts requests into the log: `Program`, or a connection to the process that has the node."""

    @property
    def program_versions(self) -> Mapping[str, int | None]:
        """The version of the program of each other member, by name; None if the member was never heard."""

    def schedule(self, work: Callable[[], None]) -> None:
        """Do this work where `submit_request` may be called."""

    def submit_request(self, request: Request, on_reply: Callable[[Reply], None]) -> None:
        """Put a request into the log, however long that takes."""


class PeerVersionUnknown(Refused):
    """Certainly not done; the call may succeed a moment later."""


@attrs.define(eq=False)
class PendingCall:
    """A call that has no answer yet. Written by `CallSubmitter`."""

    call: Call
    on_result: ResultCallback
    sequence_number: int = 0  # in the session


class CallSubmitter:
    """The calls of one process."""

    def __init__(self, log_access: LogAccess, machine: ReplicatedMachine) -> None:
        self._log_access = log_access
        self._machine = machine
        self._session_id: int | None = None
        self._is_opening = False
        self._last_sequence_number = 0
        self._in_flight: dict[int, PendingCall] = {}  # by number, ascending
        self._queue: deque[PendingCall] = deque()  # these wait for a session, or for a number
        # Why the log does not hold the first values of the fields.
        self._initialization_error: NotDone | None = None

    def call(self, call: Call, answered: ResultCallback) -> None:
        """Do a call once; `on_result` gets its answer, or why there is none."""

        def begin() -> None:
            if self._ensure_version(call, answered):
                self._queue.append(PendingCall(call, answered))
                self._send_queued()

        self._log_access.schedule(begin)

    def call_by_name(self, name: str, call: Call, answered: ResultCallback) -> None:
        """Do a call once by name: later calls of that name get the first answer."""

        def begin() -> None:
            if self._ensure_version(call, answered):
                self._submit_named((NAMED, name.encode(*_TEXT_CODEC), call.body), answered)

        self._log_access.schedule(begin)

    def settle(self, name: str, answered: ResultCallback) -> None:
        """Find out what happened to the call of that name. If it was not done, it never will be."""
        self._log_access.schedule(
            lambda: self._submit_named((SETTLE, name.encode(*_TEXT_CODEC)), answered)
        )

    # --- the version of the program ------------------------------------------------------

    def announce_version(self, answered: ResultCallback) -> None:
        """Repeat the program's version in the log: the leader puts the newest command level before this entry."""
        request: Request = (VERSION, b"%d" % self._machine.version)
        self._log_access.schedule(
            lambda: self._log_access.submit_request(request, lambda _: answered(b""))
        )

    def _ensure_version(self, call: Call, answered: ResultCallback) -> bool:
        """Whether every node knows the command. If a new version is on all nodes, write that into the log."""
        self._initialize_if_new()
        machine, ours = self._machine, self._machine.commands.version
        known = max(machine.version, 1)
        if known == ours:
            return True
        programs = self._log_access.program_versions
        common = min([ours, *(version or 0 for version in programs.values())])
        if common > known:
            self._log_access.submit_request((VERSION, b"%d" % common), _ignore_reply)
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
            answered(PeerVersionUnknown(f"{why}: {', '.join(unheard)} has not been heard yet"))
        return False

    def _initialize_if_new(self) -> None:
        """Write the initial values of the fields into a new log."""

        def told(reply: Reply) -> None:
            self._initialization_error = (
                error_from_reply(reply) if isinstance(reply, ErrorReply) else None
            )

        if self._machine.version == 0:
            self._log_access.submit_request(self._machine.initial_request(), told)

    # --- calls of the session ------------------------------------------------------------

    def _send_queued(self) -> None:
        """Send the waiting calls, as far as there are numbers."""
        if self._session_id is None:
            if self._queue and not self._is_opening:
                self._is_opening = True
                self._log_access.submit_request((OPEN,), self._on_session_opened)
            return
        while self._queue:
            lowest = next(iter(self._in_flight), self._last_sequence_number + 1)
            if self._last_sequence_number + 1 - lowest >= COMMANDS_IN_FLIGHT_MAX:
                return
            waiting = self._queue.popleft()
            self._last_sequence_number = waiting.sequence_number = self._last_sequence_number + 1
            self._in_flight[waiting.sequence_number] = waiting
            self._submit_call(self._session_id, waiting)

    def _on_session_opened(self, reply: Reply) -> None:
        self._is_opening = False
        if isinstance(reply, ErrorReply):
            failure = error_from_reply(reply)
            if not isinstance(failure, Unknown):
                queue, self._queue = self._queue, deque()
                for waiting in queue:
                    waiting.on_result(failure)
        else:
            assert isinstance(reply, bytes), "the machine answers in bytes"
            self._session_id = registered(reply_of(reply))
            self._last_sequence_number = 0
        self._send_queued()

    def _submit_call(self, session: int, waiting: PendingCall) -> None:
        numbers = CALL_HEADER.pack(session, waiting.sequence_number, next(iter(self._in_flight)))
        self._submit_with_retries(
            (CALL, numbers, waiting.call.body),
            lambda reply, is_doubtful: self._on_call_reply(
                session, waiting, reply, may_have_run=is_doubtful
            ),
        )

    def _on_call_reply(
        self, session: int, waiting: PendingCall, reply: Reply | NotDone, *, may_have_run: bool
    ) -> None:
        if isinstance(reply, NotDone):
            self._finish_call(session, waiting, reply)
            return
        assert isinstance(reply, bytes), "the machine answers in bytes"
        outcome = reply_of(reply)
        if outcome.verdict is Verdict.DONE:
            self._finish_call(session, waiting, outcome.result)
        elif may_have_run:
            self._finish_call(
                session, waiting, Unknown("its session has ended: it may have been done")
            )
        else:
            # The session has ended after an idle hour, and never had this number: the call was not done.
            if self._session_id == session:
                self._session_id = None
                self._in_flight.clear()
            self._queue.append(waiting)
            self._send_queued()

    def _finish_call(self, session: int, waiting: PendingCall, answer: bytes | NotDone) -> None:
        if session == self._session_id:
            self._in_flight.pop(waiting.sequence_number, None)
        waiting.on_result(answer)
        self._send_queued()

    def _submit_named(self, request: Request, answered: ResultCallback) -> None:
        def told(reply: Reply | NotDone, _is_doubtful: object) -> None:
            if reply is None:
                reply = GivenUp("it was not done, and never will be")
            assert isinstance(reply, bytes | NotDone), "the machine answers in bytes"
            answered(reply)

        self._submit_with_retries(request, told)

    # --- both kinds of calls ---------------------------------------------------------------

    def _submit_with_retries(
        self, request: Request, then: AttemptCallback, *, may_have_run: bool = False
    ) -> None:
        """Put a request into the log until the log has it (invariant 2), or a node refuses it."""

        def told(reply: Reply) -> None:
            if isinstance(reply, ErrorReply):
                failure = error_from_reply(reply)
                if isinstance(failure, Unknown):
                    self._submit_with_retries(request, then, may_have_run=True)
                else:
                    then(
                        self._result_after_rejected_retry(request, failure)
                        if may_have_run
                        else failure,
                        may_have_run,
                    )
            elif reply != NOT_INITIALIZED:
                then(reply, may_have_run)
            elif isinstance(self._initialization_error, Refused):
                then(self._initialization_error, may_have_run)
            else:
                self._initialize_if_new()
                self._submit_with_retries(request, then, may_have_run=may_have_run)

        self._log_access.submit_request(request, told)

    def _result_after_rejected_retry(self, request: Request, why: NotDone) -> Reply | NotDone:
        """The answer to a request whose last attempt was refused, after one with an unknown result (invariant 3)."""
        try:
            return self._machine.cached_reply(request)
        except KeyError:
            return Unknown(f"it may have been done; when it was sent again, the answer was: {why}")


def _ignore_reply(_reply: Reply) -> None:
    """The next request will show whether this one has succeeded."""
