"""The basic workloads of simulated Redis clients: their requests, and the checks of the replies.
Calling a client returns its next pipeline. A token is a unique string that identifies a write, and
the history records operations for the linearizability check.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.resp import ErrorReply, Reply, Simple
from leto.sessions import SESSION_TTL_MS
from leto_sim.lincheck import strings
from leto_sim.lincheck.strings import KeyCommand, KeyReply, Verb
from leto_sim.server_level.history import History
from leto_sim.server_level.redis_client import (
    CONNECTION_LOST,
    ONE_REPLY,
    ClientBehaviour,
    ClientRequest,
    RequestSource,
    request_outcome_of,
)
from leto_sim.server_level.reply_checker import ClientOrderChecker, RequestOutcome
from leto_sim.workloads import EXACTLY_ONCE
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS

OutcomeCallback: TypeAlias = Callable[[RequestOutcome, KeyReply], None]

_VERB_MIXES: Final = ("SET", "SET APPEND DEL", "INCR INCR INCR DEL", "SET APPEND INCR DEL", "GET")
_KEYLESS_COMMANDS: Final = (
    *("ECHO", "ECHO", "INFO", "ROLE", "COMMAND DOCS set", "CONFIG GET *", "TIME"),
    "CLUSTER SLOTS",  # from then on this connection gets MOVED instead of being proxied
)
_HALF: Final = 0.5
_SHARE_OF_STALE_READS: Final = 0.2
_LONG_PIPELINE_FACTOR: Final = 12  # some clients send ordered pipelines this many times as long
_DUPLICATE_PROBABILITY: Final = 0.1  # probability of also resending an acknowledged request
_CLOSE_PROBABILITY: Final = 0.02  # probability of closing a session that has no pending request


@attrs.frozen(kw_only=True)
class Workload:
    """The number of clients of each type, and the mix of their requests."""

    clients: int = 4
    keys: int = 4
    reads: float = 0.4
    pipeline_max: int = 4
    expiring: float = 0.05
    echoes: float = 0.05  # the share of keyless commands, such as ECHO and INFO
    value_bytes: int = 10  # padding after the token
    life_ms_max: int = 2_000
    ordered: float = 0.0  # the share of pipelines that repeatedly read and write one key
    counters: int = 0  # clients that increment counters in sessions, with retries
    replica_readers: int = 0  # clients that make stale reads from one node
    anything: int = 0  # clients that send random commands
    is_alone: bool = False  # these fuzzers are the only data clients, so they may delete anything
    operators: int = 0  # clients that change settings, leaders and roles
    expiries: int = 0  # clients that check expiry, if most clocks are accurate
    tallies: int = 16  # counter keys; several, since a long history of one key is slow to check

    @property
    def has_only_fuzzers(self) -> bool:
        """True if command fuzzers are the only clients that use data; stored as `is_alone`."""
        return self.is_alone


def expiring_keys(workload: Workload) -> Sequence[bytes]:
    """Return the keys that are written with a TTL."""
    return [b"p%d" % key for key in range(workload.keys)]


def ordered_keys(workload: Workload) -> Sequence[bytes]:
    """Return the keys that are only written with SET, so that each value has a log position."""
    return [b"o%d" % key for key in range(min(workload.keys, 2))]


def counter_keys(workload: Workload) -> Sequence[bytes]:
    """Return the keys that session clients increment; `tallies` is their number."""
    return [b"s%d" % key for key in range(workload.tallies)] if workload.counters else []


def persistent_keys(workload: Workload) -> Sequence[bytes]:
    """Return all keys of the workload that never expire."""
    plain_keys = [b"k%d" % key for key in range(workload.keys)]
    return [*plain_keys, *ordered_keys(workload), *counter_keys(workload)]


def recorded_key_request(
    history: History,
    key: bytes,
    command: KeyCommand,
    on_outcome: OutcomeCallback = lambda *_: None,
    *,
    token: bytes | None = None,  # identifies a write; contained in its argument
    client: str = "",
) -> ClientRequest:
    """Record the start of an operation, and return a request whose reply completes the record.

    `on_outcome` is then called with the outcome and the result.
    """
    invoked, reply_checker = history.begin_operation(key, command, client), history.reply_checker
    if token is not None:
        reply_checker.on_request(token)

    def on_reply(reply: Reply) -> None:
        """Complete the operation in the history, and report a write's outcome to the checker.

        A server must never answer a read with UNKNOWN. A write that was answered with an ordinary
        error may or may not be in the log.
        """
        outcome = request_outcome_of(reply)
        if (
            command.verb is Verb.GET
            and outcome is RequestOutcome.UNKNOWN
            and reply is not CONNECTION_LOST
        ):
            raise PropertyViolated(ONE_REPLY, f"a read gets the unexpected reply {reply!r}")
        result = (
            _as_key_reply(command.verb, reply) if outcome is RequestOutcome.ACKNOWLEDGED else None
        )
        if token is not None:
            is_error = isinstance(result, strings.ErrorReply)
            reply_checker.on_outcome(token, RequestOutcome.UNKNOWN if is_error else outcome)
        history.end_operation(invoked, outcome, result)
        on_outcome(outcome, result)

    args = (command.verb.value.encode(), key)
    return ClientRequest((*args, command.argument) if token is not None else args, on_reply)


def _as_key_reply(verb: Verb, reply: Reply) -> KeyReply:
    """Convert a reply to the history's format, and check that its type suits the command."""
    match reply:
        case ErrorReply(message=message):
            return strings.ErrorReply(message)
        case Simple(text=text) if verb is Verb.SET:
            return text.encode()
        case bytes() | None if verb is Verb.GET:
            return reply
        case int() if verb in (Verb.DEL, Verb.INCR, Verb.APPEND):
            return reply
        case _:  # this must be the reply to another command
            raise PropertyViolated(ONE_REPLY, f"{verb.value} gets the unexpected reply {reply!r}")


class RandomKeyClient(RequestSource):
    """A client that sends random pipelines of string commands, and records them in the history."""

    def __init__(self, name: str, workload: Workload, history: History, rng: Random) -> None:
        """Create a client with a random mix of commands (`_verbs`).

        An ordered pipeline reads and writes a single key, to check that the client's commands take
        effect in order.
        """
        super().__init__()
        self.order_checker = ClientOrderChecker(name)
        self._name = name
        self._workload = workload
        self._history = history
        self._rng = rng
        self._token_count = 0
        self._connection_count = 0
        self._verbs = [Verb(arg) for arg in rng.choice(_VERB_MIXES).split()]
        self._ordered_pipeline_max = max(
            2, rng.choice((1, _LONG_PIPELINE_FACTOR)) * workload.pipeline_max
        )

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next pipeline: an ordered one on a single key, or commands on distinct keys.

        The keys are distinct because the history treats a pipeline's commands as concurrent.
        """
        rng, workload = self._rng, self._workload
        if rng.random() < workload.ordered:
            return list(self._ordered_pipeline(rng.choice(ordered_keys(workload))))
        size = rng.randint(1, workload.pipeline_max)
        keys = rng.sample(range(workload.keys), min(size, workload.keys))
        return [self._draw_request(key) for key in keys]

    def connected(self, _address: str) -> None:
        """Count a new connection, because stale reads are ordered only within one connection."""
        self._connection_count += 1

    def _ordered_pipeline(self, key: bytes) -> Iterator[ClientRequest]:
        """Yield reads, stale reads and writes of one key, recorded for the order checker.

        A client that only reads is never redirected to the leader, so it exercises followers.
        """
        for _ in range(self._rng.randint(2, self._ordered_pipeline_max)):
            roll = self._rng.random()
            if roll < _SHARE_OF_STALE_READS:
                yield ClientRequest((b"READONLY",))
                yield self._stale_read(key)
                yield ClientRequest((b"READWRITE",))
            elif roll < _HALF or self._verbs == [Verb.GET]:
                access = self.order_checker.record_access(key, "read", self._connection_count)
                yield self._key_request(key, Verb.GET, access.on_outcome)
            else:
                token = self._new_token()
                access = self.order_checker.record_access(
                    key, "write", self._connection_count, token
                )
                yield self._key_request(key, Verb.SET, access.on_outcome, token)

    def _stale_read(self, key: bytes) -> ClientRequest:
        """Return a GET for READONLY mode, which only the order checker records."""
        access = self.order_checker.record_access(key, "stale read", self._connection_count)
        return ClientRequest(
            (b"GET", key), lambda reply: access.on_outcome(request_outcome_of(reply), reply)
        )

    def _draw_request(self, key_index: int) -> ClientRequest:
        """Return a keyless command, a command on a persistent key, or one on an expiring key.

        `workload.echoes` and `workload.expiring` are the shares of the first and the last.
        Persistent keys are named `k<index>`, and expiring ones `p<index>`, with a TTL of up to
        `life_ms_max`.
        """
        rng, workload, reply_checker = self._rng, self._workload, self._history.reply_checker
        roll = rng.random()
        if roll < workload.echoes:
            return self._keyless_request()
        if roll >= workload.echoes + workload.expiring:
            verb = Verb.GET if rng.random() < workload.reads else rng.choice(self._verbs)
            return self._key_request(b"k%d" % key_index, verb)
        if rng.random() < _HALF:
            return ClientRequest((b"GET", b"p%d" % key_index))
        token, ttl_ms = self._new_token(), rng.randint(1, workload.life_ms_max)
        reply_checker.on_request(token)
        args = (b"SET", b"p%d" % key_index, token, b"PX", b"%d" % ttl_ms)
        return ClientRequest(
            args, lambda reply: reply_checker.on_outcome(token, request_outcome_of(reply))
        )

    def _keyless_request(self) -> ClientRequest:
        """Return a command without keys, whose reply shows whether replies arrive in order."""
        command_line, echo_token = self._rng.choice(_KEYLESS_COMMANDS), self._new_token()
        args = (
            (b"ECHO", echo_token)
            if command_line == "ECHO"
            else tuple(command_line.encode().split())
        )

        def on_reply(reply: Reply) -> None:
            """Check that ECHO returns its token, and that any other command returns no error."""
            is_expected = (
                reply == echo_token if command_line == "ECHO" else not isinstance(reply, ErrorReply)
            )
            if not is_expected and request_outcome_of(reply) is RequestOutcome.ACKNOWLEDGED:
                raise PropertyViolated(ONE_REPLY, f"{args} gets the unexpected reply {reply!r}")

        return ClientRequest(args, on_reply)

    def _key_request(
        self,
        key: bytes,
        verb: Verb,
        on_outcome: OutcomeCallback = lambda *_: None,
        token: bytes | None = None,
    ) -> ClientRequest:
        """Return a request that is recorded in the history; SET and APPEND get a unique token."""
        if token is None and verb in (Verb.SET, Verb.APPEND):
            token = self._new_token()
        argument = b"" if token is None else token + b"-" * self._workload.value_bytes
        command = KeyCommand(verb, argument)
        return recorded_key_request(
            self._history, key, command, on_outcome, token=token, client=self._name
        )

    def _new_token(self) -> bytes:
        """Return a string that identifies one write of this client, such as `<c1.7>`."""
        self._token_count += 1
        return f"<{self._name}.{self._token_count}>".encode()


class ReplicaReader(RandomKeyClient):
    """A client that keeps one node busy with more stale reads than its output buffer can take."""

    def __call__(self) -> Sequence[ClientRequest]:
        """Return READONLY and three stale reads, each after a HELLO, whose long reply fills the
        buffer.
        """
        keys = self._rng.choices(ordered_keys(self._workload), k=3)
        reads = [(ClientRequest((b"HELLO",)), self._stale_read(key)) for key in keys]
        return [ClientRequest((b"READONLY",)), *(request for pair in reads for request in pair)]


def replica_behaviour(behaviour: ClientBehaviour) -> ClientBehaviour:
    """Return `behaviour` changed to stay at one node, and to send without waiting for replies."""
    pipelining = attrs.evolve(behaviour, think_us=10 * MS, hurry_chance=1.0, outstanding_max=15)
    return attrs.evolve(pipelining, leave_chance=0.0, follows=False)


class SessionCounterClient(RequestSource):
    """A client that increments counters in a session (§6.3), retrying each until it is answered.

    Some requests are sent again after they were acknowledged. Each increment is one INCR in the
    history, so the linearizability check detects any that is applied twice.
    """

    def __init__(self, name: str, workload: Workload, history: History, rng: Random) -> None:
        """Create a client that has no session yet."""
        super().__init__()
        self._name = name
        self._counter_keys = counter_keys(workload)
        self._history = history
        self._rng = rng
        self._session_id = 0  # 0: no session is open
        self._last_active_ms = 0  # at most the cluster's time at the session's last use
        self._sequence = 0  # the sequence number of the latest increment
        self._is_waiting = False  # for a reply
        self._increment = ClientRequest(())  # the latest increment, as recorded in the history
        self._last_acknowledged: tuple[bytes, ...] = ()  # the last acknowledged request, as sent

    def __call__(self) -> Sequence[ClientRequest]:
        """Return a request that opens or closes the session, or sends or retries an increment.

        `is_done` is false while an increment is unacknowledged. The second `sequence` in PERFORM is
        the lowest one that the client may still retry. Sometimes the last acknowledged request is
        sent again too, in random order, and must have no effect.
        """
        if self._is_waiting:
            return ()
        session = b"%d" % self._session_id
        args: tuple[bytes, ...] = (b"SESSION", b"REGISTER")
        if self._session_id:
            if self.is_done and self._rng.random() < _CLOSE_PROBABILITY:
                self._session_id = 0
                return (ClientRequest((b"SESSION", b"CLOSE", session)),)
            if self.is_done:
                self._start_increment()
            sequence = b"%d" % self._sequence
            args = (b"SESSION", b"PERFORM", session, sequence, sequence, *self._increment.arguments)
        self._is_waiting = True
        request = ClientRequest(
            args, partial(self._on_reply, args, self._history.reply_checker.latest_timestamp_ms)
        )
        if not self._last_acknowledged or self._rng.random() >= _DUPLICATE_PROBABILITY:
            return (request,)
        return self._rng.sample((request, ClientRequest(self._last_acknowledged)), 2)

    def _start_increment(self) -> None:
        """Begin the next increment of a random counter, and record it in the history."""
        self.is_done = False
        self._sequence += 1
        key = self._rng.choice(self._counter_keys)
        self._increment = recorded_key_request(
            self._history, key, KeyCommand(Verb.INCR), client=self._name
        )

    def _on_reply(self, args: tuple[bytes, ...], sent_ms: int, reply: Reply) -> None:
        """Complete the registration or the increment; without an acknowledgement it is retried."""
        self._is_waiting = False
        if request_outcome_of(reply) is not RequestOutcome.ACKNOWLEDGED:
            return
        if isinstance(reply, ErrorReply):
            self._on_session_ended(reply)
            return
        self._last_active_ms = sent_ms
        if self.is_done:  # this is the reply to SESSION REGISTER
            assert isinstance(reply, int), "SESSION REGISTER must reply with an integer id"
            self._session_id, self._sequence = reply, 0
        else:
            self.is_done, self._last_acknowledged = True, args
            self._increment.on_reply(reply)

    def _on_session_ended(self, reply: ErrorReply) -> None:
        """Check that the session could have expired, and record the increment as unknown."""
        idle_ms = self._history.reply_checker.latest_timestamp_ms - self._last_active_ms
        if idle_ms <= SESSION_TTL_MS and not self._history.reply_checker.has_forced_recovery:
            message = f"{self._name} gets {reply.message!r} although session {self._session_id} has not expired"
            raise PropertyViolated(EXACTLY_ONCE, message)
        self._session_id, self.is_done = 0, True
        self._increment.on_reply(CONNECTION_LOST)
