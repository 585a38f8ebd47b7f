"""A client of the connection walk: its state in the model, and what it has yet to receive.

Invariants:
    1. A client receives exactly the model's replies in order, and likewise its messages.
    2. After a cached key has changed, an invalidation follows the reply that was cached.
    3. The server closes a connection if and only if the model does.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import RESP2, ErrorReply, Protocol, Push, Reply, Request, decode_reply, encode_reply
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine
from leto_sim.systems.servers.connection_walk.database import DatabaseKey, KeyState
from leto_sim.systems.servers.model.connection import RawConnection, describe_replies
from leto_sim.world.result import PropertyViolated

ANSWERS_LIKE_ONE_SERVER: Final = "a connection receives what one plain Redis server would send"
INVALIDATION_CHANNEL: Final = b"__redis__:invalidate"
_MESSAGE_KINDS: Final = ((b"message",), (b"pmessage",), (b"smessage",))


@attrs.frozen
class Unpredicted:
    """A reply of which the model knows only that `is_acceptable` holds for it."""

    description: str
    is_acceptable: Callable[[Reply], bool] = attrs.field(repr=False)


Expected = Reply | Unpredicted | tuple["Expected", ...]


@attrs.define(kw_only=True)
class Tracking:
    """The options of CLIENT TRACKING, and the keys that the client has cached."""

    options: Request
    # For each key, how many replies the client had been sent when it cached the key.
    cached: dict[DatabaseKey, int] = attrs.Factory(dict)
    outdated: dict[DatabaseKey, int] = attrs.Factory(dict)  # likewise; they await invalidation
    ever_tracked: set[bytes] = attrs.Factory(set)
    has_caching_flag: bool = False  # the previous command was CLIENT CACHING

    def covers(self, key: bytes) -> bool:
        """Return whether the server may send invalidations of `key`."""
        if b"BCAST" not in self.options:
            return key in self.ever_tracked
        return b"PREFIX" not in self.options or key[:1] in self.options


@attrs.define(kw_only=True)
class Modes:
    """The state of a connection that RESET clears."""

    user: bytes | None  # None until it has logged in
    db_index: int = 0
    protocol: Protocol = RESP2
    name: bytes | None = None
    queued: list[Request] | None = None  # since MULTI
    is_transaction_refused: bool = False
    watched: dict[DatabaseKey, KeyState] = attrs.Factory(dict)
    # A watched key was written, perhaps with its old value, or the node may have loaded a snapshot.
    may_watch_have_failed: bool = False
    has_watch_failed: bool = False  # a watched key has changed, or, unlike in Redis, WATCH failed
    # By the first letter that the commands and messages of the kind have in front.
    subscriptions: dict[bytes, dict[bytes, None]] = attrs.Factory(
        lambda: {b"": {}, b"p": {}, b"s": {}}
    )
    tracking: Tracking | None = None
    are_replies_off: bool = False
    replies_to_skip: int = 0

    @property
    def is_subscribed(self) -> bool:
        return any(self.subscriptions.values())

    @property
    def can_only_subscribe(self) -> bool:
        """True if the connection is restricted, because replies would look like messages."""
        return self.protocol == RESP2 and self.is_subscribed

    def reset_transaction(self) -> None:
        """Forget the queued commands and each WATCH."""
        self.queued, self.watched, self.has_watch_failed = None, {}, False


@attrs.frozen
class _DueReply:
    """A reply that has yet to arrive, with the connection's state after its request."""

    request: Request
    expected: Expected
    protocol: Protocol
    tracking: Tracking | None
    earliest_us: Micros


class ModelledClient:
    """A connection, together with its state in the model.

    Attributes:
        client_id: The reply to CLIENT ID, once it has arrived.
        session_id: Likewise, the last reply to SESSION REGISTER.
        blocked_on: The blocking command in which the client waits, if any.
        must_close: Whether the server has to close the connection after the expected replies.
        redirected: The clients whose invalidations this connection receives.
    """

    def __init__(self, cluster: ServerCluster, machine: ServerMachine, user: bytes | None) -> None:
        """Connect to the server on `machine`, where a new connection belongs to `user`."""
        self.connection = RawConnection(cluster, machine, self._on_output)
        self.machine = machine
        self.modes = Modes(user=user)
        self.client_id = self.session_id = 0
        self.blocked_on: Request | None = None
        self.must_close = False
        self.redirected: list[ModelledClient] = []
        self._scheduler, self._journal = cluster.scheduler, cluster.journal
        self._shown_requests: deque[Callable[[str], None]] = deque()  # only if traced
        self._replies: deque[_DueReply] = deque()
        # Invalidations for it may still arrive, though a later request has ended it in the model.
        self._tracking_at_last_reply: Tracking | None = None
        self._messages: list[tuple[Reply, ...]] = []
        self._received_count = 0

    @property
    def reply_count(self) -> int:
        """The number of replies that the client has received or still expects."""
        return self._received_count + len(self._replies)

    @property
    def has_all_replies(self) -> bool:
        return not self._replies

    def expect_reply(self, request: Request, reply: Expected, *, after_us: Micros = 0) -> None:
        """Expect a reply to `request`, after `after_us` at the earliest, unless replies are off."""
        modes = self.modes
        if isinstance(reply, Push) or not (modes.are_replies_off or modes.replies_to_skip):
            earliest_us = self._scheduler.now + after_us
            due = _DueReply(request, reply, modes.protocol, modes.tracking, earliest_us)
            self._replies.append(due)
            if self._journal.is_traced:
                self._shown_requests.append(self.connection.show([request]))

    def expect_message(self, message: tuple[bytes, ...]) -> None:
        """Expect a Pub/Sub message."""
        self._messages.append(message)

    def describe_missing(self) -> str:
        """Describe something that the server has yet to send or do. Return "" if all is done."""
        tracking = self.modes.tracking
        if self._replies:
            return f"does not answer {self._replies[0].request} with {self._replies[0].expected!r}"
        if self.must_close:
            return "does not close a connection" if self.connection.is_open else ""
        if not self.connection.is_open:
            return "has closed a connection"
        if self._messages:
            return f"does not deliver {self._messages[0]}"
        if tracking and tracking.outdated:
            return f"does not invalidate {[*tracking.outdated]} for {tracking.options}"
        return ""

    def _on_output(self, output: Reply) -> None:
        """Check a reply, a message or an invalidation that has arrived."""
        members = output.members if isinstance(output, Push) else output
        match members:
            case (b"invalidate", keys) | (b"message", b"__redis__:invalidate", keys):
                self._on_invalidation(keys)
            case (b"pmessage", _, bytes(channel), _) if channel.startswith((b"+", b"-")):
                pass  # an event for Sentinel clients
            case tuple() if members[:1] in _MESSAGE_KINDS:
                self._on_message(members)
            case _:
                self._on_reply(output)

    def _on_reply(self, reply: Reply) -> None:
        """Fail the run unless this is the next expected reply, and its time has come."""
        if not self._replies:
            raise self.violation(f"sends {reply!r}, although no reply is due")
        due = self._replies.popleft()
        self._received_count += 1
        if self._shown_requests:
            self._shown_requests.popleft()(describe_replies([reply]))
        self._tracking_at_last_reply = due.tracking
        if not _matches(reply, due.expected, due.protocol):
            raise self.violation(f"answers {due.request} with {reply!r}, not {due.expected!r}")
        if self._scheduler.now < due.earliest_us:
            raise self.violation(f"answers {due.request} before its timeout")
        match due.request, reply:
            case (b"CLIENT", b"ID"), int(client_id):
                self.client_id = client_id
            case (b"SESSION", b"REGISTER"), int(session_id):
                self.session_id = session_id

    def _on_message(self, message: tuple[Reply, ...]) -> None:
        """Fail the run unless this is the next message of its subscription.

        The copies of one message for several patterns may come in any order.
        """
        due = [expected for expected in self._messages if expected[-2:] == self._messages[0][-2:]]
        if message not in due:
            raise self.violation(f"delivers {message}, although {due or 'nothing'} is due")
        self._messages.remove(message)

    def _on_invalidation(self, keys: Reply) -> None:
        """Drop the keys from the caches that they are meant for. Null stands for all keys."""
        for client in self.redirected:
            client.drop_cached(keys, client.reply_count)
        if self.redirected:
            return
        tracking = self._tracking_at_last_reply
        if tracking is None or (isinstance(keys, tuple) and not _covers_all(tracking, keys)):
            raise self.violation(f"invalidates {keys!r}, which the client does not track")
        self.drop_cached(keys, self._received_count)

    def drop_cached(self, keys: Reply, reply_count: int) -> None:
        """Drop those of `keys` that were cached from the first `reply_count` replies."""
        tracking = self.modes.tracking
        for cache in (tracking.cached, tracking.outdated) if tracking else ():
            for key, cached_at in [*cache.items()]:
                if cached_at <= reply_count and (not isinstance(keys, tuple) or key[1] in keys):
                    del cache[key]

    def violation(self, explanation: str) -> PropertyViolated:
        """Return the error for something that the client's server has done or omitted."""
        name = self.machine.name
        text = f"{name} {explanation:.500} (client {self.client_id})"
        return PropertyViolated(ANSWERS_LIKE_ONE_SERVER, text, node=name)


def _covers_all(tracking: Tracking, keys: Iterable[Reply]) -> bool:
    """Return whether the server may send invalidations of all `keys`."""
    return all(isinstance(key, bytes) and tracking.covers(key) for key in keys)


def _matches(reply: Reply, expected: Expected, protocol: Protocol) -> bool:
    """Return whether a parsed reply is the expected one. Of an error, only the code counts."""
    if isinstance(expected, Unpredicted):
        return expected.is_acceptable(reply)
    if isinstance(expected, ErrorReply):
        return isinstance(reply, ErrorReply) and _code_of(reply) == _code_of(expected)
    if isinstance(expected, tuple):
        return (
            isinstance(reply, tuple)
            and len(reply) == len(expected)
            and all(_matches(*pair, protocol) for pair in zip(reply, expected, strict=True))
        )
    return reply == decode_reply(encode_reply(expected, protocol))


def _code_of(error: ErrorReply) -> Sequence[str]:
    """Return the first word of an error."""
    return error.message.split()[:1]
