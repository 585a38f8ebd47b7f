"""A connection to a whole cluster, and what it gives.

Responsible for the nodes' addresses, and for the names of keys.
"""

import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Final, TypeVar

import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from leto.server.addresses import parse_partial_address
from leto.server.settings import CLIENT_PORT
from leto_adapters.client.primitives import Counter, LockContext, Queue, ReplicatedDict
from leto_adapters.client.session import Session
from leto_adapters.threads import Asynchronous

T = TypeVar("T")
DEFAULT_TIMEOUT_S: Final = 30.0
REPLY_TIMEOUT_S: Final = 5.0  # a node answers within four


class Cluster(Asynchronous):
    """What a program has of a cluster. Made by `connect`."""

    def __init__(self, session: Session, name: str) -> None:
        self._session = session
        self._name = name

    def counter(self, name: str) -> Counter:
        """A counter, in the key of that name."""
        return Counter(self._session, name)

    def dict(self, name: str, kind: type[T]) -> ReplicatedDict[T]:
        """A dict of such values, in the key of that name."""
        return ReplicatedDict(self._session, name, kind)

    def queue(self, name: str, kind: type[T]) -> Queue[T]:
        """A queue of such elements, in the key of that name and some that begin like it."""
        return Queue(self._session, name, kind)

    def lock(self, name: str, *, ttl_s: float = 10) -> AbstractAsyncContextManager[int]:
        """Hold a lock while a block runs; the block is given its token, greater than every one before.

        Args:
            name: of the lock; no other block holds one of that name meanwhile.
            ttl_s: how long others wait when the holder has died. While it lives, the lock is renewed;
                a block that could not renew it in time is cancelled, and ends with `LeaseLost`.
        """
        return LockContext(self._session, f"lock:{name}", ttl_s, self._name)

    def lead(self, name: str, *, ttl_s: float = 10) -> AbstractAsyncContextManager[int]:
        """Wait to be elected, and lead while a block runs; as a lock, of which `leader` tells the holder."""
        return LockContext(self._session, f"leader:{name}", ttl_s, self._name)

    async def leader(self, name: str) -> str | None:
        """The name of the program that leads."""
        holder: bytes | None = await self._session.read("HGET", f"leader:{name}", "holder")
        return None if holder is None else holder.decode()


@asynccontextmanager
async def connect(
    addresses: str | Sequence[str],
    *,
    name: str | None = None,
    patience_s: float = DEFAULT_TIMEOUT_S,
    **options: Any,  # noqa: ANN401 - redis-py's own
) -> AsyncGenerator[Cluster, None]:
    """Connect to a cluster for as long as a block lasts.

    Args:
        addresses: of its nodes' clients, `host:port`, in a list or with commas between them.
        name: of this program, which `leader` tells others; else that of the machine.
        patience_s: how long a command is sent again before it is a `NoAnswer`.
        options: for each `redis.asyncio.Redis`: `password`, `ssl` and so on.

    Raises:
        ValueError: what should be an address is none.
    """
    texts = addresses.split(",") if isinstance(addresses, str) else addresses
    nodes: list[redis.asyncio.Redis] = []
    for text in texts:
        address = parse_partial_address(text.strip(), CLIENT_PORT)
        if address is None or not address.host:
            raise ValueError(f"{text!r} is not an address of a node, such as 10.0.0.1:5379")
        usual: dict[str, Any] = {
            "socket_timeout": REPLY_TIMEOUT_S,
            "socket_connect_timeout": 1,
            "retry": Retry(NoBackoff(), 0),
        }
        nodes.append(redis.asyncio.Redis(host=address.host, port=address.port, **usual | options))
    session = Session(nodes, patience_s)
    try:
        yield Cluster(session, name or socket.gethostname())
    finally:
        await session.close()
