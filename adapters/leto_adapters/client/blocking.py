"""The cluster client for programs that do not use asyncio.

The asyncio client runs on an event loop in a background thread; `leto_adapters.threads` turns its
coroutines into blocking calls.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

from leto_adapters.client.cluster import DEFAULT_TIMEOUT_S, Cluster, connect
from leto_adapters.threads import BlockingProxy, LoopThread


@contextmanager
def connect_blocking(
    addresses: str | Sequence[str],
    *,
    name: str | None = None,
    patience_s: float = DEFAULT_TIMEOUT_S,
    **options: Any,  # noqa: ANN401 - passed to redis-py
) -> Iterator[BlockingProxy[Cluster]]:
    """Connect to a cluster for the duration of a `with` block.

    Args:
        addresses: The nodes' client addresses (`host:port`), as a list or separated by commas.
        name: The name that `Cluster.leader` reports while this program leads. Defaults to the host
            name.
        patience_s: How long to retry a command before raising `NoAnswer`.
        **options: Passed to each `redis.asyncio.Redis`, for example `password` or `ssl`.

    Yields:
        A proxy for the `Cluster`. Its methods block instead of being awaited, and its locks and
        jobs are ordinary context managers.

    Raises:
        ValueError: An address is malformed.
    """
    loop = LoopThread(RuntimeError("the connection was closed"))
    with closing(loop):
        cluster = loop.open(connect(addresses, name=name, patience_s=patience_s, **options))
        yield BlockingProxy(cluster, loop)
