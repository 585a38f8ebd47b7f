"""An asyncio event loop in virtual time, whose connections end at simulated servers.

It is asyncio's own loop but for what it waits with: `run_turn` runs what is due and returns, and
`process` calls it again when more is. What would leave the simulated world is refused by name.
"""

import ctypes
import re
import signal
import sys
from asyncio import (
    AbstractEventLoop,
    Future,
    Handle,
    Task,
    TimerHandle,
    all_tasks,
    events,
    transports,
)
from asyncio.base_events import BaseEventLoop
from asyncio.protocols import BaseProtocol, Protocol
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from itertools import count
from math import ceil
from socket import AF_INET, IPPROTO_TCP, SOCK_STREAM
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar, TypeVarTuple, cast

from leto.raft.types import Micros
from leto.server import world

if TYPE_CHECKING:
    from collections import deque
    from socket import AddressFamily, SocketKind

    from leto_sim.programs.fakes import Handler
    from leto_sim.programs.process import Process

_TURNS_TO_UNWIND: Final = 10
_EXIT_INTERRUPTED: Final = 130  # as shells have it
_BACKLOG_BYTES: Final = 64 * 1024  # asyncio's own high-water mark
ResultT = TypeVar("ResultT")
Arguments = TypeVarTuple("Arguments")
ProtocolT = TypeVar("ProtocolT", bound=BaseProtocol)

_REAL_IO_METHODS: Final = re.compile(
    "(add|connect|sock|subprocess)_|create_[^ft]|get(addr|name)info|send|start"
)
"""How the methods of a loop begin that reach the real world, unless `Loop` has them itself."""


class _Task(Task[Any]):
    """Hashed by its number: a set of tasks has the same order in every run."""

    def __init__(self, number: int, *arguments: Any, **options: Any) -> None:  # noqa: ANN401
        self._number = number
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number


class _Selector:
    """Waits for nothing: `Process` knows when the next turn is."""

    def select(self, _timeout: float | None) -> list[object]:
        return []

    def close(self) -> None: ...


class Loop(BaseEventLoop):
    if TYPE_CHECKING:  # asyncio's own, which every Python from 3.11 on has
        _ready: "deque[Handle]"
        _scheduled: list[TimerHandle]
        _asyncgen_firstiter_hook: Callable[..., None]
        _asyncgen_finalizer_hook: Callable[..., None]

        def _run_once(self) -> None: ...

    def __init__(self, process: "Process") -> None:
        super().__init__()
        self.dials: dict[world.DialId, tuple[Future[Transport], Callable[[], BaseProtocol]]] = {}
        self.connections: dict[world.ConnectionId, Transport] = {}
        self.signal_handlers: dict[int, Handle] = {}  # of signals
        self._process = process
        self._selector = _Selector()
        self._clock_resolution = 1e-6
        self._thread_id: int | None = None
        self._is_abandoned = False
        self._ids = count(1)
        self.set_task_factory(cast("Any", self._new_task))

    def time(self) -> float:
        return self._process.now_us / 1e6

    @property
    def deadline_us(self) -> Micros | None:
        """When there is something to do."""
        if self._ready:
            return 0
        return ceil(self._scheduled[0].when() * 1e6) if self._scheduled else None

    def run_turn(self) -> None:
        """Runs all that is ready or due by now, once."""
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)
        outer = events._get_running_loop()  # noqa: SLF001 - one host may start another's program
        self._thread_id = get_ident()  # `is_running` looks at it
        events._set_running_loop(self)  # noqa: SLF001
        try:
            self._run_once()
        finally:
            events._set_running_loop(outer)  # noqa: SLF001
            self._thread_id = None
            sys.set_asyncgen_hooks(*hooks)

    def abandon(self) -> None:
        """The program is killed: nothing of it runs again."""
        self._is_abandoned = True
        for handle in (*self._ready, *self._scheduled):
            handle.cancel()
        for task in all_tasks(self):
            _leak_task(task)

    def unwind(self) -> None:
        """Ends the tasks of a program that lives when its world ends, as `asyncio.run` does."""
        self.set_exception_handler(lambda _loop, _context: None)
        for _ in range(0 if self._is_abandoned else _TURNS_TO_UNWIND):
            pending = all_tasks(self)
            if not pending:
                break
            for task in sorted(pending, key=hash):
                task.cancel()
            self.run_turn()
        self.abandon()
        self.close()

    def on_fact(self, fact: world.Fact) -> None:
        match fact:
            case world.ConnectionDialled(dial=dial, connection=connection):
                dialled, new_protocol = self.dials.pop(dial)
                if dialled.done():  # the program has given up
                    self._process.close(connection, is_aborted=True)
                    return
                # At once: the connection may have ended already, which is the next thing to hear.
                transport = Transport(self._process, fact, cast("Protocol", new_protocol()))
                self.connections[connection] = transport
                transport.protocol.connection_made(transport)
                dialled.set_result(transport)
            case world.DialFailed(dial=dial, reason=reason, refused=refused):
                error = ConnectionRefusedError if refused else TimeoutError
                dialled, _ = self.dials.pop(dial)
                if not dialled.done():
                    dialled.set_exception(error(reason))
            case world.BytesReceived(connection=connection, data=data):
                if known := self.connections.get(connection):
                    known.protocol.data_received(data)
            case world.OutputBacklog(connection=connection, unsent_bytes=unsent_bytes):
                if known := self.connections.get(connection):
                    known.on_backlog(unsent_bytes)
            case world.ConnectionClosed(connection=connection, reason=reason):
                if known := self.connections.pop(connection, None):
                    known.on_closed(reason)
            case _:
                raise AssertionError(f"no such thing happens to a client: {fact}")

    async def create_connection(
        self,
        protocol_factory: Callable[[], ProtocolT],
        host: str | None = None,
        port: int | None = None,
        *,
        ssl: object = None,
        sock: object = None,
        **_options: object,
    ) -> "tuple[Transport, ProtocolT]":
        """Connects to the first of the name's addresses that accepts."""
        if ssl or sock is not None:
            self._process.fail_unsupported("TLS; use redis://" if ssl else "a real socket")
        error: OSError = ConnectionRefusedError(f"{host} has no address")
        for address in self._process.addresses_of(host or "localhost", port or 0):
            number, dialled = world.DialId(next(self._ids)), self.create_future()
            self.dials[number] = dialled, protocol_factory
            self._process.dial(number, address)
            try:
                transport = await dialled
            except OSError as failure:
                error = failure
                continue
            return transport, cast("ProtocolT", transport.protocol)
        raise error

    async def getaddrinfo(  # type: ignore[override]  # fewer types than the real one gives
        self,
        host: bytes | str | None,
        port: bytes | str | int | None,
        **_options: int,
    ) -> "list[tuple[AddressFamily, SocketKind, int, str, tuple[str, int]]]":
        """Each server that the name leads to, the best one first."""
        name = host.decode() if isinstance(host, bytes) else host
        addresses = self._process.addresses_of(name or "localhost", int(port or 0))
        return [(AF_INET, SOCK_STREAM, IPPROTO_TCP, "", _parse_address(one)) for one in addresses]

    def run_in_executor(  # type: ignore[override]  # a future, which is awaited all the same
        self,
        executor: object,  # noqa: ARG002 - asyncio's name
        func: Callable[..., ResultT],
        *args: Any,  # noqa: ANN401 - whatever the function takes
    ) -> Future[ResultT]:
        """Calls it at once, in this thread; the time that it sleeps passes for its caller alone."""
        future: Future[ResultT] = self.create_future()
        settle: Callable[[], None]
        with self._process.in_other_thread() as took_us:
            try:
                settle = partial(future.set_result, func(*args))
            except Exception as error:  # noqa: BLE001 - it is the caller's
                settle = partial(future.set_exception, error)
        self.call_later(took_us() / 1e6, _unless_cancelled, future, settle)
        return future

    async def shutdown_default_executor(
        self,
        timeout: float | None = None,  # noqa: ASYNC109 - asyncio's name
    ) -> None:
        """There is none."""

    def add_signal_handler(
        self, sig: int, callback: Callable[[*Arguments], object], *args: *Arguments
    ) -> None:
        self.signal_handlers[sig] = Handle(callback, args, self)

    def remove_signal_handler(self, sig: int) -> bool:
        return self.signal_handlers.pop(sig, None) is not None

    def set_signal(self, sig: int, handler: "Handler") -> None:
        """What `signal.signal` does."""
        if handler == signal.SIG_DFL:
            self.signal_handlers.pop(sig, None)
        elif callable(handler):
            self.signal_handlers[sig] = Handle(_call_signal_handler, (handler, sig), self)
        else:
            self.signal_handlers[sig] = Handle(lambda: None, (), self)  # SIG_IGN

    def deliver_signal(self, sig: int) -> bool:
        """Whether the program has a handler, which is called in its next turn."""
        if sig in self.signal_handlers:
            self._ready.append(self.signal_handlers[sig])
        return sig in self.signal_handlers

    def _process_events(self, event_list: object) -> None:
        """There are none: `on_fact` is called for each fact."""

    def _write_to_self(self) -> None:
        """`call_soon_threadsafe` comes from this very thread, so no thread has to be woken."""

    def _new_task(
        self,
        _loop: AbstractEventLoop,
        coro: Coroutine[Any, Any, ResultT] | Generator[Any, None, ResultT],
        **options: Any,  # noqa: ANN401 - they differ from Python to Python
    ) -> Task[ResultT]:
        number = next(self._ids)
        options["name"] = options.get("name") or f"Task-{number}"
        return _Task(number, coro, loop=self, **options)


def _unsupported_method(name: str) -> Callable[..., NoReturn]:
    def refuse(loop: Loop, *_arguments: object, **_options: object) -> NoReturn:
        loop._process.fail_unsupported(f"{name} of the event loop")  # noqa: SLF001 - it is a method

    return refuse


for _name in vars(AbstractEventLoop):
    if _REAL_IO_METHODS.match(_name) and _name not in vars(Loop):
        setattr(Loop, _name, _unsupported_method(_name))


class _Socket:
    """What clients ask of the socket below their connection; its options change nothing."""

    family = AF_INET
    type = SOCK_STREAM
    proto = IPPROTO_TCP

    def __init__(self, local: tuple[str, int], remote: tuple[str, int]) -> None:
        self._local = local
        self._remote = remote

    def getsockname(self) -> tuple[str, int]:
        return self._local

    def getpeername(self) -> tuple[str, int]:
        return self._remote

    def setsockopt(self, *_option: object) -> None: ...

    def getsockopt(self, *_option: object) -> int:
        return 0


class Transport(transports.Transport):
    def __init__(
        self, process: "Process", fact: world.ConnectionDialled, protocol: Protocol
    ) -> None:
        local, remote = _parse_address(fact.local), _parse_address(fact.remote)
        super().__init__({"sockname": local, "peername": remote, "socket": _Socket(local, remote)})
        self.protocol = protocol
        self._process = process
        self._connection = fact.connection
        self._is_closing = False
        self._unsent_bytes = 0

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closing:
            self._process.transmit(self._connection, bytes(data))

    def on_backlog(self, unsent_bytes: int) -> None:
        was_much, self._unsent_bytes = self._unsent_bytes > _BACKLOG_BYTES, unsent_bytes
        if was_much != (unsent_bytes > _BACKLOG_BYTES):
            (self.protocol.resume_writing if was_much else self.protocol.pause_writing)()

    def pause_reading(self) -> None:
        self._process.network.pause(self._process.sockets, self._connection)

    def resume_reading(self) -> None:
        self._process.network.resume(self._process.sockets, self._connection)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """The network has its own."""

    def get_write_buffer_size(self) -> int:
        return self._unsent_bytes

    def is_closing(self) -> bool:
        return self._is_closing

    def can_write_eof(self) -> bool:
        return False

    def close(self) -> None:
        self._close(is_aborted=False)

    def abort(self) -> None:
        self._close(is_aborted=True)

    def on_closed(self, reason: str) -> None:
        self._is_closing = True
        self.protocol.connection_lost(ConnectionResetError(reason) if "reset" in reason else None)

    def on_process_exit(self) -> None:
        """The process has ended: its protocol is not told."""
        self._is_closing = True

    def _close(self, *, is_aborted: bool) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._process.close(self._connection, is_aborted=is_aborted)


def _call_signal_handler(handler: Callable[[int, None], object], sig: int) -> None:
    """Calls it. A `KeyboardInterrupt` of its own ends the program, and not the test."""
    try:
        handler(sig, None)
    except KeyboardInterrupt:
        raise SystemExit(_EXIT_INTERRUPTED) from None


def _parse_address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    return host, int(port)


def _unless_cancelled(future: Future[Any], settle: Callable[[], None]) -> None:
    if not future.cancelled():
        settle()


def _leak_task(task: Task[object]) -> None:
    """Else Python ends its coroutine when nothing refers to it, and runs each `finally`."""
    if sys.implementation.name == "cpython":
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(task))
