"""One life of a program on a simulated host: its event loop, its sockets, its time.

When something is due, the program gets a turn: one round of its loop. A turn takes no time unless
the program sleeps in it (`time.sleep`), but the next one begins a little later, so that a program
that looks again and again lets time pass.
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
    """A listener to all data between a program and its servers, which may step in."""

    def on_send(self, process: "Process", connection: world.ConnectionId, data: bytes) -> None: ...

    def on_fact(self, process: "Process", fact: world.Fact) -> bool:
        """Whether the program is to hear it."""

    def after_turn(self, process: "Process") -> None: ...  # and has had a turn since


class Process:
    def __init__(
        self, name: str, host: str, servers: Servers, observer: TrafficObserver, rng: Random
    ) -> None:
        self.name = name
        self.rng = rng
        self.isolation: IsolatedModules | nullcontext[None] = nullcontext()  # the test has pytest's
        self.turn_us: Micros = TURN_US
        self.is_paused = False
        self.has_ended = False
        self._is_killed = False
        self.unsupported_uses: list[str] = []  # what it wanted that is not simulated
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
        self._facts: list[world.Fact] = []  # since its last turn
        self._next_turn: Micros | None = None
        self._free_at: Micros = 0  # it may have its next turn then
        self._slept_us: Micros = 0  # it has slept so long in this turn
        self._delayed_sends: list[
            Callable[[], None]
        ] = []  # what it was about to send when it was paused

    # --- its course ---------------------------------------------------------------------

    def start(
        self,
        main: Callable[[], Coroutine[Any, Any, object]],
        on_end: Callable[[object, BaseException | None], None],
    ) -> None:
        """Runs it as the main task; `on_end` is told its result or its error, unless it is killed."""
        self._on_end = on_end
        with run_as(self):
            self._main = self.loop.create_task(main())
        self.schedule_turn()

    def deliver(self, fact: world.Fact) -> None:
        if not self.has_ended and self._observer.on_fact(self, fact) and not self.has_ended:
            self._facts.append(fact)
            self.schedule_turn()

    def schedule_turn(self) -> None:
        """Sees to it that the next turn comes when there is something to do."""
        due = 0 if self._facts else self.loop.deadline_us
        if due is None or self.is_paused or self.has_ended:
            return
        due = max(due, self._free_at, self._scheduler.now)
        if self._next_turn is None or due < self._next_turn:
            self._next_turn = due
            self._scheduler.at(due, self._run_turn, due)

    def _run_turn(self, due: Micros) -> None:
        if due != self._next_turn or self.has_ended:
            return  # an earlier one took its place
        self._next_turn = None
        if self.is_paused:
            return
        facts, self._facts = self._facts, []
        with run_as(self):
            for fact in facts:
                self.loop.call_soon(self.loop.on_fact, fact)
            try:
                self.loop.run_turn()
            except SystemExit as wanted:
                self._exit = wanted
                if self._main is not None:  # as `asyncio.run` does: each `finally` has its turn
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
        if self.has_ended or self._main is None:
            return  # it was killed in this turn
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
        held, self._delayed_sends = self._delayed_sends, []
        for send in held:
            send()
        self.schedule_turn()

    def kill(self) -> None:
        """Nothing of it runs again, not even `finally`; its connections break."""
        if not self.has_ended:
            self._is_killed = True
            self.exit()
            self.loop.abandon()

    def exit(self) -> None:
        """End the process; the operating system closes the connections that are still open."""
        self.has_ended = True
        for transport in self.loop.connections.values():
            transport.on_process_exit()
        self.network.end_process(self.sockets, self.rng)

    def release(self) -> None:
        """The world ends, and with it this: what a program that was not killed holds is unwound."""
        if not self.has_ended:
            self.exit()
        with run_as(self):
            self.loop.unwind()
        if isinstance(self.isolation, IsolatedModules) and self._is_killed:
            self.isolation.clear_modules()
        # What a killed program holds is never freed: it is not to hold the world, too.
        vars(self).clear()

    def deliver_signal(self, number: int) -> bool:
        with run_as(self):
            is_handled = self.loop.deliver_signal(number)
        self.schedule_turn()
        return is_handled

    def raise_signal(self, number: int) -> None:
        if not self.loop.deliver_signal(number):
            raise SystemExit(-number)

    def set_signal(self, number: int, handler: Handler) -> Handler:
        """What `signal.signal` does in a program; returns the handler before."""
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
        """Since when it has had nothing to do, unless it has set itself a time."""
        return self._free_at if self.loop.deadline_us is None else self._scheduler.now

    # --- what the loop and the stand-ins ask for ------------------------------------------

    @property
    def now_us(self) -> Micros:
        return self._scheduler.now + self._slept_us

    @property
    def unix_us(self) -> Micros:
        return FIRST_UNIX_MS * 1000 + self.now_us

    def sleep(self, for_us: Micros) -> None:
        """The rest of the turn happens later, and nothing else of the program before."""
        self._slept_us += max(0, for_us)

    @contextmanager
    def in_other_thread(self) -> Generator[Callable[[], Micros]]:
        """Work of another thread: what it returns is how long that has slept."""
        before = self._slept_us
        yield lambda: took_us
        took_us, self._slept_us = self._slept_us - before, before

    def fail_unsupported(self, what: str) -> NoReturn:
        self.unsupported_uses.append(what)
        raise OutsideTheWorld(f"{self.name} wants {what}: that is outside the simulated world")

    def addresses_of(self, name: str, port: int) -> Sequence[str]:
        addresses = self._servers.addresses_of(name, port)
        if not addresses:
            self.fail_unsupported(f"a connection to {name}:{port}")
        return addresses

    def dial(self, dial: world.DialId, address: str) -> None:
        self._after_sleep(lambda: self.network.dial(self.sockets, dial, address))

    def transmit(self, connection: world.ConnectionId, data: bytes) -> None:
        def send() -> None:
            if not self.has_ended:
                self.network.transmit(self.sockets, connection, data)

        def say() -> None:
            if not self.has_ended:
                self._observer.on_send(self, connection, data)
            if self.is_paused:
                self._delayed_sends.append(send)
            else:
                send()

        self._after_sleep(say)

    def close(self, connection: world.ConnectionId, *, is_aborted: bool) -> None:
        self._after_sleep(lambda: self.network.close(self.sockets, connection, abort=is_aborted))

    def _after_sleep(self, perform: Callable[[], None]) -> None:
        if self._slept_us:
            self._scheduler.after(self._slept_us, perform)
        else:
            perform()
