"""A connection of redis-py that reports a reset in the same way on every version of Python."""

from typing import Any

import redis.asyncio


class _CheckedConnection(redis.asyncio.Connection):
    """A connection that does not write to a closed transport."""

    async def send_packed_command(self, *arguments: Any, **options: Any) -> None:  # noqa: ANN401 - passed on
        if self._writer is not None and self._writer.is_closing():
            await self.disconnect(nowait=True)
            raise redis.ConnectionError("Connection closed by server.")
        await super().send_packed_command(*arguments, **options)


def detect_resets(client: redis.asyncio.Redis) -> None:
    """Make a new client raise `ConnectionError` if a connection was reset while it was idle.

    On Python 3.12, asyncio's `writelines` raises a `TypeError` then, which is not retried. TLS
    connections have another transport, and need no check.
    """
    pool = client.connection_pool
    if pool.connection_class is redis.asyncio.Connection:
        pool.connection_class = _CheckedConnection
