"""A simulated Redis client over streams: one program, one connection."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from random import Random
from re import DOTALL
from re import compile as pattern
from typing import Final, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.resp import (
    OK,
    ErrorReply,
    MapReply,
    Push,
    Reply,
    ReplyParser,
    SetReply,
    Simple,
    encode_request,
)
from leto.server import world
from leto_sim.result import PropertyViolated
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.server_level.server_log import UNLIMITED
from leto_sim.world.time import SECOND

ONE_REPLY: Final = "exactly one reply to each command, in order"
REDIRECTED_TO_MEMBER: Final = "clients are sent to a member"
NO_MOVED_WHEN_PROXYING: Final = "a node that forwards never tells a plain client MOVED"
CONNECTION_LOST: Final = ErrorReply("UNKNOWN the connection was lost")

_REDIRECT_PATTERN: Final = pattern("not leader (.*)|MOVED [0-9]+ (.*)")
_READ_ONLY: Final = "READONLY "
_PUSH_KINDS: Final = frozenset({b"message", b"pmessage", b"smessage", b"invalidate"})
_MONITOR_LINE: Final = pattern(r"[0-9.]+ \[.*", DOTALL)
_REJECTION_PREFIXES: Final = (
    *("not leader ", "MOVED ", _READ_ONLY, "MISCONF ", "CLUSTERDOWN ", "LOADING ", "BUSY "),
    *("EXECABORT ", "OOM "),
)


@attrs.frozen(eq=False)
class ClientRequest:
    arguments: tuple[bytes, ...]
    on_reply: Callable[[Reply], None] = lambda _: None  # its one reply, or `LOST`
    is_last: bool = False  # the client hangs up behind it


RequestSupplier: TypeAlias = Callable[
    [], Sequence[ClientRequest]
]  # what to ask next; nothing: not now


@attrs.define(eq=False)
class RequestSource:
    """The `RequestSupplier` of a client that is asked for more until its part in the run is over."""

    is_over: bool = attrs.field(default=False, init=False)  # nothing new is begun
    is_done: bool = attrs.field(default=True, init=False)  # nothing has to be asked again

    def __call__(self) -> Sequence[ClientRequest]:
        raise NotImplementedError


@attrs.frozen(kw_only=True)
class ClientBehaviour:
    begins_us: Micros = 0  # with the first node that it dials
    think_us: Micros = 2_000  # on average, before the next pipeline
    idle_us: Micros = 0  # the same where there was nothing to ask; 0: no longer
    patience_us: Micros = 6_000_000  # longer than any server may take
    retry_us: Micros = 100_000  # on average, before dialling again
    hurry_chance: float = 0.1  # of sending more before the last pipeline was answered
    leave_chance: float = 0.01  # of going to another node after a pipeline
    abandon_chance: float = 0.0  # of hanging up in the middle of a pipeline
    doze_chance: float = 0.0  # of not reading for a while
    farewell_chance: float = 0.0  # of saying QUIT behind a pipeline
    outstanding_max: int = 32  # 1: the client waits for the answers to each pipeline
    sends_singly: bool = False  # each command of a pipeline, as soon as it is known
    follows: bool = True  # whoever names the leader; or it stays where it is
    is_plain: bool = False  # it knows nothing of clusters, and asks nodes that forward


def request_outcome_of(reply: Reply) -> RequestOutcome:
    if not isinstance(reply, ErrorReply):
        return RequestOutcome.ACKNOWLEDGED
    if reply.message.startswith(_REJECTION_PREFIXES):
        return RequestOutcome.REJECTED
    return (
        RequestOutcome.UNKNOWN
        if reply.message.startswith("UNKNOWN ")
        else RequestOutcome.ACKNOWLEDGED
    )


def is_moved(reply: Reply) -> bool:
    return isinstance(reply, ErrorReply) and reply.message.startswith("MOVED ")


def is_push(reply: Reply) -> bool:
    """Whether it answers nothing: a message, a key that has changed, a line of MONITOR."""
    if isinstance(reply, Simple):
        return _MONITOR_LINE.fullmatch(reply.text) is not None
    words = reply.members if isinstance(reply, Push) else reply
    return isinstance(words, tuple) and bool(words) and words[0] in _PUSH_KINDS


def flatten_reply(reply: Reply) -> Iterator[Reply]:
    """The values in a reply, without nesting: RESP3 has maps and pairs where RESP2 has lists."""
    match reply:
        case tuple(members) | SetReply(members=members) | MapReply(pairs=members):
            for member in members:
                yield from flatten_reply(member)
        case _:
            yield reply


def strings_in(reply: Reply) -> list[bytes]:
    return [word for word in flatten_reply(reply) if isinstance(word, bytes)]


class RedisClient:
    """If `questions` has these methods, it calls `connected` with the address of each new
    connection, and `told` with what comes unasked.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        questions: RequestSupplier,
        rng: Random,
        manners: ClientBehaviour,
    ) -> None:
        self._addresses = addresses
        self._source = questions
        self._on_connected: Callable[[str], None] = getattr(questions, "connected", lambda _: None)
        self._on_push: Callable[[Reply], None] = getattr(questions, "on_push", lambda _: None)
        self._rng = rng
        self._behaviour = manners
        self._target = rng.choice(addresses)
        self._last_dial = 0
        self._connection: world.ConnectionId | None = None
        self._is_dialling = False
        self._parser = ReplyParser()
        self._outstanding: deque[tuple[ClientRequest, Micros]] = deque()
        self._next_action_at: Micros | None = manners.begins_us
        self._is_reading_paused = False
        self._master: str | None = None  # a Sentinel has just said
        self._has_sent_quit = False  # the server is to close
        self.is_paused = False  # and asks for nothing
        self._orders: list[world.Order] = []
        self._now: Micros = 0

    @property
    def is_idle(self) -> bool:
        return not self._outstanding

    @property
    def deadline(self) -> Micros | None:
        act_at = self._next_action_at
        if not self._outstanding:
            return act_at
        patient_until = self._outstanding[0][1] + self._behaviour.patience_us
        return patient_until if act_at is None else min(act_at, patient_until)

    def handle(self, fact: world.Fact, now: Micros, _unix_ms: int) -> Sequence[world.Order]:
        self._now = now
        match fact:
            case world.ConnectionDialled(dial=dial, connection=connection):
                self._on_dialled(dial, connection)
            case world.DialFailed(dial=dial) if dial == self._last_dial and self._is_dialling:
                self._is_dialling = False
                self._retry_random_node()
            case world.BytesReceived() if fact.connection == self._connection:
                self._on_data(fact.data)
            case world.ConnectionClosed() if fact.connection == self._connection:
                self._connection = None
                self._retry_random_node()
            case _:
                pass  # most often `ClockTicked`; what is due is done in any case
        if self._outstanding and self._outstanding[0][1] + self._behaviour.patience_us <= now:
            self._abort_and_reconnect()
        if self._next_action_at is not None and self._next_action_at <= now:
            self._next_action_at = None
            self._take_next_action()
        orders, self._orders = self._orders, []
        return orders

    def _take_next_action(self) -> None:
        if self._connection is None:
            if not self._is_dialling:
                self._is_dialling = True
                self._last_dial += 1
                self._orders.append(world.Dial(world.DialId(self._last_dial), self._target))
        elif self._is_reading_paused:
            self._is_reading_paused = False
            self._orders.append(world.ResumeReading(self._connection))
            self._schedule_next_action(self._behaviour.think_us)
        elif self._has_sent_quit:
            self._abort_and_reconnect()  # the news that the server has closed does not come
        else:
            self._send(self._connection)

    def _send(self, connection: world.ConnectionId) -> None:
        manners, asking = self._behaviour, self._source
        has_room = len(self._outstanding) < manners.outstanding_max
        rests = self.is_paused or getattr(asking, "is_over", False)
        has_ended = rests and getattr(asking, "is_done", True)
        questions = asking() if has_room and not (self.is_paused or has_ended) else ()
        if not questions:
            self._schedule_next_action(SECOND if rests else manners.idle_us or manners.think_us)
            return
        self._outstanding.extend((question, self._now) for question in questions)
        pieces = [encode_request(question.arguments) for question in questions]
        if self._rng.random() < manners.farewell_chance:
            pieces.append(self._queue_quit())
        if not manners.sends_singly:
            pieces = [b"".join(pieces)]
        self._orders += [world.Transmit(connection, piece) for piece in pieces]
        if self._rng.random() < manners.abandon_chance or questions[-1].is_last:
            self._next_action_at = None
            self._abort_and_reconnect()
        elif self._rng.random() < manners.doze_chance:
            self._is_reading_paused = True
            self._orders.append(world.PauseReading(connection))
            self._schedule_next_action(manners.retry_us)
        elif self._rng.random() < manners.hurry_chance and not self._has_sent_quit:
            self._schedule_next_action(manners.think_us)

    def _queue_quit(self) -> bytes:
        def heard(reply: Reply) -> None:
            if reply not in (OK, CONNECTION_LOST):
                raise PropertyViolated(ONE_REPLY, f"QUIT is answered {reply!r}")

        self._has_sent_quit = True
        self._outstanding.append((ClientRequest((b"QUIT",), heard), self._now))
        return b"QUIT\r\nPING\r\n"  # QUIT has one answer; what follows is not heard

    def _on_dialled(self, dial: world.DialId, connection: world.ConnectionId) -> None:
        if dial != self._last_dial or not self._is_dialling:
            self._orders.append(world.Close(connection, abort=True))
            return
        self._is_dialling = self._has_sent_quit = False
        self._connection = connection
        self._parser = ReplyParser()
        self._on_connected(self._target)
        self._next_action_at = self._now

    def _on_data(self, data: bytes) -> None:
        self._parser.feed(data)
        leader: str | None = None
        is_refused = is_no_master = False
        for reply in self._parser.take(UNLIMITED):
            if is_push(reply):
                self._on_push(reply)
                continue
            if not self._outstanding:
                raise PropertyViolated(ONE_REPLY, f"{reply!r} answers nothing")
            question, _ = self._outstanding.popleft()
            if self._behaviour.is_plain and is_moved(reply):
                what = f"{b' '.join(question.arguments)!r} is answered {reply!r}"
                raise PropertyViolated(NO_MOVED_WHEN_PROXYING, what)
            question.on_reply(reply)
            leader, self._master = self._master or leader, None
            if isinstance(reply, ErrorReply) and not reply.message.startswith("ERR"):
                is_refused = True
                if found := _REDIRECT_PATTERN.fullmatch(reply.message):
                    leader = found[1] or found[2]
                is_no_master |= reply.message.startswith(_READ_ONLY)
        if self._parser.error is not None:
            raise PropertyViolated(ONE_REPLY, f"a reply cannot be read: {self._parser.error}")
        if leader is not None and self._behaviour.follows:
            self._follow_redirect(leader)
        elif is_no_master and self._behaviour.follows and not self._has_sent_quit:
            self._query_sentinel()
        elif not self._outstanding:
            self._end_pipeline(is_refused=is_refused)

    def _end_pipeline(self, *, is_refused: bool) -> None:
        manners = self._behaviour
        if self._is_reading_paused:
            return
        if self._has_sent_quit:
            self._next_action_at = self._now + manners.patience_us
            return
        leave_chance = 0.5 if is_refused else manners.leave_chance
        if self._rng.random() < leave_chance:
            self._target = self._rng.choice(self._addresses)
            self._close_connection()
        self._schedule_next_action(manners.retry_us if is_refused else manners.think_us)

    def _query_sentinel(self) -> None:
        """Every node is a Sentinel, too; if it knows of no master, the next one may."""

        def heard(reply: Reply) -> None:
            known = b":".join(strings_in(reply)).decode()
            self._master = known or self._rng.choice(self._addresses)

        assert self._connection is not None, "it has just been told something"
        words = (b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"mymaster")
        self._outstanding.append((ClientRequest(words, heard), self._now))
        self._orders.append(world.Transmit(self._connection, encode_request(words)))

    def _follow_redirect(self, address: str) -> None:
        if address not in self._addresses:
            what = f"the leader is said to be at {address!r}"
            raise PropertyViolated(REDIRECTED_TO_MEMBER, what)
        if address != self._target and not self._outstanding:
            self._target = address
            self._close_connection()
            self._next_action_at = self._now
        elif not self._outstanding:
            self._schedule_next_action(self._behaviour.retry_us)

    def _abort_and_reconnect(self) -> None:
        self._close_connection(abort=True)
        self._retry_random_node()

    def _close_connection(self, *, abort: bool = False) -> None:
        if self._connection is not None:
            self._orders.append(world.Close(self._connection, abort))
            self._connection = None
        self._fail_outstanding()

    def _retry_random_node(self) -> None:
        self._fail_outstanding()
        self._target = self._rng.choice(self._addresses)
        self._schedule_next_action(self._behaviour.retry_us)

    def _fail_outstanding(self) -> None:
        self._is_reading_paused = False
        while self._outstanding:
            self._outstanding.popleft()[0].on_reply(CONNECTION_LOST)

    def _schedule_next_action(self, mean_us: Micros) -> None:
        self._next_action_at = self._now + 1 + int(self._rng.expovariate(1.0) * mean_us)
