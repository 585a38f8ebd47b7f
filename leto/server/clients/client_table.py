"""The connections of all clients of this node.

Responsible for accepting connections, for sending the replies at the end of a turn, and for limiting the memory that clients
take with unanswered requests and unread replies. When they take too much, the client whose large request began last gets
an error. Small amounts are not counted, because `maxclients` limits their sum. `dispatcher` serves the requests.
"""

from collections.abc import Callable, Sequence
from typing import Final

from leto.resp import RESP2, Reply, Request, encode_reply
from leto.server.clients.client_modes import ClientMode
from leto.server.clients.connections import ClientConnection, ConnectionOwner
from leto.server.clients.dispatch import CommandDispatcher
from leto.server.clients.pubsub import PubSub
from leto.server.clients.statistics import Statistics
from leto.server.host.connection_table import Endpoint
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.pending import PendingRead, PendingReply
from leto.server.runtime_config import RuntimeConfig
from leto.server.settings import WriteMode
from leto.server.world import ConnectionAccepted, ConnectionId

_PROTOCOL_WARNING_INTERVAL_US: Final = 1_000_000
_MAXCLIENTS_WARNING_INTERVAL_US: Final = 60_000_000
_IDLE_CHECK_INTERVAL_US: Final = 1_000_000
_CLIENT_MODES: Final = {
    WriteMode.MOVED: ClientMode.CLUSTER,
    WriteMode.READONLY: ClientMode.SENTINEL,
}


class ClientTable(ConnectionOwner):
    """The clients' connections."""

    def __init__(
        self,
        host: Host,
        runtime_config: RuntimeConfig,
        connected: dict[ConnectionId, ClientConnection],
        dispatcher: CommandDispatcher,
        pubsub: PubSub,
        statistics: Statistics,
        assign_default_user: Callable[[ClientConnection], None],
    ) -> None:
        self.timers = host.timers
        self._turn = host.turn
        self.connection_table = host.connection_table
        self._limits = host.settings.limits
        self._runtime_config = runtime_config
        # The persona of new clients.
        self._default_client_mode = _CLIENT_MODES.get(host.settings.writes, ClientMode.PLAIN)
        self.connected = connected  # the oldest first; only this class changes it
        self.dispatcher = dispatcher
        self.pubsub = pubsub
        self.statistics = statistics
        self.assign_default_user = assign_default_user  # gives a new client its user
        self.buffered_bytes = 0
        self.memory_rejection_count = 0  # requests and replies for which there was no memory
        # The bytes held for each client; the client that began last is last.
        self._buffered_bytes_by_client: dict[ClientConnection, int] = {}
        # Sent in the turn `_sent_in_turn`: the world has not said yet how many of these bytes wait.
        self._sent_bytes = 0
        self._sent_in_turn = 0
        self._large_parse_turn = 0  # the turn
        self.flush_queue: list[ClientConnection] = []
        self._idle_timer = Timer(host.timers, self._close_idle)
        self._next_protocol_warning_at = 0
        self._next_maxclients_warning_at = 0

    def __len__(self) -> int:
        return len(self.connected)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Take in requests."""
        self.dispatcher.serve(connection, requests)

    def execute_read(self, slot: PendingRead, bytes_max: int) -> bool:  # noqa: ARG002 - see `ConnectionOwner`
        """Fill a read whose turn has come."""
        raise AssertionError("`leto.server.keys` alone has reads")

    def track_reads(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        """Tell the client when a key changes that these requests have read: only `leto.server.keys` has keys."""

    def try_proxy(
        self, connection: ClientConnection, slot: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Whether another group will answer: only `leto.server.keys` has groups."""
        del connection, slot, replies
        return False

    @property
    def largest_input_bytes(self) -> int:
        """The size of the largest incomplete request."""
        return max([client.input_buffer_bytes for client in self.connected.values()], default=0)

    @property
    def largest_output_bytes(self) -> int:
        """The most bytes of replies that a client has not read."""
        return max([client.unsent_bytes for client in self.connected.values()], default=0)

    @property
    def has_partial_reply(self) -> bool:
        """Whether a client has got a part of a long reply, but not all of it."""
        return any(client.has_partial_reply for client in self.connected.values())

    def accept(self, fact: ConnectionAccepted) -> Endpoint:
        """Make the connection of a new client."""
        self.statistics.accepted_count += 1
        connection = ClientConnection(fact, self, self._turn, self._limits)
        if len(self.connected) >= self._runtime_config.clients_max:
            self._reject_over_maxclients(connection)
            return connection
        connection.client_mode = self._default_client_mode
        self.assign_default_user(connection)
        self.connected[fact.connection] = connection
        self.schedule_idle_check()
        return connection

    def schedule_idle_check(self) -> None:
        """Begin to look for idle clients, if there is a time limit for them."""
        if self._runtime_config.idle_client_s and self._idle_timer.deadline is None:
            self._idle_timer.set_in(_IDLE_CHECK_INTERVAL_US)

    def on_input_ended(self, client: ConnectionId) -> None:
        """A client will send nothing more, but still reads."""
        connection = self.connected.get(client)
        if connection is not None:
            connection.on_input_ended()

    def flush(self) -> bool:
        """Send all replies that are ready; return whether there were any."""
        if not self.flush_queue:
            return False
        touched, self.flush_queue = self.flush_queue, []
        for connection in touched:
            connection.flush()
        return True

    # --- calls of the connections: see `ConnectionOwner` -----------------------------

    def remove(self, connection: ClientConnection) -> None:
        self.connected.pop(connection.id, None)
        self.set_buffered_bytes(connection, 0)
        self.unsubscribe(connection)

    def unsubscribe(self, connection: ClientConnection) -> None:
        """End all subscriptions of the client."""
        if connection.subscriptions:
            self.pubsub.unsubscribe_all(connection)

    def log_protocol_error(self, connection: ClientConnection, violation: str) -> None:
        """Log a client's violation of the protocol, at most once a second."""
        if self._turn.now >= self._next_protocol_warning_at:
            self._next_protocol_warning_at = self._turn.now + _PROTOCOL_WARNING_INTERVAL_US
            self._turn.warn(
                "client left the protocol", client=connection.remote_address, reason=violation
            )

    def disconnect(self, connection: ClientConnection, reason: str | None) -> None:
        if reason is not None:
            self._turn.warn("client dropped", client=connection.remote_address, reason=reason)
        connection.drop_pending()
        self.remove(connection)
        self.connection_table.close(connection.id, abort=reason is not None)

    def set_buffered_bytes(self, connection: ClientConnection, size_bytes: int) -> None:
        """Note how many bytes are held for a client. If all clients have too many, refuse the newest large request."""
        before = self._buffered_bytes_by_client.get(connection, 0)
        self.buffered_bytes += size_bytes - before
        if not size_bytes:
            self._buffered_bytes_by_client.pop(connection, None)
            return
        self._buffered_bytes_by_client[connection] = size_bytes
        if (
            size_bytes > before
            and self.buffered_bytes > self._memory_max_bytes
            and len(self._buffered_bytes_by_client) > 1
        ):
            newest = next(
                (
                    one
                    for one in reversed(self._buffered_bytes_by_client)
                    if one.is_receiving_large_request
                ),
                None,
            )
            if newest is not None:
                self.memory_rejection_count += 1
                newest.reject_large_request()

    def claim_large_parse(self) -> bool:
        """Whether a large request may be parsed in this turn: one a turn, so that other clients do not wait."""
        may_take, self._large_parse_turn = (
            self._large_parse_turn != self._turn.number,
            self._turn.number,
        )
        return may_take

    def reserve_reply_memory(self, reply_bytes: int) -> bool:
        """Whether there is memory for a large reply. One alone is always sent."""
        if self._sent_in_turn != self._turn.number:
            self._sent_in_turn, self._sent_bytes = self._turn.number, 0
        held_bytes = self.buffered_bytes + self._sent_bytes
        if held_bytes and held_bytes + reply_bytes > self._memory_max_bytes:
            self.memory_rejection_count += 1
            return False
        self._sent_bytes += reply_bytes
        return True

    # --- inside ------------------------------------------------------------------

    @property
    def _memory_max_bytes(self) -> int:
        return self._runtime_config.client_memory_max_bytes or 1 << 62

    def _reject_over_maxclients(self, connection: ClientConnection) -> None:
        """Refuse a client because there are too many; log that at most once a minute."""
        self.statistics.rejected_count += 1
        if self._turn.now >= self._next_maxclients_warning_at:
            self._next_maxclients_warning_at = self._turn.now + _MAXCLIENTS_WARNING_INTERVAL_US
            count = self._runtime_config.clients_max
            self._turn.warn(
                "clients are refused", client=connection.remote_address, maxclients=count
            )
        connection.push(encode_reply(errors.MAX_CLIENTS_REACHED, RESP2))
        connection.close_after_replies()

    def _close_idle(self) -> None:
        """Close connections that have been silent for too long, and do not wait for anything."""
        idle_us = self._runtime_config.idle_client_s * 1_000_000
        for connection in list(self.connected.values()) if idle_us else ():
            waits = connection.pending or connection.subscriptions or connection.is_monitoring
            if connection.idle_us > idle_us and connection.is_serving and not waits:
                self.disconnect(connection, None)
        if self.connected:
            self.schedule_idle_check()
