"""Measure the speed of a simulated redis-py program, in commands per CPU second.

One client increments a counter sequentially, against one simulated server and against three. For
comparison, it also runs on detangle. That simulator has no server, so a stub keeps the counter,
without a log, replication or checks.
"""

import asyncio
import sys
import time
from collections.abc import Callable, Sequence

import attrs
import detangle
import redis.asyncio

from benchmarks.support.report import parser, run, table
from leto.resp import RequestParser
from leto_sim.programs.world import World

WITHIN_S = 300
COMMANDS = 2_000
_PORT = 6379
_MANY = 1_000


@attrs.frozen(kw_only=True)
class Programs:
    """The commands per CPU second for each setup."""

    speeds: tuple[tuple[str, float], ...]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for each setup."""
        return table(
            ("", "commands/CPU s"), [(what, f"{speed:,.0f}") for what, speed in self.speeds]
        )


async def count(host: str) -> None:
    """Increment a counter `COMMANDS` times, and check each reply."""
    client = redis.asyncio.Redis(host=host, port=_PORT, protocol=2)
    for number in range(1, COMMANDS + 1):
        assert number == await client.incr("n"), "an increment was lost or repeated"
    await client.aclose()


def count_beside(nodes: int) -> None:
    """Run the client in Leto's simulator, against a cluster of this size."""

    async def test(world: World) -> None:
        program = await world.start(count, "leto")
        await world.quiet()
        assert program.error is None, "the client failed"

    World(nodes=nodes, keeps="always").run(test)


def count_on_detangle() -> None:
    """Run the client on detangle, against the stub server."""

    async def main() -> None:
        server = await asyncio.start_server(_serve, "server", _PORT)
        await count("server")
        server.close()

    config = detangle.SimConfig(max_steps=10_000_000, fail_on_callback_error=False)
    strategy = detangle.RandomWalk(1)
    strategy.start(0)
    failure = detangle.execute(main, config=config, strategy=strategy).failure
    if failure is not None:
        raise RuntimeError(failure.message)


async def _serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    requests, counted = RequestParser(), 0
    while data := await reader.read(1 << 16):
        requests.feed(data)
        for request in requests.take(_MANY):
            counted += request[0] == b"INCRBY"
            writer.write(b":%d\r\n" % counted if request[0] == b"INCRBY" else b"+OK\r\n")
        await writer.drain()
    writer.close()


def _speed(work: Callable[[], None]) -> float:
    work()  # warm up: imports and compilation happen only once
    began = time.process_time()
    work()
    return COMMANDS / (time.process_time() - began)


def measure() -> Programs:
    """Measure each setup sequentially, in this process."""
    return Programs(
        speeds=(
            ("Leto, one server", _speed(lambda: count_beside(1))),
            ("Leto, three servers", _speed(lambda: count_beside(3))),
            ("detangle 0.1.0, a counter for a server", _speed(count_on_detangle)),
        )
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    given = parser(__doc__).parse_args(arguments)
    return run(measure, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
