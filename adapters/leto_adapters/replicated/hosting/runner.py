"""The task that runs an embedded server, and starts a new one when a repair asks for that.

A node that has lost data rejoins under a new id, with an empty log; see `leto.server.log.repair`.
If it had already started, its state machine must return to its first state for that. The same
happens, with the same id and log, when a replicated object learns of a deploy that it has missed.
"""

import asyncio
import signal
from collections.abc import Callable
from contextlib import ExitStack

import attrs

from leto.server.host.host import EXIT_RESTART
from leto.server.program import ObjectMachine
from leto.server.program.consistency_check import OutcomesDiffer
from leto.server.program.replicated_machine import ReplayNeeded, ReplicatedMachine
from leto.server.server import Server
from leto.server.world import LogLevel, Port, Stop
from leto_adapters import logs
from leto_adapters.assembly import AssembledNode
from leto_adapters.network.listening import listen_as
from leto_adapters.replicated.disk.adapter import DataDamaged, DiskAdapter
from leto_adapters.replicated.hosting.arguments import NodePlan
from leto_adapters.runtime.directory import DataDirectory
from leto_adapters.runtime.driver import Runtime


class ServerRunner:
    """The owner of an embedded node's current server and runtime.

    Attributes:
        on_restart: Called when `server` and `runtime` have been replaced by new ones.
    """

    _node: AssembledNode
    on_restart: Callable[[], None]

    def __init__(
        self,
        plan: NodePlan,
        machine: ReplicatedMachine | DiskAdapter | ObjectMachine,
        directory: DataDirectory,
    ) -> None:
        self._plan = plan
        self._settings = plan.settings
        self._machine = machine
        self._directory = directory
        self._is_stopping = False
        self.on_restart = lambda: None

    @property
    def server(self) -> Server:
        """The current server."""
        return self._node.server

    @property
    def runtime(self) -> Runtime:
        """The runtime that drives the current server."""
        return self._node.runtime

    def start(self) -> asyncio.Task[Stop]:
        """Start the server, and return a task that ends when the node has finally stopped.

        If the server may have to be replaced, first save the machine's initial state, from which
        the next one starts. Call `close` when the task has ended.

        Raises:
            CannotListen: The address cannot be bound.
        """
        if self._plan.reloads_on_sighup:
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self.reload_files)
        can_repair = self._settings.repairs and self._settings.join is not None
        if can_repair or isinstance(self._machine, ReplicatedMachine):
            self._machine.save_initial_state()
        self._assemble(self._settings.secrets)
        return asyncio.create_task(self._supervise())

    def request_stop(self, reason: str) -> None:
        """Stop the server gracefully, and start no other."""
        self._is_stopping = True
        self.runtime.request_stop(reason)

    def reload_files(self) -> None:
        """Read the certificates and the secrets again."""
        self._node.reloader.reload_all()

    def close(self) -> None:
        """Release the node's resources, in case its task was cancelled before its first step."""
        self._node.close()

    def _assemble(self, secrets: tuple[str, ...]) -> None:
        """Bind the ports, and create a new server with the secrets that were read last."""
        wording = self._plan.embedder.wording
        with ExitStack() as on_failure:
            peer_sockets, http_sockets = (
                [on_failure.enter_context(sock) for sock in listen_as(wording, address)]
                if address
                else []
                for address in (self._settings.peer_bind_address, self._plan.http_address)
            )
            self._node = AssembledNode(
                self._settings,
                self._directory,
                {Port.PEER: peer_sockets},
                attrs.evolve(self._plan.services, http_sockets=http_sockets),
                machine=self._machine,
                embedder=self._plan.embedder,
                last_secrets=secrets,
            )
            on_failure.pop_all()

    async def _supervise(self) -> Stop:
        """Run servers until one stops for another reason than a repair, and return its `Stop`."""
        while (stop := await self._run_server()).exit_code == EXIT_RESTART:
            if self._is_stopping:
                return Stop(0, "")  # the next start continues the repair
            self._machine.restore_initial_state()
            self._settings = attrs.evolve(self._settings, initial_data=None)  # it is gone
            self._assemble(self._node.reloader.secrets)
            self.on_restart()
        return stop

    async def _run_server(self) -> Stop:
        """Run the server until it stops. If a machine on disk has wrong data, record that.

        Wrong results end the node, because the program may be at fault. Its next start then fetches
        a new copy. Data that is found to be damaged is repaired at once.
        """
        try:
            return await self._node.run()
        except ReplayNeeded as error:
            logs.log(LogLevel.WARNING, "the program's types have changed", change=str(error))
            return Stop(EXIT_RESTART, str(error))
        except OutcomesDiffer:
            if isinstance(self._machine, DiskAdapter):
                self._machine.mark_damaged("its commands had other results than on other nodes")
            raise
        except DataDamaged as error:
            assert isinstance(self._machine, DiskAdapter), "only a machine on disk raises this"
            self._machine.mark_damaged(str(error))
            return Stop(EXIT_RESTART, str(error))
