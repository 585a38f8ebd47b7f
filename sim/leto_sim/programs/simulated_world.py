"""Servers and programs that one seed decides, and what a test may do to them."""

import gc
import signal
import warnings
from asyncio import all_tasks, current_task, gather, get_running_loop, sleep
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from importlib import import_module
from traceback import clear_frames
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from leto.raft.types import Micros
from leto.server.world import BytesReceived, ConnectionClosed, ConnectionId, Fact
from leto_sim.programs.calls import CallFault, CallPhase, CallTracker, ConnectionState
from leto_sim.programs.fakes import OutsideTheWorld, install_fakes, seeded_random
from leto_sim.programs.marshalling import Packed, copy_across, pack_each, rebind_error_class
from leto_sim.programs.module_isolation import IsolatedModules
from leto_sim.programs.process import TURN_US, Process
from leto_sim.programs.servers import Servers
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND

if TYPE_CHECKING:
    import redis.asyncio

TEST: Final = "test"
_HOUR_US: Final = 3_600 * SECOND
_RESTART_US: Final = SECOND
_PAUSE_US: Final = 60 * SECOND  # longer than most locks last
_POLL_INTERVAL_US: Final = SECOND // 10
_RETRIES_MAX: Final = 30  # of the test's own client
_NETWORK_ERROR_NAMES: Final = {"ConnectionError", "TimeoutError"}

Main: TypeAlias = Callable[..., Coroutine[Any, Any, object]]


class TookTooLong(AssertionError):
    """The test waits for what does not come."""


class Program:
    """A program on a host of its own, and whatever starts it again when it dies."""

    def __init__(
        self, name: str, host: str, world: "World", main: Main, arguments: Sequence[object]
    ) -> None:
        self.name = name
        self.restarts = True
        self.error: BaseException | None = None  # that its latest life ended with
        self.result: object = None  # of its latest life, if that came to its end
        self.process: Process | None = None
        self.is_restart_pending = False  # it is to be started again
        self._host = host
        self._world = world
        self._main = pack_each([main, *arguments])  # as they are now
        self._incarnation = 0

    @property
    def is_running(self) -> bool:
        return self.process is not None

    def start(self) -> None:
        """Starts it, unless it runs."""
        self.is_restart_pending = False
        if self.process is not None or self._world.is_over:
            return
        self._incarnation += 1
        world, dice = self._world, stream(self._world.seed, self.name, self._incarnation)
        self.process = Process(self.name, self._host, world.servers, world.observer, dice)
        world.processes.append(self.process)
        world.calls.record_event(self.name, "starts")
        self.process.isolation = memory = IsolatedModules()
        self.process.start(
            partial(_run_and_cancel_rest, partial(_load_and_run, memory, self._main)),
            self._on_ended,
        )

    def kill(self) -> None:
        """The program dies at once and loses its memory; it is started again after a second."""
        if self.process is not None:
            self.process.kill()
            self.process = None
            self._world.calls.record_event(self.name, "is killed")
            self._schedule_restart()

    def stop(self) -> None:
        """Send SIGTERM, as a deployment does; a program without a handler is killed."""
        self.restarts = False
        if self.process is not None and not self.process.deliver_signal(signal.SIGTERM):
            self.kill()

    def pause(self) -> None:
        """The program gets no processor; its events wait until it is resumed."""
        if self.process is not None:
            self.process.pause()
            self._world.calls.record_event(self.name, "stands still")

    def resume(self) -> None:
        """A paused program continues, and handles its events late."""
        if self.process is not None:
            self._world.calls.record_event(self.name, "goes on")
            self.process.resume()

    def slow_down(self, turn_us: Micros = TURN_US) -> None:
        """Each round of its event loop takes so long from now on; without a time, as before."""
        if self.process is not None:
            self.process.turn_us = turn_us

    def cut_off(self) -> None:
        """Nothing passes between it and the servers, and neither is told."""
        self._world.servers.network.cut(self._links)

    def reconnect(self) -> None:
        """What was cut is mended."""
        self._world.servers.network.restore(self._links)

    @property
    def _links(self) -> Sequence[tuple[str, str]]:
        hosts = self._world.servers.hosts
        return [link for host in hosts for link in ((self._host, host), (host, self._host))]

    def _on_ended(self, result: object, error: BaseException | None) -> None:
        error = None if error is None else rebind_error_class(error)
        self.process, self.result, self.error = None, copy_across(result), error
        how = "ends" if error is None else f"ends with {type(error).__name__}: {error}"
        self._world.calls.record_event(self.name, how)
        cleared: list[BaseException] = []  # some errors are their own cause's cause
        while error is not None and error not in cleared:  # what its frames hold ends with it
            clear_frames(error.__traceback__)
            cleared.append(error)
            error = error.__cause__ or error.__context__
        if self.error is not None:
            self._schedule_restart()

    def _schedule_restart(self) -> None:
        if self.restarts:
            self.is_restart_pending = True
            self._world.servers.scheduler.after(_RESTART_US, self.start)

    @property
    def failure(self) -> BaseException | None:
        """An error of its own: nothing was done to it, and it was not for want of a server."""
        is_excused = self._world.calls.injected_faults or _is_network_error(self.error)
        return None if is_excused else self.error


def _is_network_error(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):  # of a task group
        return all(map(_is_network_error, error.exceptions))
    names = {kind.__name__ for kind in type(error).__mro__}  # each client has its own
    return not names.isdisjoint(_NETWORK_ERROR_NAMES)


class _FaultInjector:
    """Hears what programs and servers say to each other (`process.TrafficObserver`), and strikes."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._connections: dict[tuple[Process, ConnectionId], ConnectionState] = {}
        self._deferred_faults: dict[
            Process, list[tuple[CallFault, str]]
        ] = {}  # when it has had its turn

    def on_send(self, process: Process, connection: ConnectionId, data: bytes) -> None:
        line = self._connections.get((process, connection))
        if line is None:
            end = process.sockets.ends.get(connection)
            if end is None:
                return  # it has ended, and the program does not know yet
            node = self._world.servers.name_at(end.peer.sockets.host)
            line = self._connections[process, connection] = ConnectionState(process.name, node)
        if strike := self._world.calls.on_request_data(line, data):
            self._inject(strike, line.node)

    def on_fact(self, process: Process, fact: Fact) -> bool:
        line = self._connections.get((process, getattr(fact, "connection", ConnectionId(0))))
        if line is not None and isinstance(fact, ConnectionClosed):
            self._world.calls.on_closed(line, fact.reason)
        if line is None or not isinstance(fact, BytesReceived):
            return True
        for strike in self._world.calls.on_reply_data(line, fact.data):
            if strike.phase is CallPhase.REPLIED:
                self._deferred_faults.setdefault(process, []).append((strike, line.node))
            elif self._inject(strike, line.node) in {line.node, process.name}:
                return False  # it has died before it could say so
        return True

    def after_turn(self, process: Process) -> None:
        for strike, node in self._deferred_faults.pop(process, ()):
            self._inject(strike, node)

    def _inject(self, strike: CallFault, node: str) -> str:
        """Returns the name of the killed server or program; empty after a pause."""
        if strike.victim == "pause":
            program = self._world.program(strike.program)
            program.pause()
            self._world.servers.scheduler.after(_PAUSE_US, program.resume)
            return ""
        if strike.victim == "program":
            self._world.program(strike.program).kill()
            return strike.program
        leader = self._world.servers.leader
        victim = node if strike.victim == "node" or leader is None else leader.name
        self._world.servers.kill(victim)
        self._world.calls.record_event(victim, "is killed, and starts again after a second")
        return victim


async def _load_and_run(memory: IsolatedModules, program: Packed) -> object:
    main, *arguments = memory.load(program)
    return await main(*arguments)


async def _run_and_cancel_rest(main: Callable[[], Coroutine[Any, Any, object]]) -> object:
    """A main function; what else it has begun is cancelled then.

    No method of `Program`: what a killed program holds is never freed, and is not to hold a world.
    """
    try:
        return await main()
    finally:
        others = sorted(all_tasks() - {current_task()}, key=hash)
        for task in others:
            task.cancel()
        await gather(*others, return_exceptions=True)
        await get_running_loop().shutdown_asyncgens()


class World:
    """Servers and programs that one seed decides. Within it, time is virtual.

    Args:
        nodes: how many servers; one behaves like a single redis-server.
        seed: decides all that is left to chance.
        keeps: what a single server finds again when it has died: what was synced `"always"` or
            `"everysec"` (`appendfsync`), or `"nothing"` (no append-only file).
        strikes: what happens to servers and programs by itself.
        recorded: whether `page` can show the run.
    """

    url: Final = "redis://leto:6379"
    """Leads to the leader, or to any other node that lives."""

    def __init__(
        self,
        *,
        nodes: int = 3,
        seed: int = 0,
        keeps: str = "everysec",
        faults: Sequence[CallFault] = (),
        recorded: bool = False,
    ) -> None:
        self.seed = seed
        self.is_recorded = recorded
        self.on_failure: Callable[[Exception], None] = lambda _error: None  # of the test
        self.servers = Servers(nodes, seed, keeps, recorded=recorded)
        self.calls = CallTracker(
            lambda: self.servers.now_us, self.servers.log_program_event, [*faults]
        )
        self.observer = _FaultInjector(self)
        self.programs: list[Program] = []
        self.processes: list[Process] = []  # every life of every program
        self.is_over = False
        self._clients: dict[str, redis.asyncio.Redis] = {}  # by their options

    @property
    def now_us(self) -> Micros:
        return self.servers.now_us

    def program(self, name: str) -> Program:
        return next(program for program in self.programs if program.name == name)

    # --- for a test, inside ---------------------------------------------------------------

    def redis(self, **options: object) -> "redis.asyncio.Redis":
        """The test's own client. Nothing strikes at what it asks.

        `options` are those of redis-py, such as `decode_responses=True`.
        """
        client = self._clients.get(repr(options))
        if client is None:
            retry = import_module("redis.asyncio.retry").Retry
            pauses = import_module("redis.backoff").ExponentialBackoff(cap=1, base=0.01)
            errors = import_module("redis.exceptions")
            ours = {
                "retry": retry(pauses, _RETRIES_MAX),
                "retry_on_error": [errors.ConnectionError, errors.TimeoutError],
            }
            client = import_module("redis.asyncio").Redis.from_url(self.url, **ours | options)
            self._clients[repr(options)] = client
        return client

    async def start(
        self, main: Main, *arguments: object, name: str | None = None, restarts: bool = True
    ) -> Program:
        """Starts `main(*arguments)` as a program on a host of its own, with its own event loop.

        When it dies or fails it is started again after a second, unless `restarts` is False.
        """
        count = len(self.programs) + 1
        if name is None:
            kind = str(getattr(main, "__name__", "program"))
            same = sum(program.name.rpartition("-")[0] == kind for program in self.programs)
            name = f"{kind}-{same + 1}"
        program = Program(name, f"10.0.2.{count}", self, main, arguments)
        program.restarts = restarts
        self.programs.append(program)
        program.start()
        return program

    async def quiet(self, for_s: float = 15.0) -> None:
        """Waits until every program has ended, or has heard and done nothing new for so long."""
        for_us = round(for_s * SECOND)
        while True:
            for program in self.programs:
                if program.failure is not None:
                    raise program.failure
            left_us = self.calls.last_activity_us + for_us - self.now_us
            is_at_work = any(
                program.is_running or program.is_restart_pending for program in self.programs
            )
            is_whole = len(self.servers.running) == len(self.servers.nodes)
            is_whole &= not any(one.process and one.process.is_paused for one in self.programs)
            if is_whole and (left_us <= 0 or not is_at_work):
                return
            left_us = max(left_us, _POLL_INTERVAL_US)
            await sleep(min(left_us, SECOND) / SECOND)

    # --- for the runner of a test -----------------------------------------------------------

    def run(self, test: Main) -> object:
        """Runs `test(world)` on a host of its own, and ends the world. Returns what it returns."""
        gc_was_on = gc.isenabled()
        gc.disable()  # when it frees something would depend on the process, and be seen
        try:
            with warnings.catch_warnings(), install_fakes(), seeded_random(self.seed):
                # A program that ends leaves its connections to the operating system.
                warnings.simplefilter("ignore", ResourceWarning)
                try:
                    return self._run(test)
                except Exception as error:
                    self.on_failure(error)
                    raise
                finally:
                    self._end()
        finally:
            if gc_was_on:
                gc.enable()

    def _run(self, test: Main) -> object:
        async def run() -> object:
            try:
                return await test(self)
            finally:
                for client in self._clients.values():
                    await client.aclose()

        told: list[tuple[object, BaseException | None]] = []
        process = Process(TEST, "10.0.3.1", self.servers, self.observer, stream(self.seed, TEST))
        self.processes.append(process)
        process.start(run, lambda result, error: told.append((result, error)))
        while not told:
            self.servers.step()
            if self.now_us > process.idle_since + _HOUR_US:
                raise TookTooLong("the test has waited for an hour, and nothing will wake it")
        ((result, error),) = told
        refused = [what for one in self.processes for what in one.unsupported_uses]
        if refused and not isinstance(error, OutsideTheWorld):
            raise OutsideTheWorld(
                f"a program wanted {refused[0]}, which is not simulated"
            ) from error
        if error is not None:
            raise error
        return result

    def _end(self) -> None:
        self.is_over = True
        warnings.simplefilter("ignore")  # whatever programs were at when their world ended
        for process in self.processes:
            process.release()
        gc.collect(0)
