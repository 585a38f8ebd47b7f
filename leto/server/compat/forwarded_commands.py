"""Writes that a follower of an old release forwards over a client connection.

Such a follower sends `FORWARDED ticket command ...`. The *ticket* names the only term in which the
write may be accepted. It stays with the command in the log, where the follower looks for it if the
leader fails.
"""

from typing import Final

from leto.kv import FORWARDED, Command, Kind, command_for, may_block
from leto.kv.errors import unknown_command
from leto.levels import CONTROL_COMMANDS_LEVEL
from leto.raft.types import Term
from leto.resp import ErrorReply, Request
from leto.server.clients.connection_state import CheckedRequest
from leto.server.clients.connections import ClientConnection
from leto.server.log import errors
from leto.server.log.admission import AdmissionControl
from leto.server.log.log import ReplicatedLog

_TERM_DIGITS_MAX: Final = 20


def unwrap_forwarded(forwarded: Request) -> CheckedRequest:
    """Return the command and the request inside a FORWARDED request.

    The arguments are `FORWARDED ticket command ...`, so the inner request starts at index 2.
    """
    request = forwarded[2:]
    if request[0].upper() == FORWARDED:
        return unknown_command(request), request  # a request is forwarded at most once
    return command_for(request), request


def attach_ticket(
    log: ReplicatedLog,
    connection: ClientConnection,
    ticket: bytes,
    command: Command,
    request: Request,
) -> CheckedRequest:
    """Check the ticket of a forwarded write, and wrap the write as `FORWARDED ticket ...` again.

    The follower finds its write in the log by that prefix. For EXEC, the ticket is stored on the
    connection until the transaction is submitted. Reads, commands queued by MULTI and commands that
    may block need no ticket, and are returned unchanged.

    Returns:
        The command, or the error that rejects it, and the request to execute.
    """
    if command.name == "exec":
        connection.ticket = ticket
    elif (
        command.kind_of(request) is Kind.WRITE
        and connection.transaction is None
        and not (command.is_blocking and may_block(request))
    ):
        rejection = check_ticket(log.admission, ticket) or log.upgrade.check(
            CONTROL_COMMANDS_LEVEL, "forwarded"
        )
        return rejection or command, (FORWARDED, ticket, *request)
    return command, request


def check_ticket(admission: AdmissionControl, ticket: bytes) -> ErrorReply | None:
    """Return an error unless the ticket was issued for the current term."""
    cluster_view = admission.cluster_view
    is_current = cluster_view is not None and _ticket_term(ticket) == cluster_view.raft.current_term
    return None if is_current else errors.TERM_CHANGED


def _ticket_term(ticket: bytes) -> Term:
    """Return the term in which a ticket is valid, or 0 if the ticket is malformed.

    A ticket starts with the term in decimal, followed by a dot.
    """
    term = ticket.partition(b".")[0]
    return int(term) if term.isdigit() and len(term) < _TERM_DIGITS_MAX else 0
