"""The client table of a key-value node, which adds reads, tracking, MONITOR and shard proxying."""

from collections.abc import Callable, Sequence

from leto.resp import Reply, Request
from leto.server.clients.client_table import ClientTable
from leto.server.clients.connections import ClientConnection
from leto.server.clients.outages import CacheOutageMonitor
from leto.server.clients.pubsub import PubSub
from leto.server.host.host import Host
from leto.server.keys.interceptors import Interceptors
from leto.server.keys.routing import Router
from leto.server.keys.tracking import ClientTracking
from leto.server.log.pending import PendingRead, PendingReply
from leto.server.runtime_config import RuntimeConfig
from leto.server.sharding.proxy import ShardProxy
from leto.server.world import ConnectionId


class KeyValueClientTable(ClientTable):
    """A `ClientTable` that passes requests through the `interceptors` to the router."""

    def __init__(
        self,
        host: Host,
        runtime_config: RuntimeConfig,
        connected: dict[ConnectionId, ClientConnection],
        router: Router,
        pubsub: PubSub,
        assign_default_user: Callable[[ClientConnection], None],
        interceptors: Interceptors,
        tracking: ClientTracking,
        proxy: ShardProxy,
    ) -> None:
        super().__init__(
            host, runtime_config, connected, router, pubsub, router.statistics, assign_default_user
        )
        self.interceptors = interceptors
        self.tracking = tracking
        self.cache_outages = CacheOutageMonitor(
            host, router.availability, tracking.clients, tracking.invalidate_all
        )
        self._router = router
        self._proxy = proxy

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Pass a connection's parsed requests through the interceptors to the router."""
        self.interceptors.serve(connection, requests)

    def execute_read(self, read: PendingRead, bytes_max: int) -> bool:
        """Execute a pending read; return False if it must still wait for the state machine."""
        return self._router.execute_read(read, bytes_max)

    def track_reads(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        """Record the keys that these requests have read, for CLIENT TRACKING."""
        self.tracking.track_reads(connection, requests)

    def try_proxy(
        self, connection: ClientConnection, pending: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Offer replies with errors to the shard proxy; return whether it resolves `pending`."""
        return self._proxy.try_handle_errors(connection, pending, replies)

    def unsubscribe(self, connection: ClientConnection) -> None:
        """Cancel the client's MONITOR, watches, tracking, proxy connections and subscriptions."""
        connection.unwatch_all()
        self.interceptors.stop_monitor(connection)
        self.tracking.disable(connection)
        self._proxy.forget(connection)
        super().unsubscribe(connection)
