"""The connections of all clients of this node.

Responsible for accepting connections, for sending the replies at the end of a turn, and for limiting the memory that clients
take with unanswered requests and unread replies. When they take too much, the client whose large request began last gets
an error. Small amounts are not counted, because `maxclients` limits their sum. `commands` serves the requests.
"""

from collections.abc import Callable, Sequence
from typing import Final

from leto.resp import RESP2, Reply, Request, encode_reply
from leto.server.adjustable import Adjustable
from leto.server.clients.channels import Channels
from leto.server.clients.commands import Commands
from leto.server.clients.connections import ClientConnection, ConnectionOwner
from leto.server.clients.personas import Persona
from leto.server.clients.statistics import Statistics
from leto.server.host.host import Host
from leto.server.host.switchboard import Endpoint
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.slots import ReadSlot, Slot
from leto.server.settings import WriteMode
from leto.server.world import ConnectionAccepted, ConnectionId

_WARNED_EVERY_US: Final = 1_000_000
_CROWDED_EVERY_US: Final = 60_000_000
_IDLE_LOOK_EVERY_US: Final = 1_000_000
_PERSONAS: Final = {WriteMode.MOVED: Persona.CLUSTER, WriteMode.READONLY: Persona.SENTINEL}


class Clients(ConnectionOwner):
    """The clients' connections."""

    def __init__(
        self,
        host: Host,
        adjustable: Adjustable,
        connected: dict[ConnectionId, ClientConnection],
        commands: Commands,
        channels: Channels,
        statistics: Statistics,
        greet: Callable[[ClientConnection], None],
    ) -> None:
        self.timers = host.timers
        self._turn = host.turn
        self.switchboard = host.switchboard
        self._limits = host.settings.limits
        self._adjustable = adjustable
        # The persona of new clients.
        self._persona = _PERSONAS.get(host.settings.writes, Persona.PLAIN)
        self.connected = connected  # the oldest first; only this class changes it
        self.commands = commands
        self.channels = channels
        self.statistics = statistics
        self.greet = greet  # gives a new client its user
        self.held_bytes = 0
        self.refused_count = 0  # requests and replies for which there was no memory
        # The bytes held for each client; the client that began last is last.
        self._held: dict[ClientConnection, int] = {}
        # Sent in the turn `_sent_in`: the world has not said yet how many of these bytes wait.
        self._sent_bytes = 0
        self._sent_in = 0
        self._took_much_in = 0  # the turn
        self.touched: list[ClientConnection] = []
        self._look_for_idle = Alarm(host.timers, self._close_idle)
        self._warn_at = 0
        self._warn_of_crowd_at = 0

    def __len__(self) -> int:
        return len(self.connected)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Take in requests."""
        self.commands.serve(connection, requests)

    def read(self, slot: ReadSlot, bytes_max: int) -> bool:  # noqa: ARG002 - see `ConnectionOwner`
        """Fill a read whose turn has come."""
        raise AssertionError("`leto.server.keys` alone has reads")

    def remember(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        """Tell the client when a key changes that these requests have read: only `leto.server.keys` has keys."""

    def passes_on(self, connection: ClientConnection, slot: Slot, replies: Sequence[Reply]) -> bool:  # noqa: ARG002 - see `ConnectionOwner`
        """Whether another group will answer: only `leto.server.keys` has groups."""
        return False

    @property
    def largest_input_bytes(self) -> int:
        """The size of the largest incomplete request."""
        return max([client.buffered_bytes for client in self.connected.values()], default=0)

    @property
    def largest_output_bytes(self) -> int:
        """The most bytes of replies that a client has not read."""
        return max([client.unsent_bytes for client in self.connected.values()], default=0)

    @property
    def is_amid_reply(self) -> bool:
        """Whether a client has got a part of a long reply, but not all of it."""
        return any(client.is_amid_reply for client in self.connected.values())

    def accept(self, fact: ConnectionAccepted) -> Endpoint:
        """Make the connection of a new client."""
        self.statistics.accepted_count += 1
        connection = ClientConnection(fact, self, self._turn, self._limits)
        if len(self.connected) >= self._adjustable.clients_max:
            self._turn_away(connection)
            return connection
        connection.persona = self._persona
        self.greet(connection)
        self.connected[fact.connection] = connection
        self.mind_the_idle()
        return connection

    def mind_the_idle(self) -> None:
        """Begin to look for idle clients, if there is a time limit for them."""
        if self._adjustable.idle_client_s and self._look_for_idle.at is None:
            self._look_for_idle.set_in(_IDLE_LOOK_EVERY_US)

    def input_ended(self, client: ConnectionId) -> None:
        """A client will send nothing more, but still reads."""
        connection = self.connected.get(client)
        if connection is not None:
            connection.input_ended()

    def flush(self) -> bool:
        """Send all replies that are ready; return whether there were any."""
        if not self.touched:
            return False
        touched, self.touched = self.touched, []
        for connection in touched:
            connection.flush()
        return True

    # --- calls of the connections: see `ConnectionOwner` -----------------------------

    def forget(self, connection: ClientConnection) -> None:
        self.connected.pop(connection.id, None)
        self.holds(connection, 0)
        self.unsubscribe(connection)

    def unsubscribe(self, connection: ClientConnection) -> None:
        """End all subscriptions of the client."""
        if connection.subscriptions:
            self.channels.forget(connection)

    def warn_of(self, connection: ClientConnection, violation: str) -> None:
        """Log a client's violation of the protocol, at most once a second."""
        if self._turn.now >= self._warn_at:
            self._warn_at = self._turn.now + _WARNED_EVERY_US
            self._turn.warn("client left the protocol", client=connection.remote, reason=violation)

    def hang_up(self, connection: ClientConnection, reason: str | None) -> None:
        if reason is not None:
            self._turn.warn("client dropped", client=connection.remote, reason=reason)
        connection.abandon()
        self.forget(connection)
        self.switchboard.close(connection.id, abort=reason is not None)

    def holds(self, connection: ClientConnection, size_bytes: int) -> None:
        """Note how many bytes are held for a client. If all clients have too many, refuse the newest large request."""
        before = self._held.get(connection, 0)
        self.held_bytes += size_bytes - before
        if not size_bytes:
            self._held.pop(connection, None)
            return
        self._held[connection] = size_bytes
        if size_bytes > before and self.held_bytes > self._max_bytes and len(self._held) > 1:
            newest = next((one for one in reversed(self._held) if one.is_receiving_much), None)
            if newest is not None:
                self.refused_count += 1
                newest.give_up_request()

    def may_take_much(self) -> bool:
        """Whether a large request may be parsed in this turn: one a turn, so that other clients do not wait."""
        may_take, self._took_much_in = self._took_much_in != self._turn.number, self._turn.number
        return may_take

    def has_room_for(self, reply_bytes: int) -> bool:
        """Whether there is memory for a large reply. One alone is always sent."""
        if self._sent_in != self._turn.number:
            self._sent_in, self._sent_bytes = self._turn.number, 0
        held_bytes = self.held_bytes + self._sent_bytes
        if held_bytes and held_bytes + reply_bytes > self._max_bytes:
            self.refused_count += 1
            return False
        self._sent_bytes += reply_bytes
        return True

    # --- inside ------------------------------------------------------------------

    @property
    def _max_bytes(self) -> int:
        return self._adjustable.client_memory_max_bytes or 1 << 62

    def _turn_away(self, connection: ClientConnection) -> None:
        """Refuse a client because there are too many; log that at most once a minute."""
        self.statistics.rejected_count += 1
        if self._turn.now >= self._warn_of_crowd_at:
            self._warn_of_crowd_at = self._turn.now + _CROWDED_EVERY_US
            count = self._adjustable.clients_max
            self._turn.warn("clients are refused", client=connection.remote, maxclients=count)
        connection.push(encode_reply(errors.CROWDED, RESP2))
        connection.leave()

    def _close_idle(self) -> None:
        """Close connections that have been silent for too long, and do not wait for anything."""
        idle_us = self._adjustable.idle_client_s * 1_000_000
        for connection in list(self.connected.values()) if idle_us else ():
            waits = connection.owed or connection.subscriptions or connection.is_monitoring
            if connection.idle_us > idle_us and connection.is_serving and not waits:
                self.hang_up(connection, None)
        if self.connected:
            self.mind_the_idle()
