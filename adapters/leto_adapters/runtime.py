"""The driver: what a sans-IO program orders is done with asyncio, what happens is told to it.

Responsible for the contract at the top of `leto.server.world`, and for nothing else: no
rule of Raft and no command's meaning is here. What every command needs is done in `turns`:
pass the facts in, perform what comes back, look at the deadline. Here is what is seldom done:
connections come and go, the program stops. One connection is `connection`, files are `disk`.
"""

import asyncio
import contextlib
import itertools
import os
import resource
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeAlias, assert_never

from leto.server.world import (
    KEEPALIVE_S,
    Close,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    Dial,
    DialFailed,
    DialId,
    Fact,
    KeepAlive,
    LogLevel,
    LogLine,
    PauseReading,
    Port,
    ProcessUsage,
    ResumeReading,
    Started,
    Stop,
    StopRequested,
)
from leto_adapters import logs
from leto_adapters.certificates import Tls
from leto_adapters.connection import Connection, OpenedCallback
from leto_adapters.dialer import CannotConnect, connect
from leto_adapters.directory import DataDirectory
from leto_adapters.listening import BACKLOG
from leto_adapters.program import DrivenProgram
from leto_adapters.resources import memory_bytes
from leto_adapters.tls import AcceptedStream, HandshakeQueue
from leto_adapters.turns import RareOrder, TurnRunner

_ROUNDS_TO_CLOSE = 4  # accepted, made, told, closed
LINGERING_MAX = 64  # connections at a time that are kept for their clients to read the last words
DRAIN_TIMEOUT_S = 0.5  # for the last replies to leave, once the program has stopped

Listeners: TypeAlias = Mapping[Port, Sequence[socket.socket]]


class Runtime:
    """Runs one program on the running event loop, until the program says `Stop`.

    Args:
        program: what to run.
        directory: open and locked; the caller closes it afterwards.
        listeners: bound and listening sockets of each port; the runtime closes them.
        tls: what connections are encrypted with, if they are.
    """

    def __init__(
        self,
        program: DrivenProgram,
        directory: DataDirectory,
        listeners: Listeners,
        tls: Tls | None = None,
    ) -> None:
        self._directory = directory
        self._listeners = listeners
        self._tls = tls
        self._handshakes = HandshakeQueue()
        self._loop = asyncio.get_running_loop()
        self._stop_future: asyncio.Future[Stop] = self._loop.create_future()
        self._connections: dict[ConnectionId, Connection] = {}
        self._lingering: set[ConnectionId] = set()
        self._keepalive_s = KEEPALIVE_S
        self._connection_ended = asyncio.Event()
        self._has_closed = False
        self._connection_ids = map(ConnectionId, itertools.count(1))
        self._dials: dict[DialId, asyncio.Task[None]] = {}
        self._turns = TurnRunner(
            program,
            self._loop,
            directory.descriptor,
            connections=self._connections,
            perform=self._perform,
            fail=self._fail,
        )

    async def run(self) -> Stop:
        """Serve until the program stops; its last words are the result.

        Raises:
            Exception: the program, or this driver, is broken.
        """
        self._loop.set_exception_handler(self._on_unhandled)
        servers: list[asyncio.Server] = []
        try:
            self.post_fact(Started(self._directory.files()))
            for port, sockets in self._listeners.items():
                for sock in sockets:
                    server = await self._loop.create_server(
                        self._protocol_factory(port), sock=sock, backlog=BACKLOG
                    )
                    servers.append(server)
            return await self._stop_future
        finally:
            await self._stop_listening(servers)
            await self._close_everything()

    def request_stop(self, reason: str) -> None:
        """Tell the program that the operator wants it to stop."""
        self.post_fact(StopRequested(reason))

    def post_fact(self, fact: Fact) -> None:
        """Have the program take in a fact, with all else that happens in this round of the loop."""
        self._turns.post_fact(fact)

    # --- orders --------------------------------------------------------------------------

    def _perform(self, order: RareOrder) -> None:
        """Do what `Turns` does not."""
        match order:
            case Close(connection=ending, abort=False) if len(self._lingering) < LINGERING_MAX:
                if ending in self._connections:
                    self._lingering.add(ending)
                    self._connections[ending].linger()
            case PauseReading() | ResumeReading() | Close():
                connection = self._connections.get(order.connection)
                if connection is not None:
                    connection.perform(order)
            case Dial(dial=dial, address=address):
                self._dials[dial] = self._loop.create_task(self._dial(dial, address))
            case KeepAlive(after_s=after_s):
                self._keepalive_s = after_s
            case LogLine():
                logs.write(order)
            case Stop():
                self._turns.stop()
                self._stop_future.set_result(order)
            case _:
                assert_never(order)

    # --- connections ---------------------------------------------------------------------

    def _protocol_factory(self, port: Port) -> Callable[[], asyncio.Protocol]:
        """Make the connections that arrive at a port."""

        def opened(connection: Connection, local: str, remote: str) -> None:
            self._connections[connection.id] = connection
            self.post_fact(ConnectionAccepted(connection.id, port, local, remote))
            if self._has_closed:  # it was on its way in when the ports were closed
                connection.close(abort=True)

        def accept() -> Connection:
            return self._new_connection(opened, is_client=port is Port.CLIENT)

        tls = self._tls
        if tls is None:
            return accept
        return lambda: AcceptedStream(accept(), tls, port, self._handshakes)

    def _new_connection(self, opened: OpenedCallback, *, is_client: bool = False) -> Connection:
        return Connection(
            next(self._connection_ids),
            opened,
            self._on_connection_fact,
            keepalive_s=self._keepalive_s,
            is_client=is_client,
        )

    async def _dial(self, dial: DialId, address: str) -> None:
        """Open a connection; exactly one of `ConnectionDialled` and `DialFailed` is told."""

        def opened(connection: Connection, local: str, remote: str) -> None:
            del self._dials[dial]
            self._connections[connection.id] = connection
            self.post_fact(ConnectionDialled(dial, connection.id, local, remote))

        connection = self._new_connection(opened)
        try:
            await connect(address, lambda: connection, self._tls)
        except CannotConnect as failure:
            if self._dials.pop(dial, None) is not None:
                self.post_fact(DialFailed(dial, str(failure), refused=failure.refused))
            elif connection.id in self._connections:
                # The dial timed out as it succeeded: uvloop closes the connection silently.
                connection.close(abort=True)
                connection.connection_lost(failure)

    def _on_connection_fact(self, fact: Fact) -> None:
        if isinstance(fact, ConnectionClosed):
            if self._connections.pop(fact.connection, None) is None:
                return  # that has been told
            self._lingering.discard(fact.connection)
            self._connection_ended.set()
        self.post_fact(fact)

    # --- the end -------------------------------------------------------------------------

    def _fail(self, error: Exception) -> None:
        if not self._stop_future.done():
            self._turns.stop()
            self._stop_future.set_exception(error)

    def _on_unhandled(
        self, _loop: asyncio.AbstractEventLoop, context: Mapping[str, object]
    ) -> None:
        """Take what asyncio caught; the operating system's refusals are not a bug of ours."""
        error = context.get("exception")
        if isinstance(error, Exception) and not isinstance(error, OSError):
            self._fail(error)
        else:
            fields = (("message", str(context.get("message"))), ("error", str(error)))
            logs.write(LogLine(LogLevel.WARNING, "trouble with a connection", fields))

    async def _stop_listening(self, servers: Sequence[asyncio.Server]) -> None:
        """Close the ports, but only behind connections that have just come in.

        asyncio cannot make a connection of a closed server's, and forgets its socket.
        """
        for server in servers:
            for listening in server.sockets:
                self._loop.remove_reader(listening.fileno())
        await asyncio.sleep(0)
        for server in servers:
            server.close()

    async def _close_everything(self) -> None:
        """Let the last words leave, unless we are broken; then end connections and disk."""
        self._turns.stop()
        for task in list(self._dials.values()):
            task.cancel()
        stopped = (
            self._stop_future.done()
            and not self._stop_future.cancelled()
            and not self._stop_future.exception()
        )
        if stopped:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DRAIN_TIMEOUT_S):
                    await self._drain_connections()
        self._has_closed = True
        for connection in self._connections.values():
            connection.close(abort=True)
        self._turns.close_disk()
        # Sockets are closed in the loop's next rounds, and so are connections on their way in.
        for _ in range(_ROUNDS_TO_CLOSE):
            await asyncio.sleep(0)

    async def _drain_connections(self) -> None:
        for connection in self._connections.values():
            connection.close(abort=False)
        while self._connections:
            self._connection_ended.clear()
            await self._connection_ended.wait()


def process_use() -> ProcessUsage:
    """What the operating system says of this process; where it has no /proc, the memory's peak."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
        resident_bytes = pages * resource.getpagesize()
    except OSError:
        resident_bytes = used.ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    thread = resource.getrusage(getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF))
    return ProcessUsage(
        process_id=os.getpid(),
        resident_bytes=resident_bytes,
        user_us=int(used.ru_utime * 1_000_000),
        system_us=int(used.ru_stime * 1_000_000),
        memory_max_bytes=memory_bytes(),
        peak_bytes=max(resident_bytes, used.ru_maxrss * (1 if sys.platform == "darwin" else 1024)),
        own_user_us=int(thread.ru_utime * 1_000_000),
        own_system_us=int(thread.ru_stime * 1_000_000),
    )
