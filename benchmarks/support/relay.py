"""A TCP relay on the loopback interface that adds the delay of a network."""

import asyncio
import multiprocessing
import selectors
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

from benchmarks.support.client import HOST


@contextmanager
def delayed_ports(ports: Sequence[int], round_trip_ms: float) -> Iterator[Sequence[int]]:
    """Yield, for each port, one that leads to it with this additional round-trip time."""
    if not round_trip_ms:
        yield ports
        return
    with ExitStack() as stack:
        # They listen at once, so a client may connect before the other process has started.
        listeners = [stack.enter_context(_listen()) for _ in ports]
        routes = list(zip(listeners, ports, strict=True))
        process = multiprocessing.Process(target=_run, args=(routes, round_trip_ms / 2000))
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)
        yield [listener.getsockname()[1] for listener in listeners]


def _listen() -> socket.socket:
    listener = socket.socket(proto=socket.IPPROTO_TCP)  # without it, asyncio sets no `TCP_NODELAY`
    listener.bind((HOST, 0))
    listener.listen()
    return listener


def _run(routes: list[tuple[socket.socket, int]], delay_s: float) -> None:
    loop = asyncio.SelectorEventLoop(selectors.SelectSelector())  # epoll rounds to milliseconds
    for listener, port in routes:
        loop.run_until_complete(asyncio.start_server(partial(_relay, port, delay_s), sock=listener))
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
