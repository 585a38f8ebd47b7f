"""The closing of applications' connections while this node cannot serve.

Redis clients know two states: the server answers, or the connection breaks. Only a break makes them
reconnect, subscribe again and flush their caches, while an unknown error ends a worker. So a node
that holds requests (see `leto.server.log.availability`) behaves like a Redis that is down:

- It closes a connection in place of any error that means that a node or shard cannot serve.
- In an outage, it closes the connections that wait for its log. New ones are closed at the next
  poll, which also keeps their clients from reconnecting in a tight loop.

`held_requests` tells applications from other clients. A connection that waits for
another shard is left to `leto.server.sharding.calls`, unless it is new: a client that reconnects
must not find a node that is half up. Celery exits if its keys work, but PUBLISH does not.

Invariants:
    1. A held write is never sent to the log after either side has closed its connection.
    2. Operators, other nodes and subscribers of `+switch-master` stay connected.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.server.host.timers import Timer
from leto.server.log.pending import PendingReply

if TYPE_CHECKING:
    from collections.abc import Mapping

    from leto.raft.types import Micros
    from leto.server.clients.connections import ClientConnection
    from leto.server.host.host import Host
    from leto.server.log.availability import Availability
    from leto.server.log.batches import WriteBatcher
    from leto.server.world import ConnectionId

_POLL_INTERVAL_US: Final = 250_000


def _expects_pushes(client: ClientConnection) -> bool:
    """Return whether a client relies on messages or invalidations that come from the log."""
    names = [name for of_kind in client.subscriptions.values() for name in of_kind]
    # Sentinel clients subscribe to further events on the same connection, some with patterns.
    follows_leader = any(name.endswith(b"switch-master") for name in names)
    return client.tracking is not None or (bool(names) and not follows_leader)


def _has_held_request(client: ClientConnection) -> bool:
    for pending in client.pending:
        if isinstance(pending, PendingReply) and pending.waits_for_log and pending.is_held():
            return True
    return False


class OutageMonitor:
    """The poll that detects an outage, and closes the connections that wait for the log."""

    def __init__(
        self,
        host: Host,
        availability: Availability,
        batches: WriteBatcher,
        connected: Mapping[ConnectionId, ClientConnection],
    ) -> None:
        self._turn = host.turn
        self._availability = availability
        self._batches = batches
        self._connected = connected
        self._timer = Timer(host.timers, self._poll)
        self._unavailable_since: Micros | None = None

    def start(self) -> None:
        """Start polling if the settings need it. Call this when the node has booted."""
        if self._availability.may_hold_requests:
            self._timer.set_in(0)

    def close_if_client_has_left(self, client: ClientConnection) -> None:
        """Close a half-closed connection with a held request.

        A client that gives up looks the same, and is about to repeat its writes.
        """
        if client.has_input_ended and self._availability.is_holding and _has_held_request(client):
            client.close_for_outage(self._availability.find_obstacle())

    def _poll(self) -> None:
        """Measure how long the node has been unable to serve, and close connections accordingly."""
        self._timer.set_in(_POLL_INTERVAL_US)
        if not self._availability.is_holding:
            self._unavailable_since, self._availability.served_at = None, self._turn.now
            return
        if self._unavailable_since is None:
            self._unavailable_since = self._turn.now
        is_outage = self._turn.now - self._unavailable_since >= self._availability.outage_after_us
        self._batches.cancel_disconnected_writes()
        for client in list(self._connected.values()):
            if is_outage and (_expects_pushes(client) or _has_held_request(client)):
                client.close_for_outage(self._availability.find_obstacle())
            elif _has_held_request(client):
                client.watch_for_close()
                self.close_if_client_has_left(client)
