"""A plain model of one Redis server with its connections.

It executes each request at once, and tells the clients what to expect. The nodes of a cluster must
together behave like it.
"""

from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Final

import attrs

from leto.kv import Command, command_for
from leto.resp import (
    NULL_ARRAY,
    OK,
    PONG,
    RESP2,
    RESP3,
    ErrorReply,
    Protocol,
    Push,
    Request,
    Simple,
)
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.connection_walk.client import (
    Expected,
    ModelledClient,
    Modes,
    Tracking,
    Unpredicted,
)
from leto_sim.systems.servers.connection_walk.commands import (
    CHANNELS,
    DB_INDEXES,
    KEYS,
    PASSWORD,
    SHORT_TIME_MS,
    without_script,
)
from leto_sim.systems.servers.connection_walk.database import Database, DatabaseKey, is_read
from leto_sim.world.time import MS

ERROR: Final = ErrorReply("ERR")
ANY_ERROR: Final = Unpredicted("an error", lambda reply: isinstance(reply, ErrorReply))
ANY_SUCCESS: Final = Unpredicted("no error", lambda reply: not isinstance(reply, ErrorReply))
_NO_PERMISSION: Final = ErrorReply("NOPERM")
_PROTOCOLS: Final[Mapping[bytes, Protocol]] = {b"2": RESP2, b"3": RESP3}
_NEVER_QUEUED: Final = (b"MULTI", b"EXEC", b"DISCARD", b"WATCH", b"RESET", b"QUIT")
_ALLOWED_FOR_SUBSCRIBERS: Final = (b"PING", b"RESET", b"QUIT")
_ALLOWED_BEFORE_LOGIN: Final = (b"RESET", b"QUIT")
GUEST_RULES: Final[Mapping[bytes, Callable[[Request], bool]]] = {
    b"+@all allkeys allchannels": lambda _: True,
    b"+@all ~l* allchannels": lambda request: all(arg[:1] == b"l" for arg in keys_in(request)),
    b"+@all -get -rpush allkeys allchannels": lambda request: request[0] not in (b"GET", b"RPUSH"),
    b"+@all allkeys &n*": lambda request: all(arg[:1] == b"n" for arg in _channels_in(request)),
    b"+@all allkeys resetchannels": lambda request: not _channels_in(request),
}
"""The ACL rules that the user `guest` may have, each with a test for the allowed requests."""


def keys_in(request: Request) -> Sequence[bytes]:
    """Return the distinct keys that a request names."""
    if request[:1] == (b"CLIENT",):
        return ()  # a prefix for tracking may look like a key
    return [arg for arg in dict.fromkeys(request) if arg in KEYS]


def _channels_in(request: Request) -> Sequence[bytes]:
    """Return the channels or patterns for which a request needs permission."""
    if request[0] in (b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"):
        return request[1:]
    return request[1:2] if request[0].endswith(b"PUBLISH") else ()


def is_blocking(request: Request) -> bool:
    """Return whether the request waits if its keys have no elements."""
    return request[0].startswith((b"B", b"XREAD"))


@attrs.define(eq=False)
class ServerModel:
    """The connections, keys and users of the whole cluster.

    Attributes:
        clients: The open connections.
        blocked: The clients that wait in a blocking command, in the order of their arrival.
        guest_rules: A key of `GUEST_RULES`, or None if that user does not exist.
        initial_user: The user of a new connection; None if it must log in.
    """

    clients: list[ModelledClient] = attrs.Factory(list)
    blocked: list[ModelledClient] = attrs.Factory(list)
    guest_rules: bytes | None = None
    initial_user: bytes | None = b"default"
    database: Database = attrs.field(init=False)
    _changed_keys: dict[DatabaseKey, None] = attrs.Factory(dict)  # since `serve_blocked_clients`
    _receivers: list[ServerMachine] = attrs.Factory(list)  # the node of each latest delivery

    def __attrs_post_init__(self) -> None:
        self.database = Database(self._publish)

    @property
    def may_wake_client(self) -> bool:
        """True if a key has changed on which a client waits. It would race with later requests."""
        return any(self._waiting_for(key) for key in self._changed_keys)

    def may_exec_go_either_way(self, modes: Modes) -> bool:
        """Return whether a watch may have failed, although all keys have kept their old values."""
        if modes.has_watch_failed:
            return False
        is_unchanged = [self.database.states[key] == state for key, state in modes.watched.items()]
        return modes.may_watch_have_failed and bool(is_unchanged) and all(is_unchanged)

    def remove(self, client: ModelledClient) -> None:
        """Forget a client whose connection ends."""
        self.clients.remove(client)
        if client.blocked_on:
            self.blocked.remove(client)
        client.must_close = True

    def change_guest(self, rules: bytes | None) -> None:
        """Replace the rules of `guest`, or delete the user. Close the connections that it loses."""
        if rules == self.guest_rules:
            return  # as in Redis, subscriptions from before AUTH are not checked
        self.guest_rules = rules
        for client in [client for client in self.clients if client.modes.user == b"guest"]:
            names = [name for names in client.modes.subscriptions.values() for name in names]
            if rules is None or not GUEST_RULES[rules]((b"SUBSCRIBE", *set(names) - set(KEYS))):
                self.remove(client)

    def expire_keys(self) -> None:
        """Delete the keys that have a short lifetime."""
        self.database.advance_time(SHORT_TIME_MS + 1)
        self._record_changes(None)

    # --- Requests ---

    def serve(self, client: ModelledClient, request: Request) -> None:
        """Execute, queue or refuse a request, and let the client expect its replies."""
        modes, name = client.modes, request[0]
        rejection = self._find_rejection(modes, request)
        if rejection is not None:
            modes.is_transaction_refused |= modes.queued is not None
            modes.has_watch_failed |= name == b"WATCH" and len(request) > 1
            if name == b"EXEC":
                modes.reset_transaction()
            client.expect_reply(request, ErrorReply("EXECABORT") if name == b"EXEC" else rejection)
        elif modes.queued is not None and name not in _NEVER_QUEUED:
            modes.queued.append(request)
            if modes.tracking:  # a node tracks these keys even if EXEC is aborted
                modes.tracking.ever_tracked.update(keys_in(request))
            client.expect_reply(request, Simple("QUEUED"))
        elif name.endswith(b"SUBSCRIBE"):
            self._change_subscriptions(client, request)
        elif is_blocking(request):
            self._pop_or_block(client, request)
        else:
            client.expect_reply(request, self._execute(client, request))
        modes.replies_to_skip = max(0, modes.replies_to_skip - 1)
        if modes.tracking and modes.queued is None and request[:2] != (b"CLIENT", b"CACHING"):
            modes.tracking.has_caching_flag = False

    def _find_rejection(self, modes: Modes, request: Request) -> Expected:
        """Return the error with which a request is refused before it is queued, or None."""
        name, is_subscription = request[0], request[0].endswith(b"SUBSCRIBE")
        if not isinstance(command_for(request), Command):
            return ERROR
        if modes.user is None and name not in _ALLOWED_BEFORE_LOGIN and b"AUTH" not in request:
            return ANY_ERROR if name == b"HELLO" else ErrorReply("NOAUTH")
        if not self.is_allowed(modes, request):
            return _NO_PERMISSION
        if (is_subscription or name == b"ACL") and modes.queued is not None:
            return ERROR
        is_restricted = modes.can_only_subscribe and name not in _ALLOWED_FOR_SUBSCRIBERS
        return ERROR if is_restricted and not is_subscription else None

    def is_allowed(self, modes: Modes, request: Request) -> bool:
        """Return whether the connection's user has the permission for a request."""
        return modes.user != b"guest" or GUEST_RULES[self.guest_rules or b""](request)

    def _execute(self, client: ModelledClient, request: Request) -> Expected:
        """Execute a command that has exactly one reply, without blocking."""
        match request[0]:
            case b"MULTI" | b"EXEC" | b"DISCARD" | b"WATCH" | b"UNWATCH":
                return self._execute_transaction_command(client, request)
            case b"CLIENT":
                return _execute_client_command(client, request[1:])
            case b"PUBSUB":
                return self._describe_subscriptions(request[1:])
            case b"SELECT" | b"HELLO" | b"RESET" | b"AUTH" | b"ACL" | b"PING" | b"ECHO":
                return self._execute_connection_command(client, request)
            case _:
                return self._execute_key_command(client, request)

    def _execute_connection_command(self, client: ModelledClient, request: Request) -> Expected:
        """Execute a command that changes or shows the modes of the connection."""
        modes = client.modes
        match request:
            case (b"SELECT", db_index) if int(db_index) in DB_INDEXES:
                modes.db_index = int(db_index)
                return OK
            case (b"HELLO", b"2" | b"3" as protocol):
                modes.protocol = _PROTOCOLS[protocol]
                return ANY_SUCCESS
            case (b"HELLO", protocol, b"AUTH", user, secret) if self._accepts_login(user, secret):
                modes.protocol, modes.user = _PROTOCOLS[protocol], user
                return ANY_SUCCESS
            case (b"RESET",):
                client.modes = Modes(user=self.initial_user)
                return Simple("RESET")
            case (b"AUTH", user, password) if self._accepts_login(user, password):
                modes.user = user
                return OK
            case (b"ACL", b"WHOAMI"):
                return modes.user
            case (b"PING", *text) if modes.can_only_subscribe:
                return (b"pong", b"".join(text))
            case (b"PING" | b"ECHO", *text):
                return text[0] if text else PONG
            case _:
                return ANY_ERROR

    def _accepts_login(self, user: bytes, password: bytes) -> bool:
        """Return whether AUTH succeeds."""
        if user == b"guest":
            return password == PASSWORD and self.guest_rules is not None
        return password == PASSWORD or self.initial_user is not None

    def _execute_transaction_command(self, client: ModelledClient, request: Request) -> Expected:
        """Execute MULTI, EXEC, DISCARD, WATCH or UNWATCH."""
        modes, states = client.modes, self.database.states
        match request[0], modes.queued:
            case b"MULTI", None:
                modes.queued, modes.is_transaction_refused = [], False
            case b"WATCH", None:
                modes.may_watch_have_failed &= bool(modes.watched)
                for key in request[1:]:
                    modes.watched.setdefault((modes.db_index, key), states[modes.db_index, key])
            case (b"UNWATCH", None) | (b"DISCARD", list()):
                modes.reset_transaction()
            case b"EXEC", list(queued):
                watched, has_watch_failed = modes.watched, modes.has_watch_failed
                modes.reset_transaction()
                if modes.is_transaction_refused:
                    return ErrorReply("EXECABORT")
                if has_watch_failed or any(states[key] != state for key, state in watched.items()):
                    return NULL_ARRAY
                return tuple(
                    self._execute(client, command)
                    if self.is_allowed(modes, command)
                    else _NO_PERMISSION
                    for command in queued
                )
            case _:
                return ERROR
        return OK

    def _execute_key_command(self, client: ModelledClient, request: Request) -> Expected:
        """Execute a command, a script or PUBLISH in the database, and update the caches."""
        modes, command = client.modes, without_script(request)
        if modes.tracking and command is not request:
            modes.tracking.ever_tracked.update(keys_in(request))  # it may count as a read
        may_write = request[0] != b"EVAL_RO"
        if not (self.is_allowed(modes, command) and (may_write or is_read(command))):
            return ANY_ERROR
        self._receivers.clear()
        reply = self.database.execute(modes.db_index, request)
        if command[0].endswith(b"PUBLISH") and not _is_error(reply):
            # The node that runs the command counts its subscribers, and the leader runs a script.
            reply = sum(
                machine is client.machine if command is request else machine.is_leader
                for machine in self._receivers
            )
        if not is_read(command):
            # SWAPDB also writes the keys that it replaces with equal copies.
            written_keys = self.database.duplicated_keys if command[0] == b"SWAPDB" else command
            for other in self.clients:
                other.modes.may_watch_have_failed |= any(
                    key in written_keys for _, key in other.modes.watched
                )
            self._record_changes(client)
        elif modes.tracking:
            is_cached = not (_is_error(reply) or is_blocking(command))
            _track_read(client, modes.tracking, command, is_cached=is_cached)
        return reply

    def _record_changes(self, writer: ModelledClient | None) -> None:
        """Fail the watches of the keys that have changed, and mark their copies as outdated."""
        for key in self.database.pop_changed_keys():
            self._changed_keys[key] = None
            for client in self.clients:
                tracking = client.modes.tracking
                client.modes.has_watch_failed |= key in client.modes.watched
                if tracking and client is writer and b"NOLOOP" in tracking.options:
                    client.drop_cached(key[1:], client.reply_count + 1)
                elif tracking and key in tracking.cached:
                    tracking.outdated[key] = tracking.cached.pop(key)

    # --- Blocking commands ---

    def _pop_or_block(self, client: ModelledClient, request: Request) -> None:
        """Execute a blocking command. If it finds nothing, it times out or blocks the client."""
        last_id = self.database.last_stream_ids[client.modes.db_index]
        request = tuple(last_id if arg == b"$" else arg for arg in request)
        reply = self._execute_key_command(client, request)
        if reply not in (None, NULL_ARRAY):
            client.expect_reply(request, reply)
        elif _has_short_timeout(request):
            client.expect_reply(request, NULL_ARRAY, after_us=SHORT_TIME_MS * MS)
        else:
            client.blocked_on = request
            self.blocked.append(client)

    def unblock(self, client: ModelledClient, reply: Expected) -> None:
        """End a client's blocking command with `reply`."""
        client.expect_reply(client.blocked_on or (), reply)
        client.blocked_on = None
        self.blocked.remove(client)

    def serve_blocked_clients(self) -> None:
        """Offer each changed key to its blocked clients, in the order of their arrival."""
        while self._changed_keys:
            key = next(iter(self._changed_keys))
            del self._changed_keys[key]
            for client in self._waiting_for(key):
                self._retry_blocked(client, key[1])

    def _waiting_for(self, key: DatabaseKey) -> Sequence[ModelledClient]:
        """Return the clients that are blocked on a key."""
        return [
            client
            for client in self.blocked
            if client.modes.db_index == key[0] and key[1] in source_keys_of(client.blocked_on or ())
        ]

    def _retry_blocked(self, client: ModelledClient, key: bytes) -> None:
        """Execute a client's blocking command again, unless the changed `key` is a string."""
        request = client.blocked_on or ()
        wanted_type = {b"l": "list", b"z": "zset"}.get(key[:1])
        key_type = self.database.execute(client.modes.db_index, (b"TYPE", key))
        if wanted_type is None or key_type == Simple(wanted_type):
            reply = self._execute_key_command(client, request)
            if reply not in (None, NULL_ARRAY):
                self.unblock(client, ANY_ERROR if _is_error(reply) else reply)

    # --- Pub/Sub ---

    def _change_subscriptions(self, client: ModelledClient, request: Request) -> None:
        """Subscribe or unsubscribe, with one confirmation for each name."""
        action = request[0].lower()
        kind = action.removesuffix(b"subscribe").removesuffix(b"un")
        subscriptions = client.modes.subscriptions
        counted_kinds = (b"s",) if kind == b"s" else (b"", b"p")
        for name in request[1:] or tuple(subscriptions[kind]) or (None,):
            if name is not None and b"unsub" in action:
                subscriptions[kind].pop(name, None)
            elif name is not None:
                subscriptions[kind][name] = None
            count = sum(len(subscriptions[counted]) for counted in counted_kinds)
            client.expect_reply(request, Push((action, name, count)))

    def _publish(self, channel: bytes, text: bytes, is_sharded: bool) -> int:  # noqa: FBT001 - a hook
        """Let the subscribers expect a message. Record their nodes in `_receivers`."""
        kind = b"s" * is_sharded
        for client in self.clients:
            subscriptions = client.modes.subscriptions
            headers: list[tuple[bytes, ...]] = [
                (b"pmessage", pattern)
                for pattern in subscriptions[b"p"]
                if not is_sharded and fnmatchcase(channel, pattern)
            ]
            headers += [(kind + b"message",)] * (channel in subscriptions[kind])
            for header in headers:
                client.expect_message((*header, channel, text))
                self._receivers.append(client.machine)
        return len(self._receivers)

    def _describe_subscriptions(self, args: Request) -> Expected:
        """Return the reply to PUBSUB, which covers the clients of all nodes."""
        kind = {b"SHARDNUMSUB": b"s", b"NUMPAT": b"p"}.get(args[0], b"")
        names = [name for client in self.clients for name in client.modes.subscriptions[kind]]
        if args[0] == b"NUMPAT":
            return len(set(names))
        if args[0] != b"CHANNELS":
            return tuple(part for name in args[1:] for part in (name, names.count(name)))
        counts = [int(channel in names) for channel in CHANNELS]
        return Unpredicted(
            f"each of {sorted(set(names))} once",
            lambda reply: isinstance(reply, tuple) and [*map(reply.count, CHANNELS)] == counts,
        )


def source_keys_of(request: Request) -> Sequence[bytes]:
    """Return the keys on which a blocking command waits."""
    return keys_in(request)[: None if request[:1] == (b"BLPOP",) else 1]


def _has_short_timeout(request: Request) -> bool:
    """Return whether a blocking command times out within its step of the walk."""
    if b"BLOCK" in request:
        return request[request.index(b"BLOCK") + 1] == b"%d" % SHORT_TIME_MS
    return b"%g" % (SHORT_TIME_MS / 1000) in request


def _is_error(reply: Expected) -> bool:
    return isinstance(reply, ErrorReply)


def _execute_client_command(client: ModelledClient, args: Request) -> Expected:
    """Execute a subcommand of CLIENT that concerns only this connection."""
    modes = client.modes
    match args:
        case (b"SETNAME", name) if name.isascii() and name.decode().isprintable():
            modes.name = name
        case (b"GETNAME",):
            return modes.name
        case (b"ID",):
            return ANY_SUCCESS
        case (b"REPLY", b"SKIP"):
            modes.replies_to_skip = 2  # this one, and the next
        case (b"REPLY", mode):
            modes.are_replies_off, modes.replies_to_skip = mode == b"OFF", 0
        case (b"TRACKING", b"OFF"):
            modes.tracking = None
        case (b"TRACKING", b"ON", *options):
            modes.tracking = Tracking(options=tuple(options))
        case (b"CACHING", _) if modes.tracking:
            modes.tracking.has_caching_flag = True
        case _:
            return ERROR
    return OK


def _track_read(
    client: ModelledClient, tracking: Tracking, read: Request, *, is_cached: bool
) -> None:
    """Record that a client has read keys, if its options let the server track them."""
    if tracking.has_caching_flag != (b"OPTIN" in tracking.options):
        return
    for key in keys_in(read):
        tracking.ever_tracked.add(key)
        if is_cached and tracking.covers(key):
            tracking.cached[client.modes.db_index, key] = client.reply_count + 1
