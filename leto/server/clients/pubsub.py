"""SUBSCRIBE, PUBLISH and PUBSUB: the channels to which clients of this node listen.

Responsible for subscriptions, and for sending messages to subscribers. PUBLISH is a write: each node applies it, and tells its
own clients. So all clients see messages and other writes in one order. A client that is connected gets each message
once. When a node gets a snapshot in place of entries, it may have missed messages, so it closes the connections of
its subscribers.

Channels, patterns and shard channels are independent of each other.
"""

import re
from functools import partial
from typing import Final

from leto.kv import Command, CommandGroup, help_or_error
from leto.kv import Kind as CommandKind
from leto.kv.errors import PATTERN_TOO_LONG
from leto.kv.generic.glob import PATTERN_BYTES_MAX, compile_glob, filter_by_glob
from leto.resp import RESP2, RESP3, ErrorReply, Push, Reply, Request, encode_reply
from leto.server.clients.connection_state import SubscriptionKind
from leto.server.clients.connections import ClientConnection, CommandHandler

_FLAGS: Final = "pubsub noscript loading stale no_multi"  # of the commands that (un)subscribe

command = CommandGroup("pubsub", kind=CommandKind.CONNECTION)
command(
    "SUBSCRIBE channel ...",
    f"{_FLAGS}; 2.0.0",
    "Listen to channels",
    differs="Refused in transactions, like all commands that subscribe, because messages would arrive between the replies of EXEC.",
)
command("UNSUBSCRIBE [channel ...]", f"{_FLAGS}; 2.0.0", "Stop listening to channels")
command("PSUBSCRIBE pattern ...", f"{_FLAGS}; 2.0.0", "Listen to the channels that match patterns")
command(
    "PUNSUBSCRIBE [pattern ...]",
    f"{_FLAGS}; 2.0.0",
    "Stop listening to the channels that match patterns",
)
command("SSUBSCRIBE shardchannel ...", f"{_FLAGS}; 7.0.0", "Listen to shard channels")
command("SUNSUBSCRIBE [shardchannel ...]", f"{_FLAGS}; 7.0.0", "Stop listening to shard channels")
command("PUBSUB", "pubsub loading stale; 2.8.0", "Describe the subscriptions of all nodes' clients")
command("PUBSUB CHANNELS [pattern]", "2.8.0", "List the channels that have subscribers")
command("PUBSUB NUMPAT", "2.8.0", "Count the patterns that have subscribers")
command("PUBSUB NUMSUB [channel ...]", "2.8.0", "Count the subscribers of channels")
command("PUBSUB SHARDCHANNELS [pattern]", "7.0.0", "List the shard channels that have subscribers")
command("PUBSUB SHARDNUMSUB [shardchannel ...]", "7.0.0", "Count the subscribers of shard channels")

_ALLOWED_WHILE_SUBSCRIBED: Final = frozenset(  # with subscriptions, in RESP2
    [
        *["ping", "quit", "reset", "subscribe", "unsubscribe", "psubscribe", "punsubscribe"],
        *["ssubscribe", "sunsubscribe"],
    ]
)


PUBSUB_COMMAND: Final = b"PUBSUB"
PATTERNS_SUBCOMMAND: Final = b"PATTERNS"
"""Asks another node for its patterns; clients are told how many there are."""


class PubSub:
    """The subscriptions of all clients of this node."""

    def __init__(self) -> None:
        self.subscribers: dict[SubscriptionKind, dict[bytes, dict[ClientConnection, None]]] = {
            kind: {} for kind in SubscriptionKind
        }
        self._compiled_patterns = dict[bytes, re.Pattern[bytes]]()
        self.handlers: Final[dict[str, CommandHandler]] = {}
        for kind in SubscriptionKind:
            self.handlers[f"{kind.value}subscribe"] = partial(self._subscribe, kind)
            self.handlers[f"{kind.value}unsubscribe"] = partial(self._unsubscribe, kind)

    @staticmethod
    def check_subscribed_command(
        connection: ClientConnection, command: Command
    ) -> ErrorReply | None:
        """Why a client that hears messages cannot be served: in RESP2 they would look like replies."""
        if connection.protocol == RESP3 or command.name in _ALLOWED_WHILE_SUBSCRIBED:
            return None
        return ErrorReply(
            f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE /"
            " PING / QUIT / RESET are allowed in this context"
        )

    def publish(self, channel: bytes, message: bytes, is_sharded: bool) -> int:  # noqa: FBT001 - `Publish`
        """Send a message to the channel's subscribers; return how many there are."""
        kind = SubscriptionKind.SHARD if is_sharded else SubscriptionKind.CHANNEL
        word = kind.value.encode() + b"message"
        told = _push_to_subscribers(
            self.subscribers[kind].get(channel, {}), (word, channel, message)
        )
        if is_sharded:
            return told
        for pattern, hearers in self.subscribers[SubscriptionKind.PATTERN].items():
            if self._compiled_patterns[pattern].fullmatch(channel):
                told += _push_to_subscribers(hearers, (b"pmessage", pattern, channel, message))
        return told

    def close_all_subscribers(self) -> None:
        """Messages are missing: each subscriber hears no later ones, and is to connect again."""
        hearers = [
            one for names in self.subscribers.values() for some in names.values() for one in some
        ]
        for connection in dict.fromkeys(hearers):
            self.unsubscribe_all(connection)
            connection.drain_and_close()

    def unsubscribe_all(self, connection: ClientConnection) -> None:
        """A client hears of nothing any more."""
        for kind, names in connection.subscriptions.items():
            for name in names:
                self._remove_subscriber(connection, kind, name)
        connection.subscriptions = {}

    def _subscribe(
        self, kind: SubscriptionKind, connection: ClientConnection, request: Request
    ) -> None:
        if kind is SubscriptionKind.PATTERN and max(map(len, request[1:])) > PATTERN_BYTES_MAX:
            connection.reply(PATTERN_TOO_LONG)
            return
        names = connection.subscriptions.setdefault(kind, {})
        for name in request[1:]:
            names[name] = None
            self.subscribers[kind].setdefault(name, {})[connection] = None
            if kind is SubscriptionKind.PATTERN and name not in self._compiled_patterns:
                self._compiled_patterns[name] = compile_glob(name)
            _send_confirmation(connection, kind, "subscribe", name)

    def _unsubscribe(
        self, kind: SubscriptionKind, connection: ClientConnection, request: Request
    ) -> None:
        names = connection.subscriptions.get(kind, {})
        ended: tuple[bytes | None, ...] = request[1:] or tuple(names) or (None,)
        for name in ended:
            if name in names:
                del names[name]
                self._remove_subscriber(connection, kind, name)
            _send_confirmation(connection, kind, "unsubscribe", name)
        if not any(connection.subscriptions.values()):
            connection.subscriptions = {}

    def _remove_subscriber(
        self, connection: ClientConnection, kind: SubscriptionKind, name: bytes
    ) -> None:
        hearers = self.subscribers[kind][name]
        del hearers[connection]
        if not hearers:
            del self.subscribers[kind][name]
            if kind is SubscriptionKind.PATTERN:
                del self._compiled_patterns[name]

    def pubsub_reply(self, request: Request) -> Reply:
        """PUBSUB CHANNELS | NUMSUB | NUMPAT | SHARDCHANNELS | SHARDNUMSUB | HELP, of this node's clients."""
        subcommand, words = request[1].upper(), request[2:]
        kind = (
            SubscriptionKind.SHARD if subcommand.startswith(b"SHARD") else SubscriptionKind.CHANNEL
        )
        match subcommand.removeprefix(b"SHARD"), words:
            case b"CHANNELS", () | (_,):
                return filter_by_glob(words[0] if words else b"*", self.subscribers[kind])
            case b"NUMSUB", _:
                counts = [(name, len(self.subscribers[kind].get(name, ()))) for name in words]
                return tuple([part for pair in counts for part in pair])
            case b"NUMPAT", () if kind is SubscriptionKind.CHANNEL:
                return len(self.subscribers[SubscriptionKind.PATTERN])
            case b"PATTERNS", () if kind is SubscriptionKind.CHANNEL:
                return tuple(self.subscribers[SubscriptionKind.PATTERN])
        return help_or_error(request)


def _send_confirmation(
    connection: ClientConnection, kind: SubscriptionKind, word: str, name: bytes | None
) -> None:
    """Tell a client of its subscriptions, even if it wants no replies."""
    message = Push((f"{kind.value}{word}".encode(), name, _subscription_count(connection, kind)))
    connection.reply_unfiltered(encode_reply(message, connection.protocol))


def _subscription_count(connection: ClientConnection, kind: SubscriptionKind) -> int:
    """The subscriptions that a client is told of: sharded ones are counted apart."""
    kinds = (
        (SubscriptionKind.SHARD,)
        if kind is SubscriptionKind.SHARD
        else (SubscriptionKind.CHANNEL, SubscriptionKind.PATTERN)
    )
    return sum([len(connection.subscriptions.get(one, ())) for one in kinds])


def _push_to_subscribers(hearers: dict[ClientConnection, None], message: tuple[bytes, ...]) -> int:
    if not hearers:
        return 0
    encoded = {protocol: encode_reply(Push(message), protocol) for protocol in (RESP2, RESP3)}
    for connection in hearers:
        connection.push(encoded[connection.protocol])
    return len(hearers)
