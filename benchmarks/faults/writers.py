"""A redis-py client that writes every ten milliseconds. `clients` starts one of each kind.

It prints a line of JSON for each write: the start and end times, the number, and the error, if any.
Each client has its default settings, so its automatic retries can show up as duplicates in the
data.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import redis.asyncio.cluster
import redis.asyncio.sentinel
import redis.cluster
import redis.sentinel

from benchmarks.support.client import HOST

EVERY_S: Final = 0.01
PER_KEY: Final = 100  # writes per key, which keeps the values short

Write = Callable[..., object]


def key_of(name: str, number: int) -> str:
    """Return the key to which a writer appends this number."""
    return f"{name}:{number // PER_KEY}"


def _plain(ports: Sequence[int]) -> Write:
    return redis.Redis(HOST, ports[0]).execute_command


def _session(ports: Sequence[int]) -> Write:
    client = redis.Redis(HOST, ports[0])

    def send(*command: object) -> object:
        while True:
            try:
                return client.execute_command("SESSION", *command)
            except redis.ResponseError as error:
                if not str(error).startswith("UNKNOWN"):
                    raise

    session = send("REGISTER")
    numbers = iter(range(1, 1 << 60))

    def write(*command: str) -> object:
        number = next(numbers)
        return send("PERFORM", session, number, number, *command)

    return write


def _cluster(ports: Sequence[int]) -> Write:
    nodes = [redis.cluster.ClusterNode(HOST, port) for port in ports]
    return redis.cluster.RedisCluster(startup_nodes=nodes).execute_command


def _sentinel(ports: Sequence[int]) -> Write:
    sentinel = redis.sentinel.Sentinel([(HOST, port) for port in ports])
    return sentinel.master_for("mymaster").execute_command


def _asyncio_plain(ports: Sequence[int]) -> Write:
    return redis.asyncio.Redis(host=HOST, port=ports[0]).execute_command


def _asyncio_cluster(ports: Sequence[int]) -> Write:
    nodes = [redis.asyncio.cluster.ClusterNode(HOST, port) for port in ports]
    return redis.asyncio.cluster.RedisCluster(startup_nodes=nodes).execute_command


def _asyncio_sentinel(ports: Sequence[int]) -> Write:
    sentinel = redis.asyncio.sentinel.Sentinel([(HOST, port) for port in ports])
    return sentinel.master_for("mymaster").execute_command


CLIENTS: Final = {
    "redis-py Redis": _plain,
    "redis-py Redis, in a session": _session,
    "redis-py RedisCluster": _cluster,
    "redis-py Sentinel": _sentinel,
    "redis-py asyncio Redis": _asyncio_plain,
    "redis-py asyncio RedisCluster": _asyncio_cluster,
    "redis-py asyncio Sentinel": _asyncio_sentinel,
}


async def _work(name: str, write: Write) -> None:
    for number in range(1 << 60):
        began_s, error = time.time(), None
        try:
            reply = write("APPEND", key_of(name, number), f"{number} ")
            if isinstance(reply, Awaitable):
                await reply
        except (redis.RedisError, redis.RedisClusterException) as raised:
            error = f"{type(raised).__name__}: {raised}"
        sys.stdout.write(json.dumps([began_s, time.time(), number, error]) + "\n")
        sys.stdout.flush()
        await asyncio.sleep(EVERY_S)


async def _main() -> None:
    name, *ports = sys.argv[1:]
    await _work(name, CLIENTS[name]([int(port) for port in ports]))


if __name__ == "__main__":
    asyncio.run(_main())
