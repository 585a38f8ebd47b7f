"""The connections of clients at a node that has keys and values: with client-side caches, MONITOR and CLIENT PAUSE."""

from collections.abc import Callable, Sequence

from leto.resp import Reply, Request
from leto.server.adjustable import Adjustable
from leto.server.clients.channels import Channels
from leto.server.clients.clients import Clients
from leto.server.clients.connections import ClientConnection
from leto.server.groups.passing import Passing
from leto.server.host.host import Host
from leto.server.keys.gate import Gate
from leto.server.keys.routing import Router
from leto.server.keys.tracking import Tracking
from leto.server.log.slots import ReadSlot, Slot
from leto.server.world import ConnectionId


class KeyClients(Clients):
    """The clients' connections, with `tracking` and the `gate` before the `router`."""

    def __init__(
        self,
        host: Host,
        adjustable: Adjustable,
        connected: dict[ConnectionId, ClientConnection],
        router: Router,
        channels: Channels,
        greet: Callable[[ClientConnection], None],
        gate: Gate,
        tracking: Tracking,
        passing: Passing,
    ) -> None:
        super().__init__(host, adjustable, connected, router, channels, router.statistics, greet)
        self.gate = gate
        self.tracking = tracking
        self._router = router
        self._passing = passing

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        self.gate.serve(connection, requests)

    def read(self, slot: ReadSlot, bytes_max: int) -> bool:
        return self._router.read(slot, bytes_max)

    def remember(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        self.tracking.remember(connection, requests)

    def passes_on(self, connection: ClientConnection, slot: Slot, replies: Sequence[Reply]) -> bool:
        return self._passing.take_refused(connection, slot, replies)

    def unsubscribe(self, connection: ClientConnection) -> None:
        self.gate.forget(connection)
        self.tracking.end(connection)
        self._passing.forget(connection)
        super().unsubscribe(connection)
