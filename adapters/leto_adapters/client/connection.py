"""Connections of redis-py that survive slow DNS and forks, and share a TLS context."""

import ssl
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import redis.asyncio

from leto.server.addresses import Address
from leto_adapters.forks import descriptor_of, keep_from_children
from leto_adapters.network.resolver import CannotResolve, Resolver


class _LenientTlsContext(redis.asyncio.connection.RedisSSLContext):
    """A TLS context that accepts a CA made by plain `openssl`, as the nodes do.

    redis-py 8.2 shares each context among all clients whose settings and class are equal. So this
    is a class of its own, which leaves the program's other clients as strict as they are.
    """

    __slots__ = ()

    def get(self) -> ssl.SSLContext:
        context = super().get()
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


def share_tls_context(client: redis.asyncio.Redis) -> None:
    """Let all connections of a new client use one TLS context, which accepts what the nodes do.

    Up to 8.1, redis-py loads the system's certificates for each connection. In a burst, that blocks
    the event loop for seconds, so that the connections time out.
    """
    pool = client.connection_pool
    context: redis.asyncio.connection.RedisSSLContext | None = None

    class Connection(redis.asyncio.SSLConnection):
        def __init__(self, **options: Any) -> None:  # noqa: ANN401 - passed on
            nonlocal context
            super().__init__(**options)
            self.ssl_context = context = context or self.ssl_context
            if ssl.VERIFY_X509_STRICT not in (options.get("ssl_include_verify_flags") or ()):
                context.__class__ = _LenientTlsContext

    if pool.connection_class is redis.asyncio.SSLConnection:
        pool.connection_class = Connection


class _PrivateConnection(redis.asyncio.connection.AbstractConnection):
    """A mixin for any connection, whose socket the child of a fork gives up."""

    def __init__(self, *arguments: Any, **options: Any) -> None:  # noqa: ANN401 - passed on
        super().__init__(*arguments, **options)
        keep_from_children(self, lambda connection: [descriptor_of(connection._writer)])  # noqa: SLF001


def keep_sockets_from_children(client: redis.asyncio.Redis) -> None:
    """Keep a forked child from closing the connections of a new client, or holding them open."""
    pool = client.connection_pool
    if not issubclass(pool.connection_class, _PrivateConnection):  # clients may share a pool
        pool.connection_class = type("Connection", (_PrivateConnection, pool.connection_class), {})


class _ResolvingConnection(redis.asyncio.Connection):
    """A mixin for plain and TLS connections, which looks up the host with a `Resolver`."""

    resolver: Resolver
    _ip_address = ""

    async def _connect(self) -> None:
        address = Address(self.host, self.port)
        try:
            hosts = await self.resolver.resolve(address, self.socket_connect_timeout)
        except CannotResolve as error:
            raise redis.ConnectionError(f"DNS: {error}") from error
        for host in hosts[:-1]:
            with suppress(OSError):
                return await self._connect_to(host)
        return await self._connect_to(hosts[-1])

    async def _connect_to(self, ip_address: str) -> None:
        self._ip_address = ip_address
        await super()._connect()  # type: ignore[no-untyped-call]  # untyped in redis-py

    def _connection_arguments(self) -> Mapping[str, Any]:
        arguments = {**super()._connection_arguments(), "host": self._ip_address}
        return arguments | {"server_hostname": self.host} if "ssl" in arguments else arguments


def use_resolver(client: redis.asyncio.Redis) -> None:
    """Let a new client connect even if each lookup takes longer than its connect timeout."""
    pool = client.connection_pool
    if issubclass(pool.connection_class, _ResolvingConnection):  # clients may share a pool
        return
    if issubclass(pool.connection_class, redis.asyncio.Connection):  # not a Unix socket
        bases = _ResolvingConnection, pool.connection_class
        pool.connection_class = type("Connection", bases, {"resolver": Resolver()})
