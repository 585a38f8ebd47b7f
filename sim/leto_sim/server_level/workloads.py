"""What simulated clients ask whole servers for, and what they make of the answers."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.resp import ErrorReply, Reply, Simple
from leto.sessions import SESSION_TTL_MS
from leto_sim.lincheck import strings
from leto_sim.lincheck.strings import KeyCommand, KeyReply, Verb
from leto_sim.result import PropertyViolated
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
from leto_sim.world.time import MS

OutcomeCallback: TypeAlias = Callable[[RequestOutcome, KeyReply], None]

_VERB_MIXES: Final = ("SET", "SET APPEND DEL", "INCR INCR INCR DEL", "SET APPEND INCR DEL", "GET")
_KEYLESS_COMMANDS: Final = (
    *("ECHO", "ECHO", "INFO", "ROLE", "COMMAND DOCS set", "CONFIG GET *", "TIME"),
    "CLUSTER SLOTS",  # from then on this connection is told MOVED, whatever others are
)
_HALF: Final = 0.5
_SHARE_OF_STALE_READS: Final = 0.2
_LONG_PIPELINE_FACTOR: Final = 12  # times as many commands at once, where their order matters
_DUPLICATE_PROBABILITY: Final = 0.1  # of something old among what is asked
_CLOSE_PROBABILITY: Final = 0.02  # of ending a session once everything in it is answered


@attrs.frozen(kw_only=True)
class Workload:
    clients: int = 4
    keys: int = 4
    reads: float = 0.4
    pipeline_max: int = 4
    expiring: float = 0.05
    echoes: float = 0.05  # and questions about the server
    value_bytes: int = 10  # beyond the token
    life_ms_max: int = 2_000
    ordered: float = 0.0  # the share of pipelines that write and read one key by turns
    counters: int = 0  # clients that count up in sessions, and repeat themselves
    replica_readers: int = 0  # clients that read from one node, however old its answers are
    anything: int = 0  # clients that send any command
    is_alone: bool = False  # these are, so they may take everything away
    operators: int = 0  # clients that change settings, leaders and roles
    guests: int = 0  # clients of a user to whom a key is lent now and then
    expiries: int = 0  # clients that rely on expiry, if most clocks are right
    queues: int = 0  # clients that share jobs
    lists: int = 0  # clients that append to lists
    ruled: int = 0  # 1: a client that may not touch others' keys
    recorded: int = 0  # clients that repeat what others have said to a redis-server
    tallies: int = 16  # that they count up: a history of thousands on one key takes long to judge


def expiring_keys(workload: Workload) -> Sequence[bytes]:
    return [b"p%d" % key for key in range(workload.keys)]


def ordered_keys(workload: Workload) -> Sequence[bytes]:
    """Those that are only ever SET, so that each value has its place in the log."""
    return [b"o%d" % key for key in range(min(workload.keys, 2))]


def counter_keys(workload: Workload) -> Sequence[bytes]:
    return [b"s%d" % key for key in range(workload.tallies)] if workload.counters else []


def persistent_keys(workload: Workload) -> Sequence[bytes]:
    common = [b"k%d" % key for key in range(workload.keys)]
    return [*common, *ordered_keys(workload), *counter_keys(workload)]


def recorded_key_request(
    history: History,
    key: bytes,
    command: KeyCommand,
    ended: OutcomeCallback = lambda *_: None,
    *,
    token: bytes | None = None,  # in the argument of a write that can be told from others
    client: str = "",
) -> ClientRequest:
    invoked, promises = history.begin_operation(key, command, client), history.reply_checker
    if token is not None:
        promises.on_request(token)

    def heard(reply: Reply) -> None:
        fate = request_outcome_of(reply)
        if (
            command.verb is Verb.GET
            and fate is RequestOutcome.UNKNOWN
            and reply is not CONNECTION_LOST
        ):
            raise PropertyViolated(ONE_REPLY, f"a read is answered {reply!r}")
        result = _as_key_reply(command.verb, reply) if fate is RequestOutcome.ACKNOWLEDGED else None
        if token is not None:
            is_error = isinstance(result, strings.ErrorReply)
            promises.on_outcome(token, RequestOutcome.UNKNOWN if is_error else fate)
        history.end_operation(invoked, fate, result)
        ended(fate, result)

    words = (command.verb.value.encode(), key)
    return ClientRequest((*words, command.argument) if token is not None else words, heard)


def _as_key_reply(verb: Verb, reply: Reply) -> KeyReply:
    match reply:
        case ErrorReply(message=message):
            return strings.ErrorReply(message)
        case Simple(text=text) if verb is Verb.SET:
            return text.encode()
        case bytes() | None if verb is Verb.GET:
            return reply
        case int() if verb in (Verb.DEL, Verb.INCR, Verb.APPEND):
            return reply
        case _:  # an answer to another command
            raise PropertyViolated(ONE_REPLY, f"{verb.value} is answered {reply!r}")


class RandomRequests(RequestSource):
    def __init__(self, name: str, workload: Workload, history: History, rng: Random) -> None:
        super().__init__()
        self.order_checker = ClientOrderChecker(name)
        self._name = name
        self._workload = workload
        self._history = history
        self._rng = rng
        self._token_count = 0
        self._connection_count = 0
        self._verbs = [Verb(word) for word in rng.choice(_VERB_MIXES).split()]
        self._ordered_max = max(2, rng.choice((1, _LONG_PIPELINE_FACTOR)) * workload.pipeline_max)

    def __call__(self) -> Sequence[ClientRequest]:
        """The next pipeline. Its keys differ, so that each operation's order is its key's."""
        rng, workload = self._rng, self._workload
        if rng.random() < workload.ordered:
            return list(self._ordered_pipeline(rng.choice(ordered_keys(workload))))
        size = rng.randint(1, workload.pipeline_max)
        keys = rng.sample(range(workload.keys), min(size, workload.keys))
        return [self._draw_request(key) for key in keys]

    def connected(self, _address: str) -> None:
        self._connection_count += 1

    def _ordered_pipeline(self, key: bytes) -> Iterator[ClientRequest]:
        """A client that only reads is not sent to the leader: it sees what happens to a follower."""
        for _ in range(self._rng.randint(2, self._ordered_max)):
            chosen = self._rng.random()
            if chosen < _SHARE_OF_STALE_READS:
                yield ClientRequest((b"READONLY",))
                yield self._stale_read(key)
                yield ClientRequest((b"READWRITE",))
            elif chosen < _HALF or self._verbs == [Verb.GET]:
                act = self.order_checker.record_access(key, "read", self._connection_count)
                yield self._key_request(key, Verb.GET, act.on_outcome)
            else:
                token = self._new_token()
                act = self.order_checker.record_access(key, "write", self._connection_count, token)
                yield self._key_request(key, Verb.SET, act.on_outcome, token)

    def _stale_read(self, key: bytes) -> ClientRequest:
        act = self.order_checker.record_access(key, "stale read", self._connection_count)
        return ClientRequest(
            (b"GET", key), lambda reply: act.on_outcome(request_outcome_of(reply), reply)
        )

    def _draw_request(self, key: int) -> ClientRequest:
        rng, workload, promises = self._rng, self._workload, self._history.reply_checker
        chosen = rng.random()
        if chosen < workload.echoes:
            return self._keyless_request()
        if chosen >= workload.echoes + workload.expiring:
            verb = Verb.GET if rng.random() < workload.reads else rng.choice(self._verbs)
            return self._key_request(b"k%d" % key, verb)
        if rng.random() < _HALF:
            return ClientRequest((b"GET", b"p%d" % key))
        token, life_ms = self._new_token(), rng.randint(1, workload.life_ms_max)
        promises.on_request(token)
        words = (b"SET", b"p%d" % key, token, b"PX", b"%d" % life_ms)
        return ClientRequest(
            words, lambda reply: promises.on_outcome(token, request_outcome_of(reply))
        )

    def _keyless_request(self) -> ClientRequest:
        line, text = self._rng.choice(_KEYLESS_COMMANDS), self._new_token()
        words = (b"ECHO", text) if line == "ECHO" else tuple(line.encode().split())

        def heard(reply: Reply) -> None:
            is_right = reply == text if line == "ECHO" else not isinstance(reply, ErrorReply)
            if not is_right and request_outcome_of(reply) is RequestOutcome.ACKNOWLEDGED:
                raise PropertyViolated(ONE_REPLY, f"{words} is answered {reply!r}")

        return ClientRequest(words, heard)

    def _key_request(
        self,
        key: bytes,
        verb: Verb,
        ended: OutcomeCallback = lambda *_: None,
        token: bytes | None = None,
    ) -> ClientRequest:
        if token is None and verb in (Verb.SET, Verb.APPEND):
            token = self._new_token()
        argument = b"" if token is None else token + b"-" * self._workload.value_bytes
        command = KeyCommand(verb, argument)
        return recorded_key_request(
            self._history, key, command, ended, token=token, client=self._name
        )

    def _new_token(self) -> bytes:
        self._token_count += 1
        return f"<{self._name}.{self._token_count}>".encode()


class ReplicaReader(RandomRequests):
    """It is always being served: more reads are under way than answers find room for."""

    def __call__(self) -> Sequence[ClientRequest]:
        keys = self._rng.choices(ordered_keys(self._workload), k=3)
        reads = [(ClientRequest((b"HELLO",)), self._stale_read(key)) for key in keys]
        return [ClientRequest((b"READONLY",)), *(one for pair in reads for one in pair)]


def replica_behaviour(manners: ClientBehaviour) -> ClientBehaviour:
    """It stays where it is, and does not wait for answers."""
    hurried = attrs.evolve(manners, think_us=10 * MS, hurry_chance=1.0, outstanding_max=15)
    return attrs.evolve(hurried, leave_chance=0.0, follows=False)


class SessionRequests(RequestSource):
    """Increments in a session (§6.3), one after the other, each repeated until there is an answer.

    Some come once more, late: in the history each is one INCR, and the next counts on from there.
    """

    def __init__(self, name: str, workload: Workload, history: History, rng: Random) -> None:
        super().__init__()
        self._name = name
        self._counter_keys = counter_keys(workload)
        self._history = history
        self._rng = rng
        self._session_id = 0  # none is open
        self._active_ms = 0  # it was, at the earliest
        self._sequence = 0  # of its latest increment
        self._is_waiting = False  # for an answer
        self._increment = ClientRequest(())  # what the history knows of the latest increment
        self._last_acknowledged: tuple[bytes, ...] = ()  # the last one, as it was sent

    def __call__(self) -> Sequence[ClientRequest]:
        if self._is_waiting:
            return ()
        session = b"%d" % self._session_id
        words: tuple[bytes, ...] = (b"SESSION", b"REGISTER")
        if self._session_id:
            if self.is_done and self._rng.random() < _CLOSE_PROBABILITY:
                self._session_id = 0
                return (ClientRequest((b"SESSION", b"CLOSE", session)),)
            if self.is_done:
                self._start_increment()
            number = b"%d" % self._sequence
            words = (b"SESSION", b"PERFORM", session, number, number, *self._increment.arguments)
        self._is_waiting = True
        asked = ClientRequest(
            words, partial(self._on_reply, words, self._history.reply_checker.stamp_ms)
        )
        if not self._last_acknowledged or self._rng.random() >= _DUPLICATE_PROBABILITY:
            return (asked,)
        return self._rng.sample((asked, ClientRequest(self._last_acknowledged)), 2)

    def _start_increment(self) -> None:
        self.is_done = False
        self._sequence += 1
        key = self._rng.choice(self._counter_keys)
        self._increment = recorded_key_request(
            self._history, key, KeyCommand(Verb.INCR), client=self._name
        )

    def _on_reply(self, words: tuple[bytes, ...], asked_ms: int, reply: Reply) -> None:
        self._is_waiting = False
        if request_outcome_of(reply) is not RequestOutcome.ACKNOWLEDGED:
            return
        if isinstance(reply, ErrorReply):
            self._on_session_ended(reply)
            return
        self._active_ms = asked_ms
        if self.is_done:  # it has registered
            assert isinstance(reply, int), "a session is a number"
            self._session_id, self._sequence = reply, 0
        else:
            self.is_done, self._last_acknowledged = True, words
            self._increment.on_reply(reply)

    def _on_session_ended(self, reply: ErrorReply) -> None:
        """The session has ended: of the latest increment nothing will ever be known."""
        idle_ms = self._history.reply_checker.stamp_ms - self._active_ms
        if idle_ms <= SESSION_TTL_MS and not self._history.reply_checker.has_forced_recovery:
            what = f"{self._name} is told {reply.message!r} while session {self._session_id} lives"
            raise PropertyViolated(EXACTLY_ONCE, what)
        self._session_id, self.is_done = 0, True
        self._increment.on_reply(CONNECTION_LOST)
