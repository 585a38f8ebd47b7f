"""The classification of a server's turns, for the walks."""

from typing import Final

from leto.server import world
from leto_sim.reports.trace import Journal
from leto_sim.systems.servers.process import SansIoProcess
from leto_sim.systems.servers.trace import EventRecorder
from leto_sim.world.result import PropertyViolated

NO_ERROR_LOGGED: Final = "a server logs an error only for a fault that was injected"
_EXPECTED_ERRORS: Final = ("disk full", "memory full", "RECOVERY", "RAFT FOUND", "repair:")


class TurnRecorder(EventRecorder):
    """An event recorder that classifies each turn.

    A turn's signature is the set of the kinds of I/O that the server requested in it.

    Attributes:
        last_process: The name of the process that took the last turn.
        last_signature: The signature of that turn.
        expected_errors: The beginnings of the errors that the injected faults may make servers log.
    """

    def __init__(self, journal: Journal) -> None:
        super().__init__(journal)
        self.last_process = ""
        self.last_signature: frozenset[object] = frozenset()
        self.expected_errors: tuple[str, ...] = _EXPECTED_ERRORS
        self._signature: set[object] = set()

    def on_action(
        self, process: SansIoProcess, action: world.ServerEvent | world.ServerAction
    ) -> None:
        """Record an I/O request (`order`) of a server, and add its kind to the turn's signature.

        The kind is the type of each operation of a disk job, the event name of a log line, or else
        the request's type. `on_event` is the base class's way to record any input or output.

        Raises:
            PropertyViolated: The server logs an error that no injected fault explains.
        """
        self.on_event(process, action)
        if type(action) is world.DiskJob:
            self._signature.update(map(type, action.steps))
        elif type(action) is world.LogLine:
            self._signature.add(action.event)
            if action.level is world.LogLevel.ERROR and not action.event.startswith(
                self.expected_errors
            ):
                raise PropertyViolated(NO_ERROR_LOGGED, f"{action}", node=process.name)
        else:
            self._signature.add(type(action))

    def after_turn(self, process: SansIoProcess) -> None:
        """Publish the finished turn's process and signature, and start an empty signature."""
        self.last_process, self.last_signature = process.name, frozenset(self._signature)
        self._signature.clear()
        super().after_turn(process)
