"""The second permission check, for requests that were still pending when the ACL changed.

If the server has built the requests, as it does for a transaction, the check uses the commands that
the client has sent. So a change fails only what it forbids.
"""

from leto.kv import command_for, unwrap_envelope
from leto.kv.requests.envelope import username_in_envelope
from leto.resp import ErrorReply, Request
from leto.server.clients.connection_state import ClientState, Guard
from leto.server.log import errors
from leto.server.log.pending import PendingRead, PendingReply


def check_pending(client: ClientState, pending: PendingReply) -> ErrorReply | None:
    """Return the denial of any of the pending requests, or None if all are still allowed."""
    if not pending.is_unresolved():
        return errors.USERS_CHANGED  # the client has left, so its guard is out of date
    if client.guard is None:
        return None
    is_rewritten = pending.sent_commands is not None
    for request in pending.sent_commands or pending.requests:
        denial = _check_request(client.guard, request, needs_user=is_rewritten)
        if denial is not None:
            return denial
    return None


def check_read(client: ClientState, pending: PendingRead, request: Request) -> ErrorReply | None:
    """Return the denial of one request of a pending read, or None if it is still allowed."""
    if client.guard is None or pending.sent_commands is not None:
        return check_pending(client, pending)
    return _check_request(client.guard, request, needs_user=False)


def _check_request(guard: Guard, request: Request, *, needs_user: bool) -> ErrorReply | None:
    """Run a request through the guard, and return the error if it is denied.

    With `needs_user`, also reject a script that was encoded while its user was unrestricted. It
    does not name the user, so its commands would not be checked.
    """
    inner_request = unwrap_envelope(request)
    command, guarded = guard(command_for(inner_request), inner_request)
    if isinstance(command, ErrorReply):
        return command
    lacks_user = username_in_envelope(guarded) and not username_in_envelope(request)
    return errors.USERS_CHANGED if needs_user and lacks_user else None
