"""The cluster client for programs that do not use asyncio.

The asyncio client runs on an event loop in a background thread; `leto_adapters.threads` turns its
coroutines into blocking calls.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any  # noqa: TID251 - only type checkers see that block

from leto_adapters.client.cluster import DEFAULT_TIMEOUT_S, Cluster, connect
from leto_adapters.threads import BlockingContext, BlockingProxy, LoopThread

if TYPE_CHECKING:
    from leto_adapters.client.primitives import Job, Queue

    class BlockingQueue[T](BlockingProxy[Queue[T]]):
        """The type of the proxy for a `Queue`."""

        def job(
            self, *, ttl_s: float = 30, timeout_s: float | None = None
        ) -> BlockingContext[Job[T]]:
            """Return a context manager that claims the next job; see `Queue.job`."""


class BlockingCluster(BlockingProxy[Cluster]):
    """The proxy for a `Cluster`."""

    if TYPE_CHECKING:  # at run time, `__getattr__` forwards these like any other

        def lock(
            self, name: str, *, ttl_s: float = 10, timeout_s: float | None = None
        ) -> BlockingContext[int]:
            """Return a context manager that holds a distributed lock; see `Cluster.lock`."""

        def lead(
            self, name: str, *, ttl_s: float = 10, timeout_s: float | None = None
        ) -> BlockingContext[int]:
            """Return a context manager that leads an election; see `Cluster.lead`."""

        def queue[T](self, name: str, kind: type[T]) -> "BlockingQueue[T]":
            """Return the job queue that is stored in the key `name`; see `Cluster.queue`."""


@contextmanager
def connect_blocking(
    addresses: str | Sequence[str],
    *,
    name: str | None = None,
    patience_s: float = DEFAULT_TIMEOUT_S,
    **options: Any,  # noqa: ANN401 - passed to redis-py
) -> Iterator[BlockingCluster]:
    """Connect to a cluster for the duration of a `with` block.

    Args:
        addresses: The nodes' client addresses (`host:port`), as a list or separated by commas.
        name: The name that `Cluster.leader` reports while this program leads. Defaults to the host
            name.
        patience_s: How long to retry a command before raising `NoAnswer`.
        **options: Passed to each `redis.asyncio.Redis`, for example `password` or `ssl`. Leto
            applies two of them itself: `max_connections` (default: 64) limits the commands that
            are under way, and `socket_timeout` (default: 5 s) the time of one attempt.

    Yields:
        A proxy for the `Cluster`. Its methods block instead of being awaited, and its locks and
        jobs are ordinary context managers.

    Raises:
        ValueError: An address is malformed.
    """
    loop = LoopThread(RuntimeError("the connection was closed"))
    with closing(loop):
        cluster = loop.open(connect(addresses, name=name, patience_s=patience_s, **options))
        yield BlockingCluster(cluster, loop)
