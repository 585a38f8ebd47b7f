"""How fast programs run beside simulated servers: commands of redis-py a CPU second.

One client counts, one command after the other: before one server, before three, and, since
no other simulator of asyncio has a server, before a few lines on detangle's loop that keep
one counter, and neither log, replicas nor checks.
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
    """Commands a CPU second, by where the server runs."""

    speeds: tuple[tuple[str, float], ...]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """A table."""
        return table(
            ("", "commands/CPU s"), [(what, f"{speed:,.0f}") for what, speed in self.speeds]
        )


async def count(host: str) -> None:
    """The program."""
    client = redis.asyncio.Redis(host=host, port=_PORT, protocol=2)
    for number in range(1, COMMANDS + 1):
        assert number == await client.incr("n"), "each is counted once"
    await client.aclose()


def count_beside(nodes: int) -> None:
    """The program in Leto's world."""

    async def test(world: World) -> None:
        program = await world.start(count, "leto")
        await world.quiet()
        assert program.error is None, "it has come to its end"

    World(nodes=nodes, keeps="always").run(test)


def count_on_detangle() -> None:
    """The program in detangle's, with a server of our own."""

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
    work()  # what is loaded and compiled once
    began = time.process_time()
    work()
    return COMMANDS / (time.process_time() - began)


def measure() -> Programs:
    """One after the other, in this process."""
    return Programs(
        speeds=(
            ("Leto, one server", _speed(lambda: count_beside(1))),
            ("Leto, three servers", _speed(lambda: count_beside(3))),
            ("detangle 0.1.0, a counter for a server", _speed(count_on_detangle)),
        )
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure and print."""
    given = parser(__doc__).parse_args(arguments)
    return run(measure, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
