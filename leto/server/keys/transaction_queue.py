"""The queueing of commands between MULTI and EXEC; `transactions` serves EXEC itself."""

from typing import Final

from leto.kv import (
    Command,
    Kind,
    may_grow,
)
from leto.resp import (
    ErrorReply,
    Request,
    Simple,
)
from leto.server.clients.client_memory import STATE_MEMORY_EXCEEDED, StateKind
from leto.server.clients.connection_state import TransactionQueue
from leto.server.clients.connections import ClientConnection
from leto.server.clients.pubsub import PubSub
from leto.server.keys.submission import Submitter
from leto.server.log import errors
from leto.server.log.admission import AdmissionControl

# The memory of a queued command and of each argument, apart from the arguments' bytes.
_COMMAND_BYTES: Final = 112
_ARGUMENT_BYTES: Final = 56

_QUEUED: Final = Simple("QUEUED")
_NOT_QUEUED: Final = frozenset({"multi", "exec", "discard", "watch", "reset", "quit"})
_NOT_ALLOWED_IN_MULTI: Final = ErrorReply("ERR Command not allowed inside a transaction")


def is_queued(command: Command | ErrorReply) -> bool:
    """Return whether a request inside MULTI goes to the queue, instead of being served at once."""
    return isinstance(command, ErrorReply) or command.name not in _NOT_QUEUED


class TransactionQueuer:
    """The checks that a command must pass to join a transaction."""

    def __init__(
        self, submitter: Submitter, admission: AdmissionControl, pubsub: PubSub, bytes_max: int
    ) -> None:
        self._submitter = submitter
        self._admission = admission
        self._pubsub = pubsub
        self._bytes_max = bytes_max

    def add(
        self,
        connection: ClientConnection,
        queue: TransactionQueue,
        command: Command | ErrorReply,
        request: Request,
    ) -> None:
        """Queue a command for EXEC and reply QUEUED, or reject it and abort the transaction."""
        size_bytes = sum(map(len, request))
        queue.size_bytes += size_bytes
        rejection = (
            command
            if isinstance(command, ErrorReply)
            else self._check_can_queue(connection, command, request)
        )
        if rejection is None and not queue.is_aborted:
            memory_bytes = size_bytes + _COMMAND_BYTES + len(request) * _ARGUMENT_BYTES
            if queue.size_bytes > self._bytes_max:
                rejection = errors.too_large(queue.size_bytes, self._bytes_max)
            elif not connection.memory.try_add(StateKind.TRANSACTION, memory_bytes):
                rejection = STATE_MEMORY_EXCEEDED
        if rejection is not None:
            queue.is_aborted = True
            queue.commands.clear()
            connection.memory.release(StateKind.TRANSACTION)
            connection.reject(request, rejection)
            return
        if isinstance(command, Command) and not queue.is_aborted:
            queue.commands.append((command, request))
        connection.reply(_QUEUED)

    def _check_can_queue(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> ErrorReply | None:
        """Return the error if a command cannot be queued in a transaction now, or else None."""
        if "no_multi" in command.flags or command.name in self._pubsub.handlers:
            return _NOT_ALLOWED_IN_MULTI
        kind = self._submitter.kind_of(connection, command, request)
        if kind is Kind.WRITE:
            rejection = connection.unless_held(self._admission.check_write(), request)
            is_full = rejection is errors.LOCAL_DISK_FULL
            if is_full and self._submitter.can_proxy_queued_write(connection, request):
                return None
            if rejection is None and may_grow(request):
                rejection = self._admission.check_space()
            return rejection
        return self._admission.check_read() if kind is Kind.READ else None
