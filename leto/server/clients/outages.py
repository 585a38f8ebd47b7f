"""The closing of applications' connections while this node cannot serve.

Redis clients know two states: the server answers, or the connection breaks. Only a break makes them
reconnect, subscribe again and flush their caches, while an unknown error ends a worker. So a node
that holds requests (see `leto.server.log.availability`) behaves like a Redis that is down:

- It closes a connection in place of any error that means that a node or shard cannot serve.
- While it starts, it closes the connection of a login (see `leto.server.keys.routing`).
- In an outage, it closes the connections that wait for its log. New ones are closed at the next
  poll, which also keeps their clients from reconnecting in a tight loop.

`held_requests` tells applications from other clients. A connection that waits for
another shard is left to `leto.server.sharding.calls`, unless it is new: a client that reconnects
must not find a node that is half up. Celery exits if its keys work, but PUBLISH does not.

A follower with a full disk that holds no requests has a leader, but hears no news from it. After a
few seconds, its blocked clients get an error, and it closes subscribers and client-side caches.
In any other outage, a node that holds no requests keeps its connections, and has its clients empty
their caches instead.

Invariants:
    1. A held write is never sent to the log after either side has closed its connection.
    2. Operators, other nodes and subscribers of `+switch-master` stay connected once they have
       logged in.
"""

from collections.abc import Callable, Mapping, Sized
from typing import Final

from leto.raft.types import Micros
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log.availability import Availability
from leto.server.log.batches import WriteBatcher
from leto.server.log.errors import LOCAL_DISK_FULL
from leto.server.log.pending import PendingReply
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
        self._disk_space = host.disk_space
        self._full_since: Micros | None = None

    @property
    def _needs_polling(self) -> bool:
        return self._availability.may_hold_requests or not self._disk_space.has_space

    def start(self) -> None:
        """Start polling if necessary. Call this after the boot, and after each disk measurement."""
        if self._needs_polling and self._timer.deadline is None:
            self._timer.set_in(0)

    def close_if_client_has_left(self, client: ClientConnection) -> None:
        """Close a half-closed connection with a held request.

        A client that gives up looks the same, and is about to repeat its writes.
        """
        if client.has_input_ended and self._availability.is_holding and _has_held_request(client):
            client.close_for_outage(self._availability.find_obstacle())

    def _poll(self) -> None:
        """Measure how long the node has been unable to serve, and close connections accordingly."""
        if self._needs_polling:
            self._timer.set_in(_POLL_INTERVAL_US)
        if not self._availability.lacks_space_for_log:
            self._full_since = None
        elif self._full_since is None:
            self._full_since = self._turn.now
        if not self._availability.is_holding:
            self._unavailable_since, self._availability.served_at = None, self._turn.now
            self._end_waits_on_full_disk()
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

    def _end_waits_on_full_disk(self) -> None:
        """Tell the clients that wait for entries that none will come, if the disk stays full."""
        availability, full_since = self._availability, self._full_since
        if full_since is None or self._turn.now - full_since < availability.short_wait_us:
            return
        for client in list(self._connected.values()):
            if client.blocked is not None and client.blocked.waits_for_log:
                client.blocked.unblock(LOCAL_DISK_FULL)
            if availability.misses_entries and _expects_pushes(client) and not client.closing:
                client.drain_and_close()


class CacheOutageMonitor:
    """The poll that invalidates all client-side caches while a node misses the changes of keys.

    It repeats that every few seconds, because stale reads can fill the caches again.

    Args:
        clients: The clients that use CLIENT TRACKING. The poll runs only while there are any.
        invalidate_all: Tells them to empty their caches.
    """

    def __init__(
        self,
        host: Host,
        availability: Availability,
        clients: Sized,
        invalidate_all: Callable[[], None],
    ) -> None:
        self._turn = host.turn
        self._availability = availability
        self._clients = clients
        self._invalidate_all = invalidate_all
        self._timer = Timer(host.timers, self._poll)
        self._outdated_since: Micros | None = None

    def start(self) -> None:
        """Start polling if necessary. Call this when a client has enabled tracking."""
        if self._timer.deadline is None:
            self._outdated_since = None
            self._timer.set_in(_POLL_INTERVAL_US)

    def _poll(self) -> None:
        if len(self._clients) == 0:
            return
        self._timer.set_in(_POLL_INTERVAL_US)
        availability, now = self._availability, self._turn.now
        is_left_to_outage_monitor = availability.holds_requests or availability.lacks_space_for_log
        if is_left_to_outage_monitor or not availability.find_obstacle():
            self._outdated_since = None
        elif self._outdated_since is None:
            self._outdated_since = now
        elif now - self._outdated_since >= availability.short_wait_us:
            self._outdated_since = now
            self._invalidate_all()
