"""Stands before a real server, and breaks its clients' connections as if the server had died.

Commands and replies pass as they are. At a strike every connection breaks, and new ones are refused
for a moment; what the server had committed by then stays.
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
PROGRAM: Final = "a client"  # nothing else is known of a real one
SERVER: Final = "the server"
DOWN_S: Final = 0.1
_DELAY_MAX_S: Final = 2.0
_READ_BYTES: Final = 64 * 1024


def real_now_us() -> Micros:
    return time.monotonic_ns() // 1000


class RandomFaultTracker(CallTracker):
    """Something strikes at one call in so many, or its reply is late; the seed decides."""

    def __init__(self, note: Callable[[str, str], None], seed: int, every: int) -> None:
        super().__init__(real_now_us, note)
        self._rng = Random(seed)
        self._every = every

    def _start_call(self, line: ConnectionState, requests: Sequence[Request]) -> Call:
        call = super()._start_call(line, requests)
        if self._rng.randrange(self._every) == 0:
            moment = self._rng.choice(list(CallPhase))
            self._planned_faults.append(
                CallFault(call.program, call.name, call.nth, moment, "node")
            )
        return call

    @property
    def delay_s(self) -> float:
        is_late = self._rng.randrange(self._every) == 0
        return self._rng.uniform(0, _DELAY_MAX_S) if is_late else 0


class Proxy:
    def __init__(self, listen: Address, server: Address, calls: CallTracker) -> None:
        self.address = listen
        self._server = server
        self._calls = calls
        self._listener: asyncio.Server | None = None
        self._client_writers: dict[StreamWriter, None] = {}  # to clients

    async def start(self) -> None:
        """Listens; port 0 is any that is free, and `address` says which."""
        self._listener = await asyncio.start_server(self._serve, *self.address)
        self.address = self._listener.sockets[0].getsockname()[:2]

    def stop(self) -> None:
        """Breaks every connection, and refuses new ones."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        for client in self._client_writers:
            client.transport.abort()

    def _inject(self, strike: CallFault) -> None:
        if self._listener is not None:  # else it is gone already
            self.stop()
            where = f"{strike.call}, {strike.phase.value}"
            self._calls.record_event(SERVER, f"seems to die at {where}, and is back in a moment")
            loop = asyncio.get_running_loop()
            self._restart_timer = loop.call_later(DOWN_S, lambda: loop.create_task(self.start()))

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        self._client_writers[writer] = None
        line = ConnectionState(PROGRAM, SERVER)
        with suppress(OSError, asyncio.CancelledError):  # the latter by Ctrl-C
            replies, commands = await asyncio.open_connection(*self._server)
            back = asyncio.create_task(self._relay_replies(line, replies, writer))
            try:
                while data := await reader.read(_READ_BYTES):
                    if strike := self._calls.on_request_data(line, data):
                        self._inject(strike)
                        break
                    commands.write(data)
                    await commands.drain()
            finally:
                back.cancel()
                commands.close()
        self._calls.on_closed(line, "the connection has ended")
        self._client_writers.pop(writer, None)
        writer.close()

    async def _relay_replies(
        self, line: ConnectionState, reader: StreamReader, writer: StreamWriter
    ) -> None:
        with suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                if isinstance(self._calls, RandomFaultTracker) and (delay_s := self._calls.delay_s):
                    self._calls.record_event(SERVER, f"is silent for {delay_s:.1f} s")
                    await asyncio.sleep(delay_s)
                afterwards = None
                for strike in self._calls.on_reply_data(line, data):
                    if strike.phase is CallPhase.COMMITTED:
                        self._inject(strike)
                        return
                    afterwards = strike
                writer.write(data)
                await writer.drain()
                if afterwards is not None:
                    self._inject(afterwards)
        writer.close()
