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
    DirtyKeys,
    KeyValueMachine,
    Kind,
    command_for,
    decode_requests,
    keys_with_flags,
    unwrap_envelope,
)
from leto.resp import RESP3, Push, Reply, Request, encode_reply
from leto.server.clients.connection_state import TrackingState
from leto.server.clients.connections import ClientConnection
from leto.server.runtime_config import RuntimeConfig
from leto.server.world import ConnectionId

_INVALIDATION_CHANNEL: Final = b"__redis__:invalidate"


@attrs.define(eq=False)
class ClientTracking:
    """The clients of this node that use tracking."""

    _runtime_config: RuntimeConfig
    _connected: Mapping[ConnectionId, ClientConnection]
    _machine: KeyValueMachine
    # Written by the state machine. The key None means that all keys were deleted.
    dirty_keys: DirtyKeys = attrs.field(factory=dict)
    clients: dict[ClientConnection, TrackingState] = attrs.field(factory=dict)
    _clients_by_key: dict[bytes, dict[ClientConnection, None]] = attrs.field(factory=dict)

    def info_fields(self) -> dict[str, int]:
        """The fields about tracking in INFO."""
        prefixes = {prefix for tracked in self.clients.values() for prefix in tracked.prefixes}
        return {
            "tracking_total_keys": len(self._clients_by_key),
            "tracking_total_items": sum(map(len, self._clients_by_key.values())),
            "tracking_total_prefixes": len(prefixes),
        }

    def enable(self, connection: ClientConnection, tracked: TrackingState) -> None:
        """Begin to tell a client of changes."""
        if not self.clients:
            self._machine.track_dirty_keys(self.dirty_keys)
        self.clients[connection] = connection.tracking = tracked

    def disable(self, connection: ClientConnection) -> None:
        """End tracking for a client."""
        tracked, connection.tracking = connection.tracking, None
        if tracked is None:
            return
        for key in tracked.keys:
            self._untrack_key(key, connection)
        del self.clients[connection]
        if not self.clients:
            self._machine.track_dirty_keys(None)
            self.dirty_keys.clear()

    # --- what clients read ------------------------------------------------------------

    def track_reads(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        """Remember the keys that a client has just read (invariant 1).

        The state machine only tells whether any script has read keys. So the router gives each
        script a slot of its own, and the scripts of one transaction are tracked all or none.
        """
        tracked = connection.tracking
        if tracked is None:
            return
        scripts_have_read = self._machine.pop_script_read_flag()
        for request in _commands_in(requests):
            command = command_for(request)
            if isinstance(command, Command) and (
                scripts_have_read if command.group == "scripting" else command.kind is Kind.READ
            ):
                for key, _ in keys_with_flags(command, request) or ():
                    tracked.keys[key] = None
                    self._clients_by_key.setdefault(key, {})[connection] = None
        self.enforce_key_limit()

    def enforce_key_limit(self) -> None:
        """Forget the keys that were read first, if there are too many (invariant 2)."""
        keys_max = self._runtime_config.tracked_keys_max
        while keys_max and len(self._clients_by_key) > keys_max:
            self._invalidate_key(next(iter(self._clients_by_key)), None)

    def _untrack_key(self, key: bytes, connection: ClientConnection) -> None:
        readers = self._clients_by_key[key]
        del readers[connection]
        if not readers:
            del self._clients_by_key[key]

    # --- what has changed --------------------------------------------------------------

    def send_invalidations(self, author: object) -> None:
        """Send messages about all noted changes; `author`: the connection of the client that has made them."""
        changed = list(self.dirty_keys)
        self.dirty_keys.clear()
        if None in changed:
            self._clients_by_key.clear()
            for connection, tracked in self.clients.items():
                tracked.keys.clear()
                self._send_invalidation(connection, tracked, None)
        keys = [key for key in changed if key is not None]
        for key in keys:
            if key in self._clients_by_key:
                self._invalidate_key(key, author)
        for connection, tracked in self.clients.items():
            if tracked.is_noloop and connection is author:
                continue
            for prefix in tracked.prefixes:
                fitting = tuple([key for key in keys if key.startswith(prefix)])
                if fitting:
                    self._send_invalidation(connection, tracked, fitting)

    def _invalidate_key(self, key: bytes, author: object) -> None:
        for connection in self._clients_by_key.pop(key):
            tracked = self.clients[connection]
            del tracked.keys[key]
            if not (tracked.is_noloop and connection is author):
                self._send_invalidation(connection, tracked, (key,))

    def _send_invalidation(
        self, connection: ClientConnection, tracked: TrackingState, keys: Reply
    ) -> None:
        """Tell a client that these keys have changed; None: all keys."""
        hearer: ClientConnection | None = connection
        if tracked.redirect_client_id:
            hearer = self._connected.get(ConnectionId(tracked.redirect_client_id))
        if hearer is None:
            tracked.is_redirect_broken = True
            if connection.protocol == RESP3:
                broken = Push((b"tracking-redir-broken", tracked.redirect_client_id))
                connection.push(encode_reply(broken, RESP3))
        elif hearer.protocol == RESP3:
            hearer.push(encode_reply(Push((b"invalidate", keys)), RESP3))
        elif tracked.redirect_client_id and hearer.subscriptions:
            hearer.push(encode_reply((b"message", _INVALIDATION_CHANNEL, keys), hearer.protocol))


def _commands_in(requests: Sequence[Request]) -> Iterator[Request]:
    """Yield the commands without their envelopes, including those inside transactions."""
    for request in requests:
        command = unwrap_envelope(request)
        if command[0] == TRANSACTION:
            yield from map(unwrap_envelope, decode_requests(command[2]))
        else:
            yield command
