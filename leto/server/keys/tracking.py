"""CLIENT TRACKING: tells clients with a cache when a key that they have read changes.

Responsible for the keys that each client of this node has read, for the prefixes in which clients are interested, and for the
messages. The state machine notes changed keys only while a client of this node uses tracking. The databases of keys do
not matter, as in Redis.

Invariants:
    1. A key is remembered at the moment in which it is read, so no later change is missed.
    2. When this node forgets a key, it tells the client that the key has changed.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from leto.kv import (
    TRANSACTION,
    Command,
    KeyValueMachine,
    Kind,
    Noted,
    command_for,
    command_in,
    keys_with_flags,
    requests_in,
)
from leto.resp import RESP3, Push, Reply, Request, encode_reply
from leto.server.adjustable import Adjustable
from leto.server.clients.connections import ClientConnection
from leto.server.clients.session import Tracked
from leto.server.world import ConnectionId

_CHANNEL: Final = b"__redis__:invalidate"


@attrs.define(eq=False)
class Tracking:
    """The clients of this node that use tracking."""

    _adjustable: Adjustable
    _connected: Mapping[ConnectionId, ClientConnection]
    _machine: KeyValueMachine
    # Written by the state machine. The key None means that all keys were deleted.
    changed: Noted = attrs.field(factory=dict)
    clients: dict[ClientConnection, Tracked] = attrs.field(factory=dict)
    _readers: dict[bytes, dict[ClientConnection, None]] = attrs.field(factory=dict)

    def counts(self) -> dict[str, int]:
        """The fields about tracking in INFO."""
        prefixes = {prefix for tracked in self.clients.values() for prefix in tracked.prefixes}
        return {
            "tracking_total_keys": len(self._readers),
            "tracking_total_items": sum(map(len, self._readers.values())),
            "tracking_total_prefixes": len(prefixes),
        }

    def begin(self, connection: ClientConnection, tracked: Tracked) -> None:
        """Begin to tell a client of changes."""
        if not self.clients:
            self._machine.note_changes(self.changed)
        self.clients[connection] = connection.tracked = tracked

    def end(self, connection: ClientConnection) -> None:
        """End tracking for a client."""
        tracked, connection.tracked = connection.tracked, None
        if tracked is None:
            return
        for key in tracked.keys:
            self._forget(key, connection)
        del self.clients[connection]
        if not self.clients:
            self._machine.note_changes(None)
            self.changed.clear()

    # --- what clients read ------------------------------------------------------------

    def remember(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        """Remember the keys that a client has just read (invariant 1).

        The state machine only tells whether any script has read keys. So the router gives each
        script a slot of its own, and the scripts of one transaction are tracked all or none.
        """
        tracked = connection.tracked
        if tracked is None:
            return
        scripts_have_read = self._machine.take_script_reads()
        for request in _commands_in(requests):
            command = command_for(request)
            if isinstance(command, Command) and (
                scripts_have_read if command.group == "scripting" else command.kind is Kind.READ
            ):
                for key, _ in keys_with_flags(command, request) or ():
                    tracked.keys[key] = None
                    self._readers.setdefault(key, {})[connection] = None
        self.keep_bound()

    def keep_bound(self) -> None:
        """Forget the keys that were read first, if there are too many (invariant 2)."""
        keys_max = self._adjustable.tracked_keys_max
        while keys_max and len(self._readers) > keys_max:
            self._tell_readers(next(iter(self._readers)), None)

    def _forget(self, key: bytes, connection: ClientConnection) -> None:
        readers = self._readers[key]
        del readers[connection]
        if not readers:
            del self._readers[key]

    # --- what has changed --------------------------------------------------------------

    def tell(self, author: object) -> None:
        """Send messages about all noted changes; `author`: the connection of the client that has made them."""
        changed = list(self.changed)
        self.changed.clear()
        if None in changed:
            self._readers.clear()
            for connection, tracked in self.clients.items():
                tracked.keys.clear()
                self._send(connection, tracked, None)
        keys = [key for key in changed if key is not None]
        for key in keys:
            if key in self._readers:
                self._tell_readers(key, author)
        for connection, tracked in self.clients.items():
            if tracked.skips_own and connection is author:
                continue
            for prefix in tracked.prefixes:
                fitting = tuple([key for key in keys if key.startswith(prefix)])
                if fitting:
                    self._send(connection, tracked, fitting)

    def _tell_readers(self, key: bytes, author: object) -> None:
        for connection in self._readers.pop(key):
            tracked = self.clients[connection]
            del tracked.keys[key]
            if not (tracked.skips_own and connection is author):
                self._send(connection, tracked, (key,))

    def _send(self, connection: ClientConnection, tracked: Tracked, keys: Reply) -> None:
        """Tell a client that these keys have changed; None: all keys."""
        hearer: ClientConnection | None = connection
        if tracked.redirect:
            hearer = self._connected.get(ConnectionId(tracked.redirect))
        if hearer is None:
            tracked.is_broken = True
            if connection.protocol == RESP3:
                broken = Push((b"tracking-redir-broken", tracked.redirect))
                connection.push(encode_reply(broken, RESP3))
        elif hearer.protocol == RESP3:
            hearer.push(encode_reply(Push((b"invalidate", keys)), RESP3))
        elif tracked.redirect and hearer.subscriptions:
            hearer.push(encode_reply((b"message", _CHANNEL, keys), hearer.protocol))


def _commands_in(requests: Sequence[Request]) -> Iterator[Request]:
    """Yield the commands without their envelopes, including those inside transactions."""
    for request in requests:
        command = command_in(request)
        if command[0] == TRANSACTION:
            yield from map(command_in, requests_in(command[2]))
        else:
            yield command
