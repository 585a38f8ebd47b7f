"""An asyncio event loop that runs in virtual time and connects to simulated servers.

It is asyncio's own loop, except that it never blocks: `run_turn` runs the ready callbacks and
returns, and `process` calls it again when there is more work. Methods that would do real I/O raise
an error that names them.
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
_EXIT_INTERRUPTED: Final = 130  # the shell's exit code for SIGINT
_BACKLOG_BYTES: Final = 64 * 1024  # asyncio's default high-water mark
ResultT = TypeVar("ResultT")
Arguments = TypeVarTuple("Arguments")
ProtocolT = TypeVar("ProtocolT", bound=BaseProtocol)

_REAL_IO_METHODS: Final = re.compile(
    "(add|connect|sock|subprocess)_|create_[^ft]|get(addr|name)info|send|start"
)
"""The name prefixes of loop methods that do real I/O. They fail unless `Loop` overrides them."""


class _Task(Task[Any]):
    """A task hashed by a sequence number, so that sets of tasks have a deterministic order."""

    def __init__(self, task_id: int, *arguments: Any, **options: Any) -> None:  # noqa: ANN401
        self._number = task_id
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number


class _Selector:
    """A selector that never blocks, because `Process` schedules the loop's next turn."""

    def select(self, _timeout: float | None) -> list[object]:
        return []

    def close(self) -> None: ...


class Loop(BaseEventLoop):
    if TYPE_CHECKING:  # private attributes of asyncio, present since Python 3.11
        _ready: "deque[Handle]"
        _scheduled: list[TimerHandle]
        _asyncgen_firstiter_hook: Callable[..., None]
        _asyncgen_finalizer_hook: Callable[..., None]

        def _run_once(self) -> None: ...

    def __init__(self, process: "Process") -> None:
        super().__init__()
        self.dials: dict[world.DialId, tuple[Future[Transport], Callable[[], BaseProtocol]]] = {}
        self.connections: dict[world.ConnectionId, Transport] = {}
        self.signal_handlers: dict[int, Handle] = {}  # by signal number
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
        """The time of the next callback: 0 if one is ready, None if none is scheduled."""
        if self._ready:
            return 0
        return ceil(self._scheduled[0].when() * 1e6) if self._scheduled else None

    def run_turn(self) -> None:
        """Run one iteration of the loop: all callbacks that are ready or whose time has come."""
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)
        outer = events._get_running_loop()  # noqa: SLF001 - one program may start another
        self._thread_id = get_ident()  # read by `is_running`
        events._set_running_loop(self)  # noqa: SLF001
        try:
            self._run_once()
        finally:
            events._set_running_loop(outer)  # noqa: SLF001
            self._thread_id = None
            sys.set_asyncgen_hooks(*hooks)

    def abandon(self) -> None:
        """Drop all callbacks and tasks of a killed program, so that none of its code runs again."""
        self._is_abandoned = True
        for handle in (*self._ready, *self._scheduled):
            handle.cancel()
        for task in all_tasks(self):
            _leak_task(task)

    def unwind(self) -> None:
        """Cancel the remaining tasks and close the loop, as `asyncio.run` does at its end."""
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
        """Pass a network event to the connection attempt or the protocol that it concerns."""
        match fact:
            case world.ConnectionDialled(dial=dial, connection=connection):
                dial_future, new_protocol = self.dials.pop(dial)
                if dial_future.done():  # the program cancelled the attempt
                    self._process.close(connection, is_aborted=True)
                    return
                # Register it immediately, because the next fact may be that it has closed.
                transport = Transport(self._process, fact, cast("Protocol", new_protocol()))
                self.connections[connection] = transport
                transport.protocol.connection_made(transport)
                dial_future.set_result(transport)
            case world.DialFailed(dial=dial, reason=reason, refused=refused):
                error = ConnectionRefusedError if refused else TimeoutError
                dial_future, _ = self.dials.pop(dial)
                if not dial_future.done():
                    dial_future.set_exception(error(reason))
            case world.BytesReceived(connection=connection, data=data):
                if receiver := self.connections.get(connection):
                    receiver.protocol.data_received(data)
            case world.OutputBacklog(connection=connection, unsent_bytes=unsent_bytes):
                if receiver := self.connections.get(connection):
                    receiver.on_backlog(unsent_bytes)
            case world.ConnectionClosed(connection=connection, reason=reason):
                if receiver := self.connections.pop(connection, None):
                    receiver.on_closed(reason)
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
        """Try each address of `host` in order, and return the first connection that succeeds."""
        if ssl or sock is not None:
            self._process.fail_unsupported("TLS; use redis://" if ssl else "a real socket")
        error: OSError = ConnectionRefusedError(f"{host} has no address")
        for address in self._process.addresses_of(host or "localhost", port or 0):
            dial_id, dial_future = world.DialId(next(self._ids)), self.create_future()
            self.dials[dial_id] = dial_future, protocol_factory
            self._process.dial(dial_id, address)
            try:
                transport = await dial_future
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
        """Resolve a name to the addresses of simulated servers, with the leader first."""
        name = host.decode() if isinstance(host, bytes) else host
        addresses = self._process.addresses_of(name or "localhost", int(port or 0))
        return [
            (AF_INET, SOCK_STREAM, IPPROTO_TCP, "", _parse_address(address))
            for address in addresses
        ]

    def run_in_executor(  # type: ignore[override]  # a future, which is awaited all the same
        self,
        executor: object,  # noqa: ARG002 - the name is asyncio's
        func: Callable[..., ResultT],
        *args: Any,  # noqa: ANN401 - passed on to `func`
    ) -> Future[ResultT]:
        """Call `func` now in this thread; any time that it sleeps delays only the future."""
        future: Future[ResultT] = self.create_future()
        complete: Callable[[], None]
        with self._process.in_other_thread() as elapsed_us:
            try:
                complete = partial(future.set_result, func(*args))
            except Exception as error:  # noqa: BLE001 - raised again by the future
                complete = partial(future.set_exception, error)
        self.call_later(elapsed_us() / 1e6, _unless_cancelled, future, complete)
        return future

    async def shutdown_default_executor(
        self,
        timeout: float | None = None,  # noqa: ASYNC109 - the name is asyncio's
    ) -> None:
        """Do nothing, because this loop has no executor."""

    def add_signal_handler(
        self, sig: int, callback: Callable[[*Arguments], object], *args: *Arguments
    ) -> None:
        self.signal_handlers[sig] = Handle(callback, args, self)

    def remove_signal_handler(self, sig: int) -> bool:
        return self.signal_handlers.pop(sig, None) is not None

    def set_signal(self, sig: int, handler: "Handler") -> None:
        """Install a handler with the semantics of `signal.signal`."""
        if handler == signal.SIG_DFL:
            self.signal_handlers.pop(sig, None)
        elif callable(handler):
            self.signal_handlers[sig] = Handle(_call_signal_handler, (handler, sig), self)
        else:
            self.signal_handlers[sig] = Handle(lambda: None, (), self)  # SIG_IGN

    def deliver_signal(self, sig: int) -> bool:
        """Schedule the handler of a signal for the next turn; return whether there is one."""
        if sig in self.signal_handlers:
            self._ready.append(self.signal_handlers[sig])
        return sig in self.signal_handlers

    def _process_events(self, event_list: object) -> None:
        """Do nothing, because I/O events arrive through `on_fact`."""

    def _write_to_self(self) -> None:
        """Do nothing, because `call_soon_threadsafe` is only called from this thread."""

    def _new_task(
        self,
        _loop: AbstractEventLoop,
        coro: Coroutine[Any, Any, ResultT] | Generator[Any, None, ResultT],
        **options: Any,  # noqa: ANN401 - they depend on the Python version
    ) -> Task[ResultT]:
        task_id = next(self._ids)
        options["name"] = options.get("name") or f"Task-{task_id}"
        return _Task(task_id, coro, loop=self, **options)


def _unsupported_method(name: str) -> Callable[..., NoReturn]:
    """Return a replacement for the loop method `name` that fails the program."""

    def refuse(loop: Loop, *_arguments: object, **_options: object) -> NoReturn:
        loop._process.fail_unsupported(f"{name} of the event loop")  # noqa: SLF001 - becomes a Loop method

    return refuse


for _name in vars(AbstractEventLoop):
    if _REAL_IO_METHODS.match(_name) and _name not in vars(Loop):
        setattr(Loop, _name, _unsupported_method(_name))


class _Socket:
    """A stub for the socket that clients get from a transport. Socket options have no effect."""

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
    """An asyncio transport over a connection of the simulated network."""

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
        """Apply backpressure: pause or resume the protocol as the backlog crosses the limit."""
        was_over_limit, self._unsent_bytes = self._unsent_bytes > _BACKLOG_BYTES, unsent_bytes
        if was_over_limit != (unsent_bytes > _BACKLOG_BYTES):
            (self.protocol.resume_writing if was_over_limit else self.protocol.pause_writing)()

    def pause_reading(self) -> None:
        self._process.network.pause(self._process.sockets, self._connection)

    def resume_reading(self) -> None:
        self._process.network.resume(self._process.sockets, self._connection)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Ignore the limits; the high-water mark is fixed."""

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
        """Mark the transport as closed without notifying the protocol, whose process has ended."""
        self._is_closing = True

    def _close(self, *, is_aborted: bool) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._process.close(self._connection, is_aborted=is_aborted)


def _call_signal_handler(handler: Callable[[int, None], object], sig: int) -> None:
    """Call a signal handler. A `KeyboardInterrupt` from it ends the program, not the test."""
    try:
        handler(sig, None)
    except KeyboardInterrupt:
        raise SystemExit(_EXIT_INTERRUPTED) from None


def _parse_address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    return host, int(port)


def _unless_cancelled(future: Future[Any], complete: Callable[[], None]) -> None:
    if not future.cancelled():
        complete()


def _leak_task(task: Task[object]) -> None:
    """Keep a task alive forever, so that garbage collection never runs its `finally` blocks."""
    if sys.implementation.name == "cpython":
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(task))
