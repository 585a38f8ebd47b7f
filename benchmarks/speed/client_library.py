"""Measure the processor time of Leto's client library, in the client and in three nodes.

Each operation is compared with the nearest one of redis-py, on the same nodes and on a redis-server
that syncs every write. Last, twenty workers wait at an empty queue, each with its own connection.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from operator import truediv
from pathlib import Path
from statistics import median
from typing import Final

import attrs
from redis.asyncio import Redis

from benchmarks.support import report
from benchmarks.support.client import HOST, number
from benchmarks.support.cluster import (
    Cluster,
    RedisServer,
    redis_server,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.processes import Failure, Program
from leto_adapters.client import Cluster as Connection
from leto_adapters.client import connect

type Operations = Mapping[str, Callable[[], Awaitable[object]]]

_SYSTEMS: Final = ("library", "redis-py on Leto", f"redis-py on {report.REDIS}")
_RECORD: Final = {"name": "a name", "mail": "a@mail.example", "plan": "free"}
_RECORDS: Final = {str(key): _RECORD for key in range(500)}
_CASES: Final = (  # the operation, the number of tasks, and how often each task repeats it
    *(("add", 1, 80), ("add", 50, 20), ("set", 50, 10), ("get", 1, 100), ("get", 50, 20)),
    *(("update of 500", 1, 10), ("items of 500", 1, 10), ("lock", 1, 30), ("lock", 20, 10)),
    *(("put and job", 1, 20), ("put and job", 20, 5)),
)
_IDLE_WORKERS: Final = 20
_IDLE_S: Final = 3


@attrs.frozen
class Costs:
    """The result of the benchmark."""

    times_s: Mapping[str, Mapping[str, Sequence[float]]]  # by case, system and round
    idle_entries_per_s: Sequence[float]  # by round
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return a table of the library's times and ratios, and the idle workers' log entries."""
        library, *peers = _SYSTEMS
        rows = [
            [
                case,
                f"{median(times_s[library]) * 1e6:.0f} µs",
                *(report.with_range([*map(truediv, times_s[library], times_s[p])]) for p in peers),
            ]
            for case, times_s in self.times_s.items()
        ]
        table = report.markdown_table(["", library, *(f"/ {peer}" for peer in peers)], rows)
        entries = report.with_range(self.idle_entries_per_s, "{:.1f}".format)
        return [*table, "", f"Log entries a second beside the idle workers: {entries}"]


def _own_lock_name() -> str:
    return f"lock:{id(asyncio.current_task())}"


def _library_operations(cluster: Connection) -> Operations:
    records, queue = cluster.dict("records", dict[str, str]), cluster.queue("mails", str)

    async def lock() -> None:
        async with cluster.lock(_own_lock_name()):
            pass

    async def take_job() -> None:
        async with queue.job():
            pass

    async def put_and_take_job() -> None:
        await queue.put("mail")
        await take_job()

    return {
        "add": cluster.counter("visits").add,
        "set": lambda: records.set("0", _RECORD),
        "get": lambda: records.get("0"),
        "update of 500": lambda: records.update(_RECORDS),
        "items of 500": records.items,
        "lock": lock,
        "put and job": put_and_take_job,
        "wait": take_job,
    }


def _plain_operations(client: Redis) -> Operations:
    async def get() -> object:
        return json.loads(await client.hget("hash", "0"))

    async def update() -> None:
        await client.hset("hash", mapping={key: json.dumps(each) for key, each in _RECORDS.items()})

    async def items() -> object:
        found = await client.hgetall("hash")
        return {key.decode(): json.loads(value) for key, value in found.items()}

    async def lock() -> None:
        async with client.lock(f"plain:{_own_lock_name()}", timeout=10):
            pass

    async def take_job() -> None:
        await client.lrem("taken", 1, await client.blmove("list", "taken", 0))

    async def put_and_take_job() -> None:
        await client.rpush("list", "mail")
        await take_job()

    return {
        "add": lambda: client.incr("counter"),
        "set": lambda: client.hset("hash", "0", json.dumps(_RECORD)),
        "get": get,
        "update of 500": update,
        "items of 500": items,
        "lock": lock,
        "put and job": put_and_take_job,
        "wait": take_job,
    }


@attrs.frozen
class _System:
    """A kind of client, with a connection for each idle worker, and the servers that it uses."""

    connections: Sequence[Operations]
    servers: Sequence[Program]

    async def time_operation(self, name: str, task_count: int, repeats: int) -> float:
        """Return the processor time of one operation, after a warm-up."""

        async def repeat(count: int) -> None:
            for _ in range(count):
                await self.connections[0][name]()

        await asyncio.gather(*(repeat(1) for _ in range(task_count)))
        before_s = self._used_s()
        await asyncio.gather(*(repeat(repeats) for _ in range(task_count)))
        return (self._used_s() - before_s) / (task_count * repeats)

    async def time_idle_workers(self, read_index: Callable[[], int]) -> tuple[float, float]:
        """Return the processor time and the log entries of one second."""
        workers = [asyncio.ensure_future(each["wait"]()) for each in self.connections]
        await asyncio.sleep(1)
        first_index, before_s = read_index(), self._used_s()
        await asyncio.sleep(_IDLE_S)
        used_s, entry_count = self._used_s() - before_s, read_index() - first_index
        if not all([worker.cancel() for worker in workers]):  # noqa: C419 - it cancels all
            raise Failure("a worker has stopped waiting")
        await asyncio.wait(workers)
        return used_s / _IDLE_S, entry_count / _IDLE_S

    def _used_s(self) -> float:
        return time.process_time() + sum(server.processor_s() for server in self.servers)


async def _measure_rounds(cluster: Cluster, redis: RedisServer, rounds: int) -> Costs:
    leader, nodes = cluster.leader, [node.program for node in cluster.nodes]
    times_s: dict[str, dict[str, list[float]]] = {}
    entries_per_s: list[float] = []

    def read_index() -> int:
        with leader.client() as client:
            return number(client.information("replication").get("master_repl_offset"))

    async with AsyncExitStack() as stack:

        async def open_all(new: Callable, wrap: Callable[..., Operations]) -> list[Operations]:
            return [wrap(await stack.enter_async_context(new())) for _ in range(_IDLE_WORKERS)]

        async def open_plain(port: int) -> list[Operations]:
            new = partial(Redis, host=HOST, port=port, socket_timeout=60)
            return await open_all(new, _plain_operations)

        library = await open_all(lambda: connect(f"{HOST}:{leader.port}"), _library_operations)
        systems = (
            _System(library, nodes),
            _System(await open_plain(leader.port), nodes),
            _System(await open_plain(redis.port), [redis.program]),
        )
        for name, system in [*zip(_SYSTEMS, systems, strict=True)] * rounds:
            row = {
                f"{operation}, tasks: {tasks}": await system.time_operation(operation, tasks, count)
                for operation, tasks, count in _CASES
            }
            row["a second of idle workers"], entries = await system.time_idle_workers(read_index)
            entries_per_s += [entries] if system is systems[0] else []
            for case, time_s in row.items():
                times_s.setdefault(case, {}).setdefault(name, []).append(time_s)
    return Costs(times_s, entries_per_s)


def measure(parent: Path | None, leto: Path | None, rounds: int) -> Costs:
    """Measure the imported library on nodes of the installation `leto`, or raise `Failure`."""
    if rounds < 1:
        raise Failure("there must be at least one round")
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, leto=leto) as cluster,
        redis_server(scratch) as redis,
    ):
        return asyncio.run(_measure_rounds(cluster, redis, rounds))


def main() -> int:
    """Parse the flags and measure."""
    flags = report.parser(__doc__)
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    report.add_leto_flag(flags)
    chosen = flags.parse_args()
    return report.run(
        lambda: measure(chosen.directory, chosen.leto, chosen.rounds),
        as_json=chosen.json,
        within_s=120 + 300 * max(chosen.rounds, 0),
    )


if __name__ == "__main__":
    sys.exit(main())
