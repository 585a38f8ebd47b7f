"""Transactions: MULTI, EXEC, DISCARD and WATCH.

EXEC turns the queued commands into one request for the state machine. Queued commands that affect
only the connection or the node are executed here afterwards, and their replies are merged into
position. A CONFIG SET of a cluster-wide setting is appended to the request as a control command.

WATCH reads a *token* for each key, which represents its value and expiry. EXEC succeeds only if the
tokens still match. So requests that are pipelined after WATCH wait for its reply. They also wait
after an EXEC that contains connection commands such as SELECT, and after a large EXEC, which is
encoded incrementally.
"""

from collections.abc import Sequence
from itertools import repeat
from typing import Final

from leto.control_commands import DATABASE, control_command
from leto.kv import (
    DATABASE_COUNT,
    TRANSACTION,
    WATCH,
    Kind,
    deny_growth,
    encode_transaction,
    in_database,
    may_grow,
)
from leto.kv.requests.transactions import WatchTokens, encode_transaction_in_steps
from leto.resp import OK, ErrorReply, Reply, Request, parse_integer
from leto.server.clients.auth import recheck_permissions
from leto.server.clients.connection_state import CheckedRequest, TransactionQueue
from leto.server.clients.connections import ClientConnection, CommandHandler
from leto.server.host.background import BackgroundJobs
from leto.server.keys.cluster_config import ClusterConfig
from leto.server.keys.routing import Router
from leto.server.log import errors
from leto.server.log.admission import AdmissionControl
from leto.server.log.pending import unchanged
from leto.server.sharding.manager import ShardManager
from leto.steps import ELEMENTS_AT_ONCE, Steps

_NESTED_MULTI: Final = ErrorReply("ERR MULTI calls can not be nested")
_EXEC_WITHOUT_MULTI: Final = ErrorReply("ERR EXEC without MULTI")
_DISCARD_WITHOUT_MULTI: Final = ErrorReply("ERR DISCARD without MULTI")
_WATCH_INSIDE_MULTI: Final = ErrorReply("ERR WATCH inside MULTI is not allowed")
_MOVED_KEY_TOKEN: Final = b"moved"  # matches no value, so EXEC will reply null
_ABORTED: Final = ErrorReply("EXECABORT Transaction discarded because of previous errors.")


class Transactions:
    """The handlers of MULTI, EXEC, DISCARD and WATCH."""

    def __init__(
        self,
        router: Router,
        admission: AdmissionControl,
        background: BackgroundJobs,
        shard_manager: ShardManager,
        cluster_config: ClusterConfig,
    ) -> None:
        self._router = router
        self._redirector = shard_manager.redirector
        self._proxy = shard_manager.proxy
        self._background = background
        self._cluster_config = cluster_config
        self._admission = admission
        self.handlers: Final[dict[str, CommandHandler]] = {
            "multi": self._multi,
            "exec": self._exec,
            "discard": self._discard,
            "watch": self._watch,
        }

    def _multi(self, connection: ClientConnection, _request: Request) -> None:
        """Serve MULTI: start queueing the connection's commands."""
        if connection.transaction is not None:
            connection.reply(_NESTED_MULTI)
            return
        connection.transaction = TransactionQueue()
        connection.reply(OK)

    def _discard(self, connection: ClientConnection, _request: Request) -> None:
        """Serve DISCARD: drop the queued commands and the watched keys."""
        connection.reply(_DISCARD_WITHOUT_MULTI if connection.transaction is None else OK)
        if connection.transaction is not None:
            connection.reset_transaction()

    def _watch(self, connection: ClientConnection, request: Request) -> None:
        """Serve WATCH: read and store the tokens of the keys that are not watched yet."""
        if connection.transaction is not None:
            connection.reply(_WATCH_INSIDE_MULTI)
            return
        db_index, watched = connection.db_index, connection.watched_keys
        keys = [key for key in dict.fromkeys(request[1:]) if (db_index, key) not in watched]

        def store_tokens(reply: Reply) -> Reply:
            connection.resume_requests()
            if self._proxy.should_proxy(connection, reply):  # the shard has split meanwhile
                reply = (_MOVED_KEY_TOKEN,) * len(keys)
            if not isinstance(reply, tuple):
                return reply
            tokens = [token for token in reply if isinstance(token, bytes)]
            watched.update(zip(zip(repeat(db_index), keys, strict=False), tokens, strict=True))
            return OK

        watch_request = (DATABASE, b"%d" % db_index, WATCH, *keys)
        rejection = self._redirector.check_transaction([(db_index, key) for key in keys], ())
        if rejection is None:
            connection.suspend_requests()
            self._router.submit(connection, watch_request, store_tokens, is_write=False)
        elif self._proxy.should_proxy(connection, rejection):
            self._proxy.submit(connection, watch_request)
        else:
            connection.reply(rejection)

    def _exec(self, connection: ClientConnection, _request: Request) -> None:
        """Serve EXEC: recheck the queued commands, and submit them as one atomic request.

        The request is a write if any command writes, and otherwise a read. It is redirected or
        proxied if its keys belong to another shard.
        """
        queue, watched = connection.transaction, connection.watched_keys
        if queue is None:
            connection.reply(_EXEC_WITHOUT_MULTI)
            return
        connection.reset_transaction()
        ticket, connection.ticket = connection.ticket, None
        ticket_error = self._router.check_ticket(ticket) if ticket is not None else None
        if ticket_error is not None or queue.is_aborted:
            connection.reply(ticket_error or _ABORTED)
            return
        rejection = self._admission.check_space()
        if rejection is not None and any(
            self._router.kind_of(connection, command, request) is Kind.WRITE and may_grow(request)
            for command, request in queue.commands
        ):
            connection.reply(errors.exec_aborted(rejection))
            return
        commands = recheck_permissions(connection, queue.commands)
        requests = _with_selected_databases(connection.db_index, commands)
        if rejection is not None:
            requests = [deny_growth(request, rejection) for request in requests]
        config_commands = (
            self._cluster_config.control_commands_for_transaction(commands)
            if len(requests) < len(commands)
            else []
        )
        if isinstance(config_commands, ErrorReply):
            connection.reply(errors.exec_aborted(config_commands))
            return
        # `merge_replies` ignores the replies to `config_commands`.
        all_requests = requests + config_commands
        arg_count = len(watched) + sum([len(request) for request in requests])
        is_large = arg_count > ELEMENTS_AT_ONCE
        # Later requests must wait for the reply.
        must_suspend = is_large or len(requests) < len(commands)

        def merge_replies(reply: Reply) -> Reply:
            """Resume the client, run the local commands, and merge all replies in queue order."""
            connection.resume_requests()
            if not isinstance(reply, tuple):
                return reply  # an error, or null because a watched key has changed
            replies = iter(reply)
            execute_locally = self._router.execute_immediate
            return tuple(
                command
                if isinstance(command, ErrorReply)
                else next(replies)
                if command.runs_in_machine
                else execute_locally(connection, command, request)
                for command, request in commands
            )

        if not all_requests and not watched:
            connection.reply(merge_replies(()))
            return
        if self._redirect_or_proxy(
            connection, watched, requests, may_proxy=len(requests) == len(commands)
        ):
            return
        if must_suspend:
            connection.suspend_requests()
        is_tracked = (
            connection.tracking is not None and connection.tracking.consume_tracking_decision()
        )
        is_write = any(
            self._router.kind_of(connection, command, request) is Kind.WRITE
            for command, request in queue.commands
        )

        def submit(arguments: tuple[bytes, bytes]) -> None:
            request = (
                *control_command(TRANSACTION, *arguments),
                *(() if ticket is None else (ticket,)),
            )
            self._router.submit(
                connection,
                request,
                merge_replies if must_suspend else unchanged,
                is_write=is_write or bool(config_commands),
                force_forward=bool(config_commands) and not is_write,
                is_tracked=is_tracked,
                inner_requests=requests,
            )

        def encode_and_submit() -> Steps[None]:
            arguments = yield from encode_transaction_in_steps(watched, all_requests)
            if not connection.close_after_reply:  # otherwise the client is gone
                submit(arguments)

        if is_large:
            self._background.add(encode_and_submit())
        else:
            submit(encode_transaction(watched, all_requests))

    def _redirect_or_proxy(
        self,
        connection: ClientConnection,
        watched: WatchTokens,
        requests: list[Request],
        *,
        may_proxy: bool,
    ) -> bool:
        """Redirect or proxy a transaction that this shard cannot serve; return False if it can.

        `may_proxy` is false if the transaction has commands that must run here, such as SELECT.
        """
        rejection = self._redirector.check_transaction(watched, requests)
        if rejection is None:
            return False
        if may_proxy and self._proxy.should_proxy(connection, rejection):
            self._proxy.submit(
                connection, control_command(TRANSACTION, *encode_transaction(watched, requests))
            )
        else:
            connection.reply(rejection)
        return True


def _with_selected_databases(db_index: int, commands: Sequence[CheckedRequest]) -> list[Request]:
    """Return a transaction's state machine requests, each wrapped with its database.

    The database starts as `db_index`, and follows the SELECT commands in the transaction.
    """
    requests: list[Request] = []
    for command, request in commands:
        if isinstance(command, ErrorReply):
            continue
        if command.runs_in_machine:
            requests.append(in_database(db_index, request))
        elif command.name == "select":
            selected = parse_integer(request[1])
            db_index = (
                selected if selected is not None and 0 <= selected < DATABASE_COUNT else db_index
            )
    return requests
