"""The task that runs an embedded server, and starts a new one when a repair asks for that.

A node that has lost data rejoins under a new id, with an empty log; see `leto.server.log.repair`.
If it had already started, its state machine must return to its first state for that.
"""

import asyncio
import os
import random
from collections.abc import Callable

from leto.server.host.host import EXIT_RESTART
from leto.server.program import ObjectMachine
from leto.server.program.consistency_check import OutcomesDiffer
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.server import Server
from leto.server.settings import Settings
from leto.server.world import Port, Stop
from leto_adapters.network.certificates import Tls
from leto_adapters.network.listening import listen
from leto_adapters.replicated.disk_adapter import DataDamaged, DiskAdapter
from leto_adapters.runtime.directory import DataDirectory
from leto_adapters.runtime.driver import Runtime


class ServerRunner:
    """The owner of an embedded node's current server and runtime.

    Attributes:
        server: The current server.
        runtime: The runtime that drives it.
        on_restart: Called when `server` and `runtime` have been replaced by new ones.
    """

    server: Server
    runtime: Runtime
    on_restart: Callable[[], None]

    def __init__(
        self,
        settings: Settings,
        machine: ReplicatedMachine | DiskAdapter | ObjectMachine,
        directory: DataDirectory,
        tls: Tls | None,
    ) -> None:
        self._settings = settings
        self._machine = machine
        self._directory = directory
        self._tls = tls
        self._is_stopping = False
        self.on_restart = lambda: None

    async def start(self) -> asyncio.Task[Stop]:
        """Start the server, and return a task that ends when the node has finally stopped.

        If the node can repair itself from its peers, first save the machine's initial state, from
        which a repair starts again.

        Raises:
            CannotListen: The address cannot be bound.
        """
        if self._settings.repairs and self._settings.join is not None:
            self._machine.save_initial_state()
        return asyncio.create_task(self._supervise(await self._start_server()))

    def request_stop(self, reason: str) -> None:
        """Stop the server gracefully, and start no other."""
        self._is_stopping = True
        self.runtime.request_stop(reason)

    async def _start_server(self) -> asyncio.Task[Stop]:
        """Run a new server as a task, and restore the loop's exception handler that it replaces.

        Unrelated errors in the program's event loop must not stop the node.
        """
        sockets = listen(self._settings.peer_bind_address)
        self.server = Server(self._settings, random.Random(os.urandom(32)), machine=self._machine)
        self.runtime = Runtime(self.server, self._directory, {Port.PEER: sockets}, self._tls)
        loop = asyncio.get_running_loop()
        handler = loop.get_exception_handler()
        server_task = asyncio.create_task(self.runtime.run())
        await asyncio.sleep(0)
        loop.set_exception_handler(handler)
        return server_task

    async def _supervise(self, server_task: asyncio.Task[Stop]) -> Stop:
        """Wait until a server stops for another reason than a repair, and return its `Stop`."""
        while (stop := await self._wait_for_stop(server_task)).exit_code == EXIT_RESTART:
            if self._is_stopping:
                return Stop(0, "")  # the next start continues the repair
            self._machine.restore_initial_state()
            server_task = await self._start_server()
            self.on_restart()
        return stop

    async def _wait_for_stop(self, server_task: asyncio.Task[Stop]) -> Stop:
        """Return why a server has stopped. If a machine on disk has wrong data, record that.

        Wrong results end the node, because the program may be at fault. Its next start then fetches
        a new copy. Data that is found to be damaged is repaired at once.
        """
        try:
            return await server_task
        except OutcomesDiffer:
            if isinstance(self._machine, DiskAdapter):
                self._machine.mark_damaged("its commands had other results than on other nodes")
            raise
        except DataDamaged as error:
            assert isinstance(self._machine, DiskAdapter), "only a machine on disk raises this"
            self._machine.mark_damaged(str(error))
            return Stop(EXIT_RESTART, str(error))
