"""A TCP proxy for a real server that breaks its clients' connections as if the server had died.

Commands and replies are relayed unchanged. A fault aborts every connection, and new ones are
refused for a moment. The server keeps whatever it had committed.
"""

import asyncio
import time
from asyncio import StreamReader, StreamWriter
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from leto.raft.types import Micros
from leto.resp import Request
from leto_sim.programs.calls import Call, CallFault, CallPhase, CallTracker, ConnectionState

Address = tuple[str, int]
PROGRAM: Final = "a client"  # the proxy cannot distinguish real clients
SERVER: Final = "the server"
DOWN_S: Final = 0.1
_DELAY_MAX_S: Final = 2.0
_READ_BYTES: Final = 64 * 1024


def real_now_us() -> Micros:
    return time.monotonic_ns() // 1000


class RandomFaultTracker(CallTracker):
    """A tracker that injects a fault into one call in `every`, and delays as many replies."""

    def __init__(self, log: Callable[[str, str], None], seed: int, every: int) -> None:
        super().__init__(real_now_us, log)
        self._rng = Random(seed)
        self._every = every

    def _start_call(self, connection: ConnectionState, requests: Sequence[Request]) -> Call:
        """Record a call, and with probability 1/`every` plan a server crash during it."""
        call = super()._start_call(connection, requests)
        if self._rng.randrange(self._every) == 0:
            phase = self._rng.choice(list(CallPhase))
            self._planned_faults.append(CallFault(call.program, call.name, call.nth, phase, "node"))
        return call

    @property
    def delay_s(self) -> float:
        """A newly drawn delay for the next reply, which is usually 0."""
        is_late = self._rng.randrange(self._every) == 0
        return self._rng.uniform(0, _DELAY_MAX_S) if is_late else 0


class Proxy:
    """A proxy from `listen` to `server`, which injects the faults that `calls` plans."""

    def __init__(self, listen: Address, server: Address, calls: CallTracker) -> None:
        self.address = listen
        self._server = server
        self._calls = calls
        self._listener: asyncio.Server | None = None
        self._client_writers: dict[StreamWriter, None] = {}  # used as an ordered set

    async def start(self) -> None:
        """Start listening. With port 0, a free port is chosen and stored in `address`."""
        self._listener = await asyncio.start_server(self._serve, *self.address)
        self.address = self._listener.sockets[0].getsockname()[:2]

    def stop(self) -> None:
        """Stop listening, and abort every client connection."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        for client in self._client_writers:
            client.transport.abort()

    def _inject(self, fault: CallFault) -> None:
        """Simulate a server crash: stop the proxy, and start it again after `DOWN_S`."""
        if self._listener is not None:  # otherwise it is already down
            self.stop()
            where = f"{fault.call}, {fault.phase.value}"
            self._calls.record_event(
                SERVER, f"appears to crash at {where}, and restarts shortly afterwards"
            )
            loop = asyncio.get_running_loop()
            self._restart_timer = loop.call_later(DOWN_S, lambda: loop.create_task(self.start()))

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Relay one client's requests to the server, until either closes or a fault is due."""
        self._client_writers[writer] = None
        connection = ConnectionState(PROGRAM, SERVER)
        with suppress(OSError, asyncio.CancelledError):  # Ctrl-C cancels the task
            server_reader, server_writer = await asyncio.open_connection(*self._server)
            reply_task = asyncio.create_task(self._relay_replies(connection, server_reader, writer))
            try:
                while data := await reader.read(_READ_BYTES):
                    if fault := self._calls.on_request_data(connection, data):
                        self._inject(fault)
                        break
                    server_writer.write(data)
                    await server_writer.drain()
            finally:
                reply_task.cancel()
                server_writer.close()
        self._calls.on_closed(connection, "the connection has ended")
        self._client_writers.pop(writer, None)
        writer.close()

    async def _relay_replies(
        self, connection: ConnectionState, reader: StreamReader, writer: StreamWriter
    ) -> None:
        """Relay the server's replies to a client, injecting the faults and delays that are due."""
        with suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                if isinstance(self._calls, RandomFaultTracker) and (delay_s := self._calls.delay_s):
                    self._calls.record_event(SERVER, f"does not respond for {delay_s:.1f} s")
                    await asyncio.sleep(delay_s)
                fault_after_reply = None
                for fault in self._calls.on_reply_data(connection, data):
                    if fault.phase is CallPhase.COMMITTED:
                        self._inject(fault)
                        return
                    fault_after_reply = fault
                writer.write(data)
                await writer.drain()
                if fault_after_reply is not None:
                    self._inject(fault_after_reply)
        writer.close()
