"""A walk that tests client sessions (§6.3), which execute each command only once.

Clients open, use and close sessions, and the network repeats and reorders their commands. A plain
model of the sessions predicts each verdict. A plain reference machine executes each command
once, and is never saved or restored.
"""

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from random import Random
from typing import ClassVar, Final

import attrs

from leto import sessions
from leto.sessions import Reply, Sessions, Verdict, reply_of, table
from leto_sim.checkers.state_machine import (
    RESTORE_ROUND_TRIPS,
    SAME_CONTENT,
    call_checked,
    content_checked,
    format_bytes_diff,
)
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.workloads import Propose
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.result import PropertyViolated

EXECUTED_ONCE: Final = "a command is executed once, and retries get the same result"
_PROFILE: Final = ClientProfile(keys=3, reads=0, burst_max=1)


@attrs.define
class _Client:
    """A session as its client sees it, and what the state machine should remember about it."""

    session_id: int
    active_ms: int
    is_open: bool = True
    # Sequence number, oldest unacknowledged number, command.
    sent: list[tuple[int, int, bytes]] = attrs.Factory(list)
    waiting_from: int = 1  # the highest "oldest unacknowledged" number that has arrived
    results: dict[int, bytes] = attrs.Factory(dict)  # of the executed commands, by number


class SessionClients(Walk):
    """The clients and the model of their sessions. A subclass supplies the state machine."""

    step_counts = (20, 60, 150)
    limit_choices: ClassVar[Mapping[str, Sequence[int | None]]] = {
        "COMMANDS_IN_FLIGHT_MAX": (None, 2),
        "SWEPT_SESSIONS_MAX": (None, 1),
    }

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        super().__init__(scenario, system, traced=traced)
        self._sessions_max = scenario.option("sessions_max", sessions.SESSIONS_MAX)
        self._now_ms = 10 * sessions.SESSION_TTL_MS  # the latest timestamp in the log
        self._leader_clock_lag_ms = 0  # by how much the leader's clock is behind that
        self._clients: list[_Client] = []  # the most recently used is last

    @abstractmethod
    def _register_session(self, stamp_ms: int) -> Reply:
        """Open a session, in a log entry with the timestamp `stamp_ms`."""

    @abstractmethod
    def _apply_in_session(
        self, session_header: tuple[int, int, int], command: bytes, stamp_ms: int
    ) -> Reply:
        """Apply a command in a session, in a log entry with the timestamp `stamp_ms`.

        `session_header` is (session id, sequence number, oldest unacknowledged sequence number).
        """

    @abstractmethod
    def _draw_command(self, rng: Random) -> bytes | None: ...

    @abstractmethod
    def _execute_on_reference(self, command: bytes) -> bytes:
        """Execute a command on the reference machine, which has no sessions; return its result."""

    @action(share=1)
    def open_session(self, _rng: Random) -> None:
        """Open a session, check that its id is new, and model any eviction of the oldest one."""
        session_id = sessions.registered(
            self._register_session(self._now_ms - self._leader_clock_lag_ms)
        )
        self.journal.log_event(f"session {session_id} is opened")
        if any(client.session_id == session_id for client in self._clients):
            raise PropertyViolated(EXECUTED_ONCE, f"session {session_id} is opened twice")
        live = [client for client in self._clients if self._is_live(client)]
        if len(live) >= self._sessions_max:
            live[0].is_open = False
        self._clients.append(_Client(session_id, self._now_ms))

    @action(share=1, weight=8)
    def send(self, rng: Random) -> None:
        """Create a client's next command, and usually deliver it; if not, `repeat` may do so later.

        The command may acknowledge earlier results, by raising the oldest unacknowledged number.
        Each item of `client.sent` is (sequence number, oldest unacknowledged number, command).
        """
        client, command = self._choose_client(rng), self._draw_command(rng)
        if client is None or command is None:
            return
        oldest_unacknowledged = client.sent[-1][1] if client.sent else 1
        while oldest_unacknowledged in client.results and rng.randrange(3):
            oldest_unacknowledged += 1
        client.sent.append((len(client.sent) + 1, oldest_unacknowledged, command))
        if rng.randrange(5):
            self._deliver(client, *client.sent[-1])

    @action(share=0.9, weight=6)
    def repeat(self, rng: Random) -> None:
        """Deliver any command that a client has ever sent."""
        client = self._choose_client(rng)
        if client is not None and client.sent:
            self._deliver(client, *rng.choice(rng.choice((client.sent, client.sent[-3:]))))

    @action(share=0.7, weight=2)
    def pass_time(self, rng: Random) -> None:
        """Let up to a session's lifetime pass, or elect a leader whose clock is behind.

        The dummy request has session id 0, which no session has.
        """
        ttl_ms = sessions.SESSION_TTL_MS
        delay_ms = rng.choice((1, ttl_ms // 4, ttl_ms // 4, ttl_ms // 2, ttl_ms))
        self.journal.log_event(f"{delay_ms} ms pass")
        self._now_ms, self._leader_clock_lag_ms = self._now_ms + delay_ms, 0
        # An entry for no session, only to advance the log's timestamp.
        self._apply_in_session((0, 1, 1), b"", self._now_ms)
        self._leader_clock_lag_ms = rng.choice((0, 0, ttl_ms // 2))

    def _choose_client(self, rng: Random) -> _Client | None:
        """Choose one of the four most recently used sessions, or None if there is none."""
        return rng.choice(self._clients[-4:]) if self._clients else None

    def _is_live(self, client: _Client) -> bool:
        """Return whether a session should still exist: it is neither closed nor expired."""
        return client.is_open and self._now_ms - client.active_ms <= sessions.SESSION_TTL_MS

    def _deliver(
        self, client: _Client, sequence_number: int, waiting_from: int, command: bytes
    ) -> None:
        """Apply a client's command, and fail unless the reply is the one that the model predicts.

        `waiting_from` is the oldest sequence number whose result the client has not acknowledged.
        """
        header = client.session_id, sequence_number, waiting_from
        self.journal.log_event(
            f"(session, sequence number, oldest unacknowledged) = {header}: {command!r:.100}"
        )
        reply = self._apply_in_session(header, command, self._now_ms - self._leader_clock_lag_ms)
        expected = self._apply_to_model(client, sequence_number, waiting_from, command)
        if reply != expected:
            explanation = f"{command!r:.100} as {header} returns {reply}, not {expected}"
            raise PropertyViolated(EXECUTED_ONCE, explanation)

    def _apply_to_model(
        self, client: _Client, sequence_number: int, waiting_from: int, command: bytes
    ) -> Reply:
        """Update the session model for a command that has arrived, and return the expected reply.

        `waiting_from` is the oldest sequence number whose result the client has not acknowledged. A
        new command is executed on the reference machine.
        """
        if not self._is_live(client):
            return Reply(Verdict.NO_SESSION)
        self._clients.remove(client)
        self._clients.append(client)
        client.active_ms, client.waiting_from = self._now_ms, max(client.waiting_from, waiting_from)
        if sequence_number < client.waiting_from:
            return Reply(Verdict.FORGOTTEN)
        if sequence_number not in client.results:
            cached_count = sum(earlier >= client.waiting_from for earlier in client.results)
            if cached_count >= table.COMMANDS_IN_FLIGHT_MAX:
                return Reply(Verdict.TOO_MANY)
            client.results[sequence_number] = self._execute_on_reference(command)
        return Reply(Verdict.DONE, client.results[sequence_number])


class SessionWalk(SessionClients):
    """A walk over `Sessions` around the state machine of the system under test."""

    level = "session-walk"
    main_checks = ("sessions match a reference model", "each command is applied at most once")
    runs_user_machines = True
    limit_choices = {**SessionClients.limit_choices, "sessions_max": (None, 1, 3)}  # noqa: RUF012

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        """Create a reference model, and an active and a spare machine with sessions."""
        super().__init__(scenario, system, traced=traced)
        self._reference, self._state_machine, self._spare = (system.new_machine() for _ in range(3))
        self._sessions, self._spare_sessions = (
            Sessions(machine, sessions_max=self._sessions_max)
            for machine in (self._state_machine, self._spare)
        )

    def finish(self) -> None:
        """Fail unless the machine has the same content as the reference machine."""
        actual = content_checked("the node", self._state_machine)
        check_equal(SAME_CONTENT, actual, content_checked("the reference model", self._reference))

    @action(share=0.4)
    def close_session(self, rng: Random) -> None:
        """Close one of the recently used sessions, in the machine and in the model."""
        if client := self._choose_client(rng):
            self.journal.log_event(f"session {client.session_id} is closed")
            self._apply(sessions.close(client.session_id, self._now_ms - self._leader_clock_lag_ms))
            client.is_open = False

    @action(share=0.7, weight=2)
    def restore(self, _rng: Random) -> None:
        """Restore a snapshot on the spare node, over its older state, and continue on that node.

        Then check, by calling `finish`, that its content equals the reference machine's.
        """
        self.journal.log_event("another node restores a snapshot")
        content = self._sessions.snapshot()
        self._spare_sessions.restore(content)
        if not self.under_test.has_user_machine:  # a user's snapshots may differ for equal states
            check_equal(RESTORE_ROUND_TRIPS, self._spare_sessions.snapshot(), content)
        self._sessions, self._spare_sessions = self._spare_sessions, self._sessions
        self._state_machine, self._spare = self._spare, self._state_machine
        self.finish()

    def _apply(self, command: bytes) -> Reply:
        """Apply an encoded session command to the active machine, and decode its reply."""
        return reply_of(call_checked("the node", "apply", self._sessions.apply, command))

    def _register_session(self, stamp_ms: int) -> Reply:
        """Open a session, in a log entry with the timestamp `stamp_ms`."""
        return self._apply(sessions.register(stamp_ms))

    def _apply_in_session(
        self, session_header: tuple[int, int, int], command: bytes, stamp_ms: int
    ) -> Reply:
        """Apply a command in a session, in a log entry with the timestamp `stamp_ms`.

        `session_header` is (session id, sequence number, oldest unacknowledged sequence number).
        """
        return self._apply(sessions.perform(*session_header, command, stamp_ms=stamp_ms))

    def _draw_command(self, rng: Random) -> bytes | None:
        """Draw a write from the workload, without its header; None if it drew no write.

        The journal's event count serves as the unique request id.
        """
        workload = self.under_test.workload
        for request in workload.draw(rng, _PROFILE):
            if isinstance(request, Propose):
                return workload.encode(request, self.journal.events)[workload.header_bytes :]
        return None

    def _execute_on_reference(self, command: bytes) -> bytes:
        """Execute a command on the reference machine, which has no sessions; return its result."""
        return call_checked("the reference model", "apply", self._reference.apply, command)


def check_equal(property_name: str, actual: bytes, expected: bytes) -> None:
    """Raise a violation of the property unless two snapshots are equal."""
    if actual != expected:
        ours, theirs = format_bytes_diff(actual, expected)
        raise PropertyViolated(property_name, f"the machine holds {ours}, not {theirs}")
