"""The client of a cluster, for programs without asyncio.

Responsible for the beginning and the end of the connection; `leto_adapters.threads` knows the rest.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from leto_adapters.client.cluster import DEFAULT_TIMEOUT_S, Cluster, connect
from leto_adapters.threads import BlockingContext, BlockingProxy, LoopThread


@contextmanager
def connect_blocking(
    addresses: str | Sequence[str],
    *,
    name: str | None = None,
    patience_s: float = DEFAULT_TIMEOUT_S,
    **options: Any,  # noqa: ANN401 - redis-py's own
) -> Iterator[BlockingProxy[Cluster]]:
    """Connect to a cluster for as long as a block lasts; arguments and errors are those of `connect`."""
    loop = LoopThread(RuntimeError("the connection was closed"))
    try:
        with BlockingContext(
            connect(addresses, name=name, patience_s=patience_s, **options), loop
        ) as cluster:
            yield BlockingProxy(cluster, loop)
    finally:
        loop.close()
