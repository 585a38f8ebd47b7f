"""A deterministic simulation of servers and client programs, and the API that tests use on it."""

import signal
from asyncio import sleep
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from leto.raft.types import Micros
from leto.server.world import BytesReceived, ConnectionClosed, ConnectionId, ServerEvent
from leto_sim.hosts.current import outside
from leto_sim.hosts.errors import TookTooLong
from leto_sim.hosts.isolation.marshalling import Packed, pack_each
from leto_sim.hosts.isolation.modules import IsolatedModules
from leto_sim.hosts.journal import TLS_HANDSHAKE
from leto_sim.hosts.kernel import TEST, TEST_ADDRESS, Kernel
from leto_sim.hosts.network import Address, Network, TrafficObserver
from leto_sim.hosts.process import TURN_US, Process
from leto_sim.programs.calls import CallFault, CallPhase, CallTracker, ConnectionState
from leto_sim.programs.servers import Servers
from leto_sim.server_level.network import ConnectionEnd
from leto_sim.world.time import SECOND

if TYPE_CHECKING:
    import redis.asyncio

_HOUR_US: Final = 3_600 * SECOND
_RESTART_US: Final = SECOND
_PAUSE_US: Final = 60 * SECOND  # longer than the TTL of most locks
_POLL_INTERVAL_US: Final = SECOND // 10
_RETRIES_MAX: Final = 30  # for the test's own client
_NETWORK_ERROR_NAMES: Final = {"ConnectionError", "TimeoutError"}

Main: TypeAlias = Callable[..., Coroutine[Any, Any, object]]


class Program:
    """A program on its own simulated host, with a supervisor that restarts it when it dies.

    Create one with `World.start`.

    Attributes:
        name: The program's name in reports.
        restarts: Whether it is restarted after it fails or is killed.
        error: The exception with which it last ended, if any.
        result: The value that its main function returned when it last ended.
    """

    def __init__(
        self, name: str, host: str, world: "World", main: Main, arguments: Sequence[object]
    ) -> None:
        """Prepare `main(*arguments)` to run at the IP address `host`, without starting it."""
        self.name = name
        self.restarts = True
        self.error: BaseException | None = None
        self.result: object = None
        self.process: Process | None = None
        self.is_restart_pending = False
        self.address = host
        self._world = world
        self._main = pack_each([main, *arguments])  # copied now, for every incarnation

    @property
    def is_running(self) -> bool:
        """True if the program's process exists, even if it is paused."""
        return self.process is not None

    def start(self) -> None:
        """Start the program, unless it is already running."""
        self.is_restart_pending = False
        if self.process is not None or self._world.is_over:
            return
        with outside():
            kernel, modules = self._world.kernel, IsolatedModules()
            self.process = Process(kernel, self.name, self.address, self._on_ended, modules=modules)
            self.process.start(partial(_load_and_run, modules, self._main))
        self._world.calls.record_event(self.name, "starts")

    def kill(self) -> None:
        """Kill the program, which loses its memory. If `restarts`, it restarts after a second."""
        if self.process is not None:
            self.process.kill()
            self.process = None
            self._world.calls.record_event(self.name, "is killed")
            self._schedule_restart()

    def stop(self) -> None:
        """Send SIGTERM and disable restarts. A program without a SIGTERM handler is killed."""
        self.restarts = False
        if self.process is not None and not self.process.send_signal(signal.SIGTERM):
            self.kill()

    def pause(self) -> None:
        """Suspend the program. Its timers and network events wait until `resume` is called."""
        if self.process is not None:
            self.process.pause()
            self._world.calls.record_event(self.name, "is paused")

    def resume(self) -> None:
        """Continue a paused program, which then handles the events that it missed."""
        if self.process is not None:
            self._world.calls.record_event(self.name, "resumes")
            self.process.resume()

    def slow_down(self, turn_us: Micros = TURN_US) -> None:
        """Make each iteration of the program's event loop take longer.

        Args:
            turn_us: The duration of an iteration in microseconds. The default is normal speed.
        """
        if self.process is not None:
            self.process.run_interval_min_us = turn_us

    def cut_off(self) -> None:
        """Partition the program from all servers, without notifying either side."""
        self._world.servers.network.cut(self._links)

    def reconnect(self) -> None:
        """Heal the partition that `cut_off` made."""
        self._world.servers.network.restore(self._links)

    @property
    def _links(self) -> Sequence[tuple[str, str]]:
        """The network links between the program and each server, in both directions."""
        hosts = self._world.servers.hosts
        return [link for host in hosts for link in ((self.address, host), (host, self.address))]

    def _on_ended(self, result: object, error: BaseException | None) -> None:
        """Store the result or error of the ended program, and schedule a restart if it failed."""
        self.process, self.result, self.error = None, result, error
        text = "ends" if error is None else f"exits with {type(error).__name__}: {error}"
        self._world.calls.record_event(self.name, text)
        if error is not None:
            self._schedule_restart()

    def _schedule_restart(self) -> None:
        if self.restarts:
            self.is_restart_pending = True
            self._world.servers.scheduler.after(_RESTART_US, self.start)

    @property
    def failure(self) -> BaseException | None:
        """The error with which the program ended, if that should fail the test; otherwise None.

        Network errors are expected, and so is any error once a fault has been injected.
        """
        is_excused = self._world.calls.injected_faults or _is_network_error(self.error)
        return None if is_excused else self.error


def _is_network_error(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):  # raised by a task group
        return all(map(_is_network_error, error.exceptions))
    class_names = {cls.__name__ for cls in type(error).__mro__}  # each library has its own classes
    return not class_names.isdisjoint(_NETWORK_ERROR_NAMES)


class _FaultInjector(TrafficObserver):
    """An observer that tracks the programs' calls to servers, and injects the planned faults."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._connections: dict[tuple[Process, ConnectionId], ConnectionState] = {}

    def on_send(self, process: Process, end: ConnectionEnd, data: bytes) -> None:
        """Track a request, and inject any fault that is planned before it arrives."""
        state = self._connections.get((process, end.connection))
        if state is None:
            if end.peer.sockets.host not in self._world.servers.hosts:
                return  # a connection between programs
            if data.startswith(TLS_HANDSHAKE):
                process.reject("TLS to a simulated server; use redis://")
            node = self._world.servers.name_at(end.peer.sockets.host)
            state = self._connections[process, end.connection] = ConnectionState(process.name, node)
        if fault := self._world.calls.on_request_data(state, data):
            with outside():
                self._inject(fault, state.node)

    def on_event(self, process: Process, event: ServerEvent) -> bool:
        """Track a network event, and inject the faults that are planned for its replies.

        Return whether the event is delivered to the program.
        """
        state = self._connections.get((process, getattr(event, "connection", ConnectionId(0))))
        if state is not None and isinstance(event, ConnectionClosed):
            self._world.calls.on_closed(state, event.reason)
        if state is None or not isinstance(event, BytesReceived):
            return True
        for fault in self._world.calls.on_reply_data(state, event.data):
            if fault.phase is CallPhase.REPLIED:
                self._inject_after_delivery(fault, state.node)
            elif self._inject(fault, state.node) in {state.node, process.name}:
                return False  # the server or the program died before the reply arrived
        return True

    def _inject_after_delivery(self, fault: CallFault, node: str) -> None:
        """Schedule a fault for the current instant, after the reply has been delivered."""

        def inject() -> None:
            self._inject(fault, node)

        self._world.servers.scheduler.after(0, inject)

    def _inject(self, fault: CallFault, node: str) -> str:
        """Inject a fault for a call to `node`; return the killed victim's name, or "" if paused."""
        if fault.victim == "pause":
            program = self._world.program(fault.program)
            program.pause()
            self._world.servers.scheduler.after(_PAUSE_US, program.resume)
            return ""
        if fault.victim == "program":
            self._world.program(fault.program).kill()
            return fault.program
        leader = self._world.servers.leader
        victim = node if fault.victim == "node" or leader is None else leader.name
        self._world.servers.kill(victim)
        self._world.calls.record_event(victim, "is killed, and restarts after a second")
        return victim


async def _load_and_run(modules: IsolatedModules, program: Packed) -> object:
    """Import a program's modules while its event loop runs, and run its main function."""
    return await modules.call(program)


class World:
    """A simulation of servers and programs in virtual time, determined by one seed.

    Args:
        nodes: The number of servers. A single one behaves like a single redis-server.
        seed: The seed of all random choices.
        keeps: How much data a single server keeps in a crash: `"always"` or `"everysec"`, as for
            `appendfsync`, or `"nothing"`, as without an append-only file.
        faults: The faults to inject at the programs' calls.
        recorded: Whether to record the run, so that it can be rendered as an HTML page.
    """

    url: Final = "redis://leto:6379"
    """The URL of the servers. It resolves to the leader first, and then to the other nodes."""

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
        # Called if the test fails.
        self.on_failure: Callable[[Exception], None] = lambda _error: None
        self.servers = Servers(nodes, seed, keeps, recorded=recorded)
        self.calls = CallTracker(
            lambda: self.servers.now_us, self.servers.log_program_event, [*faults]
        )
        scheduler = self.servers.scheduler
        network = Network(
            scheduler, seed, self.servers.network, self._resolve, _FaultInjector(self)
        )
        self.kernel = Kernel(seed, scheduler, network)
        self.kernel.dispatcher.step = self.servers.step
        self.programs: list[Program] = []
        self._clients: dict[str, redis.asyncio.Redis] = {}  # keyed by their options

    @property
    def now_us(self) -> Micros:
        """The simulated time in microseconds."""
        return self.servers.now_us

    @property
    def is_over(self) -> bool:
        """True once the run has ended."""
        return self.kernel.dispatcher.is_stopped

    def program(self, name: str) -> Program:
        """Return the program with this name."""
        return next(program for program in self.programs if program.name == name)

    # --- For use inside a test ---

    def redis(self, **options: object) -> "redis.asyncio.Redis":
        """Return the test's own client, whose requests never trigger faults.

        Args:
            **options: Options for redis-py, such as `decode_responses=True`.

        Returns:
            An asyncio client that retries after connection errors. Equal options give the same one.
        """
        client = self._clients.get(repr(options))
        if client is None:
            retry = import_module("redis.asyncio.retry").Retry
            backoff = import_module("redis.backoff").ExponentialBackoff(cap=1, base=0.01)
            errors = import_module("redis.exceptions")
            defaults = {
                "retry": retry(backoff, _RETRIES_MAX),
                "retry_on_error": [errors.ConnectionError, errors.TimeoutError],
            }
            client = import_module("redis.asyncio").Redis.from_url(self.url, **defaults | options)
            self._clients[repr(options)] = client
        return client

    async def start(
        self, main: Main, *arguments: object, name: str | None = None, restarts: bool = True
    ) -> Program:
        """Start `main(*arguments)` as a program with its own host and event loop.

        Args:
            main: The program's async main function.
            *arguments: The arguments for `main`. Each incarnation gets a copy.
            name: The name in reports. The default is the function's name and a number.
            restarts: Whether to restart the program a second after it fails or is killed.

        Returns:
            The running program.
        """
        program_number = len(self.programs) + 1
        if name is None:
            base_name = str(getattr(main, "__name__", "program"))
            namesake_count = sum(
                program.name.rpartition("-")[0] == base_name for program in self.programs
            )
            name = f"{base_name}-{namesake_count + 1}"
        program = Program(name, f"10.0.2.{program_number}", self, main, arguments)
        program.restarts = restarts
        self.programs.append(program)
        program.start()
        return program

    async def quiet(self, for_s: float = 15.0) -> None:
        """Wait until the programs have ended or are idle, and no server or program is interrupted.

        Args:
            for_s: For how many seconds the programs must send and receive nothing new.

        Raises:
            BaseException: The `failure` of a program, if one has failed.
        """
        for_us = round(for_s * SECOND)
        while True:
            for program in self.programs:
                if program.failure is not None:
                    raise program.failure
            remaining_us = self.calls.last_activity_us + for_us - self.now_us
            is_any_running = any(
                program.is_running or program.is_restart_pending for program in self.programs
            )
            is_healthy = len(self.servers.running) == len(self.servers.nodes)
            is_healthy &= not any(
                program.process and program.process.is_paused for program in self.programs
            )
            if is_healthy and (remaining_us <= 0 or not is_any_running):
                return
            remaining_us = max(remaining_us, _POLL_INTERVAL_US)
            await sleep(min(remaining_us, SECOND) / SECOND)

    # --- For the test runner ---

    def run(self, test: Main) -> object:
        """Run `test(world)` on its own host, end the simulation, and return the test's result."""

        async def run_and_close_clients() -> object:
            try:
                return await test(self)
            finally:
                for client in () if self.is_over else self._clients.values():
                    await client.aclose()

        self.servers.scheduler.after(_HOUR_US, self._check_test_can_wake)
        return self.kernel.run(run_and_close_clients, self.on_failure)

    def _check_test_can_wake(self) -> None:
        """Fail the run if the test is deadlocked; otherwise schedule the next check.

        It is deadlocked if none of its threads has run for a simulated hour, and none waits with a
        timeout.
        """
        threads = [thread for thread in self.kernel.test.threads if not thread.is_done]
        idle_since = max(
            self.now_us if thread.has_timer else thread.last_ran_at for thread in threads
        )
        if self.now_us >= idle_since + _HOUR_US:
            raise TookTooLong("the test is stuck: it has waited for a simulated hour")
        self.servers.scheduler.at(idle_since + _HOUR_US, self._check_test_can_wake)

    def _resolve(self, name: str, port: int) -> Sequence[Address]:
        """Resolve the name or address of the servers, of a program, or of the test."""
        if addresses := self.servers.addresses_of(name, port):
            return addresses
        hosts = {program.name: program.address for program in self.programs} | {TEST: TEST_ADDRESS}
        return [(address, port) for host, address in hosts.items() if name in {host, address}]
