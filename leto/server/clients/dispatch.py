"""Dispatch from a command's name to its handler, for the commands that need no keys.

Other modules fill the handler tables. The subclass in `leto.server.keys.routing` adds reads and
writes of keys.
"""

from typing import Final

from leto.kv import Command, Kind, command_for
from leto.kv.generic.glob import COMPILE_WORK_PER_BYTE
from leto.resp import ErrorReply, Reply, Request
from leto.server.clients.connections import ClientConnection, CommandHandler, ImmediateHandler
from leto.server.clients.pubsub import PubSub
from leto.server.clients.statistics import Statistics
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog

PATTERN_COMMANDS: Final = frozenset({"command", "config", "psubscribe", "pubsub"})
"""The commands with patterns that do not run in the state machine."""

_WORK_PER_PATTERN: Final = 2_000  # for matching it against a few hundred names


def pattern_work(command: Command, request: Request) -> int:
    """Estimate the CPU cost, in abstract work units, of a request's glob patterns.

    `command` is PSUBSCRIBE, CONFIG (GET), PUBSUB (CHANNELS or SHARDCHANNELS), or COMMAND, whose
    pattern is the fifth word of `COMMAND LIST FILTERBY PATTERN pattern`.
    """
    subcommand = request[1].upper() if len(request) > 1 else b""
    if command.name == "psubscribe":
        patterns = request[1:]
    elif subcommand in {b"GET", b"CHANNELS", b"SHARDCHANNELS"}:
        patterns = request[2:]
    else:
        patterns = request[4:] if subcommand == b"LIST" else ()
    return _WORK_PER_PATTERN * len(patterns) + COMPILE_WORK_PER_BYTE * sum(map(len, patterns))


class CommandDispatcher:
    """The tables of command handlers, and the loop that calls them.

    Each of the `immediate_handlers` returns its reply. The `handlers` may reply later.
    """

    def __init__(self, log: ReplicatedLog, pubsub: PubSub, statistics: Statistics) -> None:
        self.statistics = statistics
        self.overload = log.overload
        self.batches = log.batches
        self.availability = log.availability
        self._reads = log.reads
        self._admission = log.admission
        self.handlers: Final[dict[str, CommandHandler]] = dict(pubsub.handlers)
        self.immediate_handlers: Final[dict[str, ImmediateHandler]] = {}

    def execute_immediate(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> Reply:
        """Execute a command that needs neither the log nor the state machine; return its reply.

        While the node is booting (it has no `cluster_view`), connection commands without Redis's
        `loading` flag are rejected. READONLY also notifies the read path that a client will read
        local, possibly stale data.
        """
        must_wait_for_boot = self._admission.cluster_view is None and "loading" not in command.flags
        if must_wait_for_boot and command.kind is Kind.CONNECTION:
            return errors.LOADING
        if command.name == "readonly":
            self._reads.expect_stale_reads()
        return self.immediate_handlers[command.name](connection, request)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Check and dispatch requests in order, until one is exclusive or the connection closes.

        Glob patterns count against the connection's CPU allowance for this turn. Once that is spent
        (`has_spent_cpu_allowance`), the remaining requests are deferred.
        """
        remaining = iter(requests)
        for request in remaining:
            command = command_for(request)
            if connection.guard is not None:
                command, request = connection.guard(command, request)  # noqa: PLW2901 - may rewrite it
            if isinstance(command, Command) and command.name in PATTERN_COMMANDS:
                connection.charge_work(pattern_work(command, request))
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
            if not connection.is_serving or connection.has_spent_cpu_allowance:
                connection.defer(list(remaining))
                return
