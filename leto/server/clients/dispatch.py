"""The commands for the node itself, with the function that serves each.

Responsible for the table of these functions, which other modules fill. `leto.server.keys.routing` adds the requests for keys
and values.
"""

from typing import Final

from leto.kv import Command, Kind, command_for
from leto.resp import ErrorReply, Reply, Request
from leto.server.clients.connections import ClientConnection, CommandHandler, ImmediateHandler
from leto.server.clients.pubsub import PubSub
from leto.server.clients.statistics import Statistics
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog


class CommandDispatcher:
    """Serves the requests of clients.

    Functions in `immediate_handlers` return the reply. Functions in `handlers` may reply later.
    """

    def __init__(self, log: ReplicatedLog, channels: PubSub, statistics: Statistics) -> None:
        self.statistics = statistics
        self._reads = log.reads
        self._admission = log.admission
        self.handlers: Final[dict[str, CommandHandler]] = dict(channels.handlers)
        self.immediate_handlers: Final[dict[str, ImmediateHandler]] = {}

    def execute_immediate(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> Reply:
        """Answer a command that needs neither the log nor the state machine."""
        is_early = self._admission.cluster_view is None and "loading" not in command.flags
        if is_early and command.kind is Kind.CONNECTION:
            return errors.LOADING
        if command.name == "readonly":
            self._reads.expect_stale_reads()
        return self.immediate_handlers[command.name](connection, request)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve requests that have come together, in order."""
        rest = iter(requests)
        for request in rest:
            command = command_for(request)
            if connection.guard is not None:
                command, request = connection.guard(command, request)  # noqa: PLW2901 - as it goes on
            if isinstance(command, ErrorReply):
                connection.reply(command)
            elif command.name in self.handlers:
                self.handlers[command.name](connection, request)
            elif command.name in self.immediate_handlers:
                connection.reply(self.execute_immediate(connection, command, request))
            else:
                connection.reply(errors.NO_KEYSPACE)
            if connection.close_after_reply:
                return
            if not connection.is_serving:
                connection.defer(list(rest))
                return
