"""The `Server` class, which assembles a complete Leto node.

The server does no I/O: it consumes events and returns actions.

The state machine determines which frontend the node gets. `leto.server.server_loop` implements the
event processing.
"""

from collections.abc import Callable

import attrs

from leto.raft.entries import Entry
from leto.raft.types import Micros, Rng
from leto.server.admin.embedder import Embedder
from leto.server.admin.frontend import AdminFrontend
from leto.server.host.host import Host
from leto.server.keys import declarations  # noqa: F401 - importing it registers the commands
from leto.server.log.applier import ReplyObserver
from leto.server.log.log import ReplicatedLog
from leto.server.log.machine import LoggedMachine
from leto.server.log.request_kinds import OPAQUE_REQUESTS
from leto.server.program.base_machine import ProgramMachine
from leto.server.program.program import Program
from leto.server.server_loop import ServerLoop
from leto.server.settings import Settings, WriteMode
from leto.server.world import ProcessUsage


class Server(ServerLoop):
    """One node of a cluster, without I/O.

    Pass events, such as bytes received from clients, to `handle` or `handle_all`, and perform the
    actions that they return. `leto.server.world` defines both.

    Args:
        settings: The node's configuration.
        rng: A seeded random number generator, for the node id, election timeouts and retries.
        observer: Called with the entries of each `Apply` action after they have been applied.
        machine: A new, empty state machine. The default is the key-value store. To replicate a
            program's own state machine, pass an `ObjectMachine` and submit commands through
            `program`.
        process_use: Returns the memory and CPU usage of the process, for INFO.
        clock: Returns the current monotonic time. It is used to measure work within a turn for
            INFO, and to stop slow scripts.
        show_answer: Called with each applied request and the state machine's reply to it.
        embedder: The description of the library of Leto that embeds the node, if any.
    """

    def __init__(
        self,
        settings: Settings,
        rng: Rng,
        observer: Callable[[tuple[Entry, ...]], None] | None = None,
        machine: LoggedMachine | None = None,
        process_use: Callable[[], ProcessUsage] | None = None,
        clock: Callable[[], Micros] | None = None,
        show_answer: ReplyObserver | None = None,
        embedder: Embedder | None = None,
    ) -> None:
        """Create the node's services, its replicated log, and the frontend that suits `machine`.

        The sandbox runs Lua scripts, and `turn_us` tells it how long the current turn has taken.
        `result_checksum` lets the nodes of an embedding program compare the results of its
        commands.
        """
        if embedder is not None:
            settings = attrs.evolve(settings, wording=embedder.wording)
        host = Host.create(settings, rng, self.terminate)
        frontend: AdminFrontend
        if machine is not None and isinstance(machine, ProgramMachine):
            # An embedding program can reach the leader only through its own node.
            log = ReplicatedLog.create(
                host, machine, OPAQUE_REQUESTS, forwards_writes=True, on_reply=show_answer
            )
            frontend = AdminFrontend.for_embedded_node(host, log, process_use, clock)
            result_checksum = machine.result_checksum
        else:
            # Imported here, so that an embedded node loads neither Redis's commands nor Lua.
            from leto.kv.lua import Sandbox  # noqa: PLC0415
            from leto.kv.machine import KeyValueMachine  # noqa: PLC0415
            from leto.server.keys.frontend import KeyValueFrontend  # noqa: PLC0415
            from leto.server.keys.request_names import redis_requests  # noqa: PLC0415

            if machine is None:
                turn_us = None if clock is None else lambda: clock() - host.turn.now
                machine = KeyValueMachine(sandbox=Sandbox(turn_us))
            assert isinstance(machine, KeyValueMachine), "unsupported kind of state machine"
            forwards = settings.writes is WriteMode.FORWARD
            log = ReplicatedLog.create(
                host,
                machine,
                redis_requests(machine),
                forwards_writes=forwards,
                on_reply=show_answer,
            )
            frontend, result_checksum = (
                KeyValueFrontend(host, log, machine, process_use, clock),
                None,
            )
        if embedder is not None:
            frontend.status.embedder = embedder
        super().__init__(
            host, log, frontend, Program(host, log, frontend, result_checksum, clock), observer
        )
