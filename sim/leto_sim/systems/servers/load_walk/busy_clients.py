"""Closed-loop clients at every node, whose rate shows how fast a cluster is."""

from collections import defaultdict
from collections.abc import Callable
from enum import Enum
from functools import partial
from random import Random
from typing import Final, TypeAlias

from leto.raft.events import ReadPolicy
from leto.raft.types import Micros
from leto.resp import ErrorReply
from leto.server.program import NotDone
from leto.server.program.calls import CallSubmitter
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.world import ClockTicked
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.model.connection import ClientCall, Connection
from leto_sim.systems.servers.system import ServerSystem


class Access(Enum):
    """The behaviour of a client."""

    WRITE = "writes"
    READ = "reads"


Latencies: TypeAlias = defaultdict[tuple[str, Access], list[Micros]]
"""The durations of the successful requests, by their node's name and their kind."""

_OnDone: TypeAlias = Callable[[bool], None]  # called with whether the request has succeeded
type _Send = Callable[[Access, _OnDone], None]
_CLIENTS_OF_NODE: Final = (Access.WRITE, Access.WRITE, Access.READ)


class BusyClients:
    """Redis clients or callers of a replicated object, which each wait for their last reply.

    Args:
        think_max_us: Returns the longest time between a reply and the client's next request.
    """

    def __init__(
        self, system: ServerSystem, rng: Random, think_max_us: Callable[[], Micros]
    ) -> None:
        self._system, self._scheduler, self._rng = system, system.scheduler, rng
        self._think_max_us = think_max_us
        self._latencies: Latencies = defaultdict(list)
        self._connections: list[Connection] = []
        self._is_stopped = False

    def start_at(self, machine: ServerMachine) -> None:
        """Start the clients of a running node. They end with its process."""
        server = machine.process_and_incarnation[1].server
        replicated = server.status.machine
        if isinstance(replicated, ReplicatedMachine):
            submitter = CallSubmitter(server.program, replicated)
            for access in _CLIENTS_OF_NODE:
                self._repeat(machine, access, partial(_call_object, machine, replicated, submitter))
        else:
            for access in _CLIENTS_OF_NODE:
                self._connections.append(Connection(self._system.cluster, machine))
                self._repeat(machine, access, partial(_send_command, self._connections[-1]))

    def measure(self, duration_us: Micros) -> Latencies:
        """Run the simulation, and return the requests that succeed meanwhile."""
        self._latencies.clear()
        self._system.run_for(duration_us)
        latencies, self._latencies = self._latencies, defaultdict(list)
        return latencies

    def stop(self) -> None:
        self._is_stopped = True
        for connection in self._connections:
            connection.close()

    def _repeat(self, machine: ServerMachine, access: Access, send: _Send) -> None:
        process = machine.process

        def send_next() -> None:
            if machine.process is process and not self._is_stopped:
                send(access, partial(on_done, self._scheduler.now))

        def on_done(sent_at: Micros, has_succeeded: bool) -> None:  # noqa: FBT001 - a callback
            if has_succeeded:
                self._latencies[machine.name, access].append(self._scheduler.now - sent_at)
            think_us = self._think_max_us()
            self._scheduler.after(self._rng.randint(think_us // 4, think_us), send_next)

        send_next()


def _send_command(connection: Connection, access: Access, on_done: _OnDone) -> None:
    request = (b"INCR" if access is Access.WRITE else b"GET", b"counter")
    connection.queue(
        ClientCall([request], lambda replies: on_done(not isinstance(replies[0], ErrorReply)))
    )
    connection.flush()


def _call_object(
    machine: ServerMachine,
    replicated: ReplicatedMachine,
    submitter: CallSubmitter,
    access: Access,
    on_done: _OnDone,
) -> None:
    def on_result(result: object) -> None:
        on_done(not isinstance(result, NotDone))

    process, incarnation = machine.process_and_incarnation
    if access is Access.WRITE:
        submitter.call(replicated.commands.build_call("add", ("",), {}), on_result)
    else:
        incarnation.server.program.read(ReadPolicy.INDEX, on_result)
    process.deliver(ClockTicked())  # wake the server, so that it processes the request
