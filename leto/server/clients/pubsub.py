"""Pub/Sub: the subscriptions of this node's clients, and the delivery of messages to them.

PUBLISH goes through the log like a write. Each node applies it and delivers the message to its own
subscribers, so all clients see messages and writes in the same order, and a connected client
receives each message once. A node that installs a snapshot may have skipped messages, so it closes
its subscribers' connections. So does a node for the subscribers of slow patterns, if a channel is
so long that matching it against them would stall the node.

Channels, patterns and shard channels are separate namespaces.
"""

from collections.abc import Callable, Collection
from functools import partial
from itertools import chain
from typing import Final

from leto.kv import Command, CommandGroup, help_or_error
from leto.kv import Kind as CommandKind
from leto.kv.generic.glob import (
    COST_PER_WORK_UNIT,
    Glob,
    check_patterns,
    compile_glob,
    filter_by_glob,
)
from leto.kv.storage.meter import ResourceMeter
from leto.resp import RESP3, ErrorReply, Push, Reply, Request, encode_reply
from leto.server.clients.client_memory import STATE_MEMORY_EXCEEDED, StateKind
from leto.server.clients.connection_state import ClientState, SubscriptionKind
from leto.server.clients.connections import ClientConnection, CommandHandler

_MATCHING_COST_MAX: Final = 1 << 30  # for one message; about a second (see `Glob.cost_per_byte`)
_WORK_PER_PATTERN: Final = 2  # for checking a channel against a pattern's prefix
_SUBSCRIPTION_BYTES: Final = 400  # the memory of a subscription, apart from its name
_FLAGS: Final = "pubsub noscript loading stale no_multi"  # of the (un)subscribe commands

command = CommandGroup("pubsub", kind=CommandKind.CONNECTION)
command(
    "SUBSCRIBE channel ...",
    f"{_FLAGS}; 2.0.0",
    "Subscribe to channels",
    differs="Refused in transactions, like all commands that subscribe, because messages would arrive between the replies of EXEC. These commands ask the leader where the log stands, as a read does, unless the node has no leader. Wait for the confirmation before you publish through another node.",
)
command("UNSUBSCRIBE [channel ...]", f"{_FLAGS}; 2.0.0", "Unsubscribe from channels")
command("PSUBSCRIBE pattern ...", f"{_FLAGS}; 2.0.0", "Subscribe to channel patterns")
command(
    "PUNSUBSCRIBE [pattern ...]",
    f"{_FLAGS}; 2.0.0",
    "Unsubscribe from channel patterns",
)
command("SSUBSCRIBE shardchannel ...", f"{_FLAGS}; 7.0.0", "Subscribe to shard channels")
command("SUNSUBSCRIBE [shardchannel ...]", f"{_FLAGS}; 7.0.0", "Unsubscribe from shard channels")
command("PUBSUB", "pubsub loading stale; 2.8.0", "Describe the subscriptions of all nodes' clients")
command("PUBSUB CHANNELS [pattern]", "2.8.0", "List the channels that have subscribers")
command("PUBSUB NUMPAT", "2.8.0", "Count the patterns that have subscribers")
command("PUBSUB NUMSUB [channel ...]", "2.8.0", "Count the subscribers of channels")
command("PUBSUB SHARDCHANNELS [pattern]", "7.0.0", "List the shard channels that have subscribers")
command("PUBSUB SHARDNUMSUB [shardchannel ...]", "7.0.0", "Count the subscribers of shard channels")

_ALLOWED_WHILE_SUBSCRIBED: Final = frozenset(  # applies only to RESP2
    [
        *["ping", "quit", "reset", "subscribe", "unsubscribe", "psubscribe", "punsubscribe"],
        *["ssubscribe", "sunsubscribe"],
    ]
)


PUBSUB_COMMAND: Final = b"PUBSUB"
PATTERNS_SUBCOMMAND: Final = b"PATTERNS"
"""The internal PUBSUB subcommand that lists a node's patterns, used to compute NUMPAT."""


class PubSub:
    """The subscriptions of all clients of this node.

    Args:
        charge_work: Receives the units of work for matching a message against the patterns.
    """

    def __init__(self, charge_work: Callable[[int], None] = lambda _work: None) -> None:
        """Start without subscriptions, and register the (un)subscribe handlers.

        `charge_work` is called with the estimated CPU cost of each pattern match, so that the
        caller can yield to other clients.
        """
        self._charge_work = charge_work
        self.subscribers: dict[SubscriptionKind, dict[bytes, dict[ClientConnection, None]]] = {
            kind: {} for kind in SubscriptionKind
        }
        self._compiled_patterns = dict[bytes, Glob]()
        self._pattern_cost_per_byte = 0  # of matching a channel against all of them
        self._executors: dict[str, Callable[[ClientConnection, Request], bytes | ErrorReply]] = {}
        for kind in SubscriptionKind:
            self._executors[f"{kind.value}subscribe"] = partial(self._subscribe, kind)
            self._executors[f"{kind.value}unsubscribe"] = partial(self._unsubscribe, kind)
        self.handlers: Final[dict[str, CommandHandler]] = dict.fromkeys(self._executors, self.serve)

    def serve(self, connection: ClientConnection, request: Request) -> None:
        """Subscribe or unsubscribe at once, and confirm that even under CLIENT REPLY OFF."""
        reply = self.execute(connection, request)
        if isinstance(reply, ErrorReply):
            connection.reply(reply)
        else:
            connection.reply_unfiltered(reply)

    def execute(self, connection: ClientConnection, request: Request) -> bytes | ErrorReply:
        """Subscribe or unsubscribe, and return the encoded confirmations or an error."""
        return self._executors[request[0].lower().decode()](connection, request)

    @staticmethod
    def check_subscribed_command(connection: ClientState, command: Command) -> ErrorReply | None:
        """Return an error if a subscribed client may not run this command, and otherwise None.

        Only RESP2 is restricted, because there a message cannot be distinguished from a reply.
        """
        if connection.protocol == RESP3 or command.name in _ALLOWED_WHILE_SUBSCRIBED:
            return None
        return ErrorReply(
            f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE /"
            " PING / QUIT / RESET are allowed in this context"
        )

    def publish(self, channel: bytes, message: bytes, is_sharded: bool) -> int:  # noqa: FBT001 - `Publish`
        """Deliver a message to this node's matching subscribers, and return their number.

        `is_sharded` is true for SPUBLISH, which patterns never match. The estimated CPU cost of
        matching is reported through `_charge_work`. If matching would stall the node, the
        subscribers of the slow patterns are disconnected first.
        """
        kind = SubscriptionKind.SHARD if is_sharded else SubscriptionKind.CHANNEL
        message_type = kind.value.encode() + b"message"
        receiver_count = _push_to_subscribers(
            self.subscribers[kind].get(channel, {}), (message_type, channel, message)
        )
        if is_sharded or not self._compiled_patterns:
            return receiver_count
        self._charge_work(self._matching_work(channel))
        if too_slow := self._find_too_slow_patterns(channel):
            by_pattern = self.subscribers[SubscriptionKind.PATTERN]
            self._close_subscribers([by_pattern[pattern] for pattern in too_slow])
        for pattern, glob in self._compiled_patterns.items():
            if channel.startswith(glob.prefix) and glob.matches(channel):
                subscribers = self.subscribers[SubscriptionKind.PATTERN][pattern]
                receiver_count += _push_to_subscribers(
                    subscribers, (b"pmessage", pattern, channel, message)
                )
        return receiver_count

    def count_receivers(self, channel: bytes, is_sharded: bool, meter: ResourceMeter) -> int:  # noqa: FBT001 - a hook
        """Return what `publish` would return, and charge the cost of matching to `meter`."""
        kind = SubscriptionKind.SHARD if is_sharded else SubscriptionKind.CHANNEL
        receiver_count = len(self.subscribers[kind].get(channel, ()))
        if is_sharded or not self._compiled_patterns:
            return receiver_count
        meter.charge(self._matching_work(channel))
        skipped = self._find_too_slow_patterns(channel)
        for pattern, glob in self._compiled_patterns.items():
            if channel.startswith(glob.prefix) and pattern not in skipped and glob.matches(channel):
                receiver_count += len(self.subscribers[SubscriptionKind.PATTERN][pattern])
        return receiver_count

    def close_all_subscribers(self) -> None:
        """Unsubscribe and close all subscribers, so that they notice that messages were missed."""
        self._close_subscribers(
            [
                subscribers
                for by_name in self.subscribers.values()
                for subscribers in by_name.values()
            ]
        )

    def _matching_work(self, channel: bytes) -> int:
        """Estimate the units of work for matching a channel against all patterns."""
        return (
            _WORK_PER_PATTERN * len(self._compiled_patterns)
            + self._pattern_cost_per_byte * len(channel) // COST_PER_WORK_UNIT
        )

    def _find_too_slow_patterns(self, channel: bytes) -> Collection[bytes]:
        """Return the slow patterns if matching them would stall the node, and otherwise none.

        A pattern is slow if its literal prefix matches `channel` and it must then scan that name,
        at an estimated CPU cost of `cost_per_byte`.
        """
        if self._pattern_cost_per_byte * len(channel) <= _MATCHING_COST_MAX:
            return ()
        costs = {
            pattern: glob.cost_per_byte
            for pattern, glob in self._compiled_patterns.items()
            if glob.cost_per_byte and channel.startswith(glob.prefix)
        }
        return costs if sum(costs.values()) * len(channel) > _MATCHING_COST_MAX else ()

    def _close_subscribers(self, subscriber_sets: list[dict[ClientConnection, None]]) -> None:
        """Unsubscribe and close each of these clients once."""
        for connection in dict.fromkeys(chain.from_iterable(subscriber_sets)):
            self.unsubscribe_all(connection)
            connection.drain_and_close()

    def unsubscribe_all(self, connection: ClientConnection) -> None:
        """Cancel all subscriptions of a client, without sending confirmations."""
        for kind, names in connection.subscriptions.items():
            for name in names:
                self._remove_subscriber(connection, kind, name)
        connection.subscriptions = {}

    def _subscribe(
        self, kind: SubscriptionKind, connection: ClientConnection, request: Request
    ) -> bytes | ErrorReply:
        """Execute SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE, confirming each channel or pattern."""
        rejection = check_patterns(request[1:]) if kind is SubscriptionKind.PATTERN else None
        if rejection is not None:
            return rejection
        subscribed = connection.subscriptions.get(kind, {})
        new_names = [name for name in dict.fromkeys(request[1:]) if name not in subscribed]
        globs = self._compile_patterns(new_names) if kind is SubscriptionKind.PATTERN else {}
        size_bytes = sum([_subscription_bytes(name, globs.get(name)) for name in new_names])
        if not connection.memory.try_add(StateKind.SUBSCRIPTIONS, size_bytes):
            return STATE_MEMORY_EXCEEDED
        for pattern, glob in globs.items():
            if pattern not in self._compiled_patterns:
                self._compiled_patterns[pattern] = glob
                self._pattern_cost_per_byte += glob.cost_per_byte
        connection.subscriptions[kind] = subscribed
        confirmations = []
        for name in request[1:]:
            subscribed[name] = None
            self.subscribers[kind].setdefault(name, {})[connection] = None
            confirmations.append(_encode_confirmation(connection, kind, "subscribe", name))
        return b"".join(confirmations)

    def _compile_patterns(self, patterns: list[bytes]) -> dict[bytes, Glob]:
        """Compile patterns, reusing those to which other clients already subscribe."""
        compiled = self._compiled_patterns
        return {pattern: compiled.get(pattern) or compile_glob(pattern) for pattern in patterns}

    def _unsubscribe(
        self, kind: SubscriptionKind, connection: ClientConnection, request: Request
    ) -> bytes:
        """Execute (P|S)UNSUBSCRIBE. Without arguments, cancel all subscriptions of that kind.

        As in Redis, a client without any such subscription gets one confirmation with a null name.
        """
        subscribed = connection.subscriptions.get(kind, {})
        names_to_cancel: tuple[bytes | None, ...] = request[1:] or tuple(subscribed) or (None,)
        confirmations = []
        for name in names_to_cancel:
            if name in subscribed:
                del subscribed[name]
                self._remove_subscriber(connection, kind, name)
            confirmations.append(_encode_confirmation(connection, kind, "unsubscribe", name))
        if not any(connection.subscriptions.values()):
            connection.subscriptions = {}
        return b"".join(confirmations)

    def _remove_subscriber(
        self, connection: ClientConnection, kind: SubscriptionKind, name: bytes
    ) -> None:
        """Remove a subscriber from a channel or pattern, and delete the name if it is unused."""
        subscribers = self.subscribers[kind][name]
        del subscribers[connection]
        glob = self._compiled_patterns[name] if kind is SubscriptionKind.PATTERN else None
        connection.memory.add(StateKind.SUBSCRIPTIONS, -_subscription_bytes(name, glob))
        if not subscribers:
            del self.subscribers[kind][name]
            if kind is SubscriptionKind.PATTERN:
                self._pattern_cost_per_byte -= self._compiled_patterns.pop(name).cost_per_byte

    def pubsub_reply(self, request: Request) -> Reply:
        """Build the reply to a PUBSUB subcommand, counting only this node's clients."""
        subcommand, args = request[1].upper(), request[2:]
        kind = (
            SubscriptionKind.SHARD if subcommand.startswith(b"SHARD") else SubscriptionKind.CHANNEL
        )
        match subcommand.removeprefix(b"SHARD"), args:
            case b"CHANNELS", () | (_,):
                return filter_by_glob(args[0] if args else b"*", self.subscribers[kind])
            case b"NUMSUB", _:
                counts = [(name, len(self.subscribers[kind].get(name, ()))) for name in args]
                return tuple([part for pair in counts for part in pair])
            case b"NUMPAT", () if kind is SubscriptionKind.CHANNEL:
                return len(self.subscribers[SubscriptionKind.PATTERN])
            case b"PATTERNS", () if kind is SubscriptionKind.CHANNEL:
                return tuple(self.subscribers[SubscriptionKind.PATTERN])
        return help_or_error(request)

    def check_invariants(self) -> None:
        """Assert that the clients and the tables agree about the subscriptions."""
        patterns = self._compiled_patterns
        assert patterns.keys() == self.subscribers[SubscriptionKind.PATTERN].keys(), (
            "exactly the patterns with subscribers are matched"
        )
        assert self._pattern_cost_per_byte == sum(
            [glob.cost_per_byte for glob in patterns.values()]
        ), "the cost of matching is that of these patterns"
        for kind, by_name in self.subscribers.items():
            for name, clients in by_name.items():
                assert clients, "a channel without subscribers is forgotten"
                assert all(name in client.subscriptions.get(kind, ()) for client in clients), (
                    "only subscribers get messages"
                )


def _subscription_bytes(name: bytes, glob: Glob | None) -> int:
    """Estimate the memory of one subscription, with its compiled pattern if it has one."""
    return _SUBSCRIPTION_BYTES + len(name) + (0 if glob is None else glob.size_bytes)


def _encode_confirmation(
    connection: ClientConnection, kind: SubscriptionKind, action: str, name: bytes | None
) -> bytes:
    """Encode the confirmation of a "subscribe" or "unsubscribe" `action`."""
    message = Push((f"{kind.value}{action}".encode(), name, _subscription_count(connection, kind)))
    return encode_reply(message, connection.protocol)


def _subscription_count(connection: ClientState, kind: SubscriptionKind) -> int:
    """Return the count for a confirmation. Shard channels are counted separately, as in Redis."""
    kinds = (
        (SubscriptionKind.SHARD,)
        if kind is SubscriptionKind.SHARD
        else (SubscriptionKind.CHANNEL, SubscriptionKind.PATTERN)
    )
    return sum([len(connection.subscriptions.get(counted_kind, ())) for counted_kind in kinds])


def _push_to_subscribers(
    subscribers: dict[ClientConnection, None], message: tuple[bytes, ...]
) -> int:
    """Push a message to each subscriber in its protocol version, and return their number."""
    if not subscribers:
        return 0
    encoded: dict[int, bytes] = {}  # by protocol version
    for connection in subscribers:
        protocol = connection.protocol
        if protocol not in encoded:
            encoded[protocol] = encode_reply(Push(message), protocol)
        connection.push(encoded[protocol])
    return len(subscribers)
