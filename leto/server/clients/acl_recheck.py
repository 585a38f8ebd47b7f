"""The second permission check, for requests that were still pending when the ACL changed."""

from leto.kv import command_for, unwrap_envelope
from leto.resp import ErrorReply, Request
from leto.server.clients.connection_state import ClientState, Guard
from leto.server.log import errors
from leto.server.log.pending import PendingRead, PendingReply


def check_pending(client: ClientState, pending: PendingReply) -> ErrorReply | None:
    """Return the denial of any of the pending requests, or None if all are still allowed.

    A connection that is closing may have lost its user, and its guard is then out of date.
    `pending.reply_hook` is set if the server has replaced the client's request by another one.
    """
    if client.close_after_reply:
        return errors.USERS_CHANGED
    if client.guard is None:
        return None
    if pending.reply_hook is not None:
        # The server has rewritten this request (a transaction or an ACL change), so it cannot be
        # checked again. The client can retry it.
        return errors.USERS_CHANGED
    for request in pending.requests:
        denial = _check_request(client.guard, request)
        if denial is not None:
            return denial
    return None


def check_read(client: ClientState, pending: PendingRead, request: Request) -> ErrorReply | None:
    """Return the denial of one request of a pending read, or None if it is still allowed.

    If the client has no guard, or the server has rewritten the request (`reply_hook` is set), there
    is nothing to check per request, and `check_pending` decides for the whole read.
    """
    if client.guard is None or pending.reply_hook is not None:
        return check_pending(client, pending)
    return _check_request(client.guard, request)


def _check_request(guard: Guard, request: Request) -> ErrorReply | None:
    """Run a request through the guard, and return the error if it is denied."""
    inner_request = unwrap_envelope(request)
    command, _ = guard(command_for(inner_request), inner_request)
    return command if isinstance(command, ErrorReply) else None
