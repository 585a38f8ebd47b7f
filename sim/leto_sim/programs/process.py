"""One incarnation of a program on a simulated host, with its event loop, sockets and clock.

When the program has work, it gets a turn: one iteration of its event loop. A turn takes no
simulated time unless the program calls `time.sleep`. The next turn starts slightly later, so that
time advances even if the program busy-waits.
"""

import signal
from asyncio import CancelledError, Task
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import contextmanager, nullcontext
from random import Random
from typing import Any, Final, NoReturn, Protocol

from leto.raft.types import Micros
from leto.server import world
from leto_sim.programs.fakes import Handler, OutsideTheWorld, run_as
from leto_sim.programs.loop import Loop
from leto_sim.programs.module_isolation import IsolatedModules
from leto_sim.programs.servers import Servers
from leto_sim.server_level.network import Sockets
from leto_sim.server_level.process import FIRST_UNIX_MS

TURN_US: Final = 10


class TrafficObserver(Protocol):
    """An observer of the traffic between programs and servers, which may inject faults."""

    def on_send(self, process: "Process", connection: world.ConnectionId, data: bytes) -> None: ...

    def on_fact(self, process: "Process", fact: world.Fact) -> bool:
        """Observe an incoming network event; return whether to deliver it to the program."""

    def after_turn(self, process: "Process") -> None:
        """Observe the end of a turn in which the program handled network events."""


class Process:
    """A simulated process that runs one asyncio program in turns."""

    def __init__(
        self, name: str, host: str, servers: Servers, observer: TrafficObserver, rng: Random
    ) -> None:
        self.name = name
        self.rng = rng
        # The test is not isolated.
        self.isolation: IsolatedModules | nullcontext[None] = nullcontext()
        self.turn_us: Micros = TURN_US
        self.is_paused = False
        self.has_ended = False
        self._is_killed = False
        self.unsupported_uses: list[str] = []  # the unsupported operations that it attempted
        self.network = servers.network
        self.sockets = Sockets(host, self.deliver)
        self.loop = Loop(self)
        self._main: Task[object] | None = None
        self._exit: SystemExit | None = None
        self._signals: dict[int, Handler] = {}
        self._on_end: Callable[[object, BaseException | None], None] = lambda _result, _error: None
        self._servers = servers
        self._observer = observer
        self._scheduler = servers.scheduler
        self._facts: list[world.Fact] = []  # network events since the last turn
        self._next_turn: Micros | None = None
        self._free_at: Micros = 0  # the earliest time of the next turn
        self._slept_us: Micros = 0  # time slept in the current turn
        self._delayed_sends: list[Callable[[], None]] = []  # sends delayed by a pause

    # --- Lifecycle ---

    def start(
        self,
        main: Callable[[], Coroutine[Any, Any, object]],
        on_end: Callable[[object, BaseException | None], None],
    ) -> None:
        """Run `main` as the main task. Unless it is killed, `on_end` gets its result or error."""
        self._on_end = on_end
        with run_as(self):
            self._main = self.loop.create_task(main())
        self.schedule_turn()

    def deliver(self, fact: world.Fact) -> None:
        """Queue a network event for the next turn, unless the observer drops it."""
        if not self.has_ended and self._observer.on_fact(self, fact) and not self.has_ended:
            self._facts.append(fact)
            self.schedule_turn()

    def schedule_turn(self) -> None:
        """Schedule the next turn for the earliest time at which the program has work."""
        turn_at = 0 if self._facts else self.loop.deadline_us
        if turn_at is None or self.is_paused or self.has_ended:
            return
        turn_at = max(turn_at, self._free_at, self._scheduler.now)
        if self._next_turn is None or turn_at < self._next_turn:
            self._next_turn = turn_at
            self._scheduler.at(turn_at, self._run_turn, turn_at)

    def _run_turn(self, turn_at: Micros) -> None:
        """Run one iteration of the event loop with the queued network events."""
        if turn_at != self._next_turn or self.has_ended:
            return  # superseded by an earlier turn
        self._next_turn = None
        if self.is_paused:
            return
        facts, self._facts = self._facts, []
        with run_as(self):
            for fact in facts:
                self.loop.call_soon(self.loop.on_fact, fact)
            try:
                self.loop.run_turn()
            except SystemExit as exit_request:
                self._exit = exit_request
                if self._main is not None:  # like `asyncio.run`, let `finally` blocks run
                    self._main.cancel()
        self._free_at = self._scheduler.now + self._slept_us + self.turn_us
        self._slept_us = 0
        if facts:
            self._observer.after_turn(self)
        if self._is_main_done:
            self._finish()
        self.schedule_turn()

    @property
    def _is_main_done(self) -> bool:
        return self._main is not None and self._main.done()

    def _finish(self) -> None:
        """Exit the process, and report the main task's result or error to `_on_end`."""
        if self.has_ended or self._main is None:
            return  # killed during this turn
        result: object = None
        error: BaseException | None = self._exit
        if error is None:
            error = CancelledError() if self._main.cancelled() else self._main.exception()
        if isinstance(error, SystemExit) and not error.code:
            error = None
        elif error is None:
            result = self._main.result()
        self.exit()
        self._on_end(result, error)

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        sends, self._delayed_sends = self._delayed_sends, []
        for send in sends:
            send()
        self.schedule_turn()

    def kill(self) -> None:
        """Kill the process: its connections break, and not even its `finally` blocks run."""
        if not self.has_ended:
            self._is_killed = True
            self.exit()
            self.loop.abandon()

    def exit(self) -> None:
        """End the process and close its connections, as the operating system would."""
        self.has_ended = True
        for transport in self.loop.connections.values():
            transport.on_process_exit()
        self.network.end_process(self.sockets, self.rng)

    def release(self) -> None:
        """Free the process at the end of the simulation, cancelling its tasks if not killed."""
        if not self.has_ended:
            self.exit()
        with run_as(self):
            self.loop.unwind()
        if isinstance(self.isolation, IsolatedModules) and self._is_killed:
            self.isolation.clear_modules()
        # A killed program's tasks are leaked, and must not keep the entire simulation alive.
        vars(self).clear()

    def deliver_signal(self, number: int) -> bool:
        """Deliver a signal from outside the program; return whether it has a handler for it."""
        with run_as(self):
            is_handled = self.loop.deliver_signal(number)
        self.schedule_turn()
        return is_handled

    def raise_signal(self, number: int) -> None:
        if not self.loop.deliver_signal(number):
            raise SystemExit(-number)

    def set_signal(self, number: int, handler: Handler) -> Handler:
        """Implement `signal.signal`: set the program's handler and return the previous one."""
        before = self.get_signal(number)
        self._signals[number] = handler
        self.loop.set_signal(number, handler)
        return before

    def get_signal(self, number: int) -> Handler:
        is_ctrl_c = number == signal.SIGINT
        return self._signals.get(
            number, signal.default_int_handler if is_ctrl_c else signal.SIG_DFL
        )

    @property
    def idle_since(self) -> Micros:
        """The time since which the program has been idle; the present if it has a timer pending."""
        return self._free_at if self.loop.deadline_us is None else self._scheduler.now

    # --- Services for the event loop and the fakes ---

    @property
    def now_us(self) -> Micros:
        return self._scheduler.now + self._slept_us

    @property
    def unix_us(self) -> Micros:
        return FIRST_UNIX_MS * 1000 + self.now_us

    def sleep(self, for_us: Micros) -> None:
        """Simulate a blocking sleep by advancing the program's clock for the rest of this turn."""
        self._slept_us += max(0, for_us)

    @contextmanager
    def in_other_thread(self) -> Generator[Callable[[], Micros]]:
        """Simulate another thread, whose sleeps in this block do not delay the program.

        Yields a function that returns, after the block, how long the block slept.
        """
        before = self._slept_us
        yield lambda: took_us
        took_us, self._slept_us = self._slept_us - before, before

    def fail_unsupported(self, message: str) -> NoReturn:
        """Record that the program attempted an unsupported operation, and raise an error."""
        self.unsupported_uses.append(message)
        raise OutsideTheWorld(f"{self.name} wants {message}: that is outside the simulated world")

    def addresses_of(self, name: str, port: int) -> Sequence[str]:
        addresses = self._servers.addresses_of(name, port)
        if not addresses:
            self.fail_unsupported(f"a connection to {name}:{port}")
        return addresses

    def dial(self, dial: world.DialId, address: str) -> None:
        self._after_sleep(lambda: self.network.dial(self.sockets, dial, address))

    def transmit(self, connection: world.ConnectionId, data: bytes) -> None:
        """Report data to the observer and send it; delay it if that pauses the program."""

        def send() -> None:
            if not self.has_ended:
                self.network.transmit(self.sockets, connection, data)

        def observe_and_send() -> None:
            if not self.has_ended:
                self._observer.on_send(self, connection, data)
            if self.is_paused:
                self._delayed_sends.append(send)
            else:
                send()

        self._after_sleep(observe_and_send)

    def close(self, connection: world.ConnectionId, *, is_aborted: bool) -> None:
        self._after_sleep(lambda: self.network.close(self.sockets, connection, abort=is_aborted))

    def _after_sleep(self, action: Callable[[], None]) -> None:
        """Call `action` at the program's own time, which is ahead if it slept in this turn."""
        if self._slept_us:
            self._scheduler.after(self._slept_us, action)
        else:
            action()
