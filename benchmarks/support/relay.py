"""A TCP relay on the loopback interface that adds the delay of a network."""

import asyncio
import multiprocessing
import selectors
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial

from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports


@contextmanager
def delayed_ports(ports: Sequence[int], round_trip_ms: float) -> Iterator[Sequence[int]]:
    """Yield, for each port, one that leads to it with this additional round-trip time."""
    if not round_trip_ms:
        yield ports
        return
    entrances = [port for port in free_ports(2 * len(ports)) if port not in ports][: len(ports)]
    routes = dict(zip(entrances, ports, strict=True))
    process = multiprocessing.Process(target=_run, args=(routes, round_trip_ms / 2000))
    process.start()
    try:
        yield entrances
    finally:
        process.kill()
        process.join()


def _run(routes: dict[int, int], delay_s: float) -> None:
    loop = asyncio.SelectorEventLoop(selectors.SelectSelector())  # epoll rounds to milliseconds
    for entrance, port in routes.items():
        loop.run_until_complete(
            asyncio.start_server(partial(_relay, port, delay_s), HOST, entrance)
        )
    loop.run_forever()


async def _relay(
    port: int, delay_s: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with closing(writer), suppress(OSError):
        far_reader, far_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(_copy(reader, far_writer, delay_s), _copy(far_reader, writer, delay_s))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 18):
            asyncio.get_running_loop().call_later(delay_s, writer.write, data)
        await asyncio.sleep(delay_s)
