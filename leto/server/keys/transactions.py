"""MULTI, EXEC, DISCARD and WATCH.

Responsible for the queue of commands, and for turning it into one request for the log. Commands in the queue that concern the
connection or the node are answered here, after the others, and their answers are put in their places. If CONFIG SET changes
a setting of the cluster, the change is the last part of the request for the log.

A client may send the next commands without waiting for the answer to WATCH. This node serves them only after that answer,
because EXEC has to compare its values. The same holds after an EXEC with commands for the connection, such as SELECT, and after a
long EXEC, which is encoded in steps.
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
_MOVED_KEY_TOKEN: Final = b"moved"  # no value has this token, so EXEC will answer null
_ABORTED: Final = ErrorReply("EXECABORT Transaction discarded because of previous errors.")


class Transactions:
    """Serves these commands."""

    def __init__(
        self,
        router: Router,
        admission: AdmissionControl,
        background: BackgroundJobs,
        groups: ShardManager,
        cluster_config: ClusterConfig,
    ) -> None:
        self._router = router
        self._redirector = groups.redirector
        self._proxy = groups.proxy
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
        if connection.transaction is not None:
            connection.reply(_NESTED_MULTI)
            return
        connection.transaction = TransactionQueue()
        connection.reply(OK)

    def _discard(self, connection: ClientConnection, _request: Request) -> None:
        connection.reply(_DISCARD_WITHOUT_MULTI if connection.transaction is None else OK)
        if connection.transaction is not None:
            connection.reset_transaction()

    def _watch(self, connection: ClientConnection, request: Request) -> None:
        """Keep the current tokens of the keys, except for keys that are watched already."""
        if connection.transaction is not None:
            connection.reply(_WATCH_INSIDE_MULTI)
            return
        number, watched = connection.db_index, connection.watched_keys
        keys = [key for key in dict.fromkeys(request[1:]) if (number, key) not in watched]

        def seen(reply: Reply) -> Reply:
            connection.resume_requests()
            if self._proxy.should_proxy(connection, reply):  # the group has divided meanwhile
                reply = (_MOVED_KEY_TOKEN,) * len(keys)
            if not isinstance(reply, tuple):
                return reply
            tokens = [token for token in reply if isinstance(token, bytes)]
            watched.update(zip(zip(repeat(number), keys, strict=False), tokens, strict=True))
            return OK

        asked = (DATABASE, b"%d" % number, WATCH, *keys)
        rejection = self._redirector.check_transaction([(number, key) for key in keys], ())
        if rejection is None:
            connection.suspend_requests()
            self._router.submit(connection, asked, seen, is_write=False)
        elif self._proxy.should_proxy(connection, rejection):
            self._proxy.submit(connection, asked)
        else:
            connection.reply(rejection)

    def _exec(self, connection: ClientConnection, _request: Request) -> None:
        queue, watched = connection.transaction, connection.watched_keys
        if queue is None:
            connection.reply(_EXEC_WITHOUT_MULTI)
            return
        connection.reset_transaction()
        ticket, connection.ticket = connection.ticket, None
        stale = self._router.check_ticket(ticket) if ticket is not None else None
        if stale is not None or queue.is_aborted:
            connection.reply(stale or _ABORTED)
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
        shared = (
            self._cluster_config.control_commands_for_transaction(commands)
            if len(requests) < len(commands)
            else []
        )
        if isinstance(shared, ErrorReply):
            connection.reply(errors.exec_aborted(shared))
            return
        logged = requests + shared  # `done` leaves out the replies to the settings
        words = len(watched) + sum([len(request) for request in requests])
        is_long = words > ELEMENTS_AT_ONCE
        holds_up = is_long or len(requests) < len(commands)  # the client's next commands

        def done(reply: Reply) -> Reply:
            connection.resume_requests()
            if not isinstance(reply, tuple):
                return reply  # an error, or a watched key has changed
            replies = iter(reply)
            answer = self._router.execute_immediate
            return tuple(
                command
                if isinstance(command, ErrorReply)
                else next(replies)
                if command.runs_in_machine
                else answer(connection, command, request)
                for command, request in commands
            )

        if not logged and not watched:
            connection.reply(done(()))
            return
        if self._redirect_or_proxy(
            connection, watched, requests, may_proxy=len(requests) == len(commands)
        ):
            return
        if holds_up:
            connection.suspend_requests()
        is_tracked = (
            connection.tracking is not None and connection.tracking.consume_tracking_decision()
        )
        is_write = any(
            self._router.kind_of(connection, command, request) is Kind.WRITE
            for command, request in queue.commands
        )

        def ask(arguments: tuple[bytes, bytes]) -> None:
            request = (
                *control_command(TRANSACTION, *arguments),
                *(() if ticket is None else (ticket,)),
            )
            self._router.submit(
                connection,
                request,
                done if holds_up else unchanged,
                is_write=is_write or bool(shared),
                force_forward=bool(shared) and not is_write,
                is_tracked=is_tracked,
                inner_requests=requests,
            )

        def ask_in_steps() -> Steps[None]:
            arguments = yield from encode_transaction_in_steps(watched, logged)
            if not connection.close_after_reply:  # otherwise no client waits for the answer
                ask(arguments)

        if is_long:
            self._background.add(ask_in_steps())
        else:
            ask(encode_transaction(watched, logged))

    def _redirect_or_proxy(
        self,
        connection: ClientConnection,
        watched: WatchTokens,
        requests: list[Request],
        *,
        may_proxy: bool,
    ) -> bool:
        """Refuse a transaction for another group, or pass it on; False if this group executes it.

        `may_pass`: the transaction has no commands for this connection, such as SELECT.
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


def _with_selected_databases(number: int, commands: Sequence[CheckedRequest]) -> list[Request]:
    """The requests for the state machine, each with the database that is selected at its place."""
    requests: list[Request] = []
    for command, request in commands:
        if isinstance(command, ErrorReply):
            continue
        if command.runs_in_machine:
            requests.append(in_database(number, request))
        elif command.name == "select":
            index = parse_integer(request[1])
            number = index if index is not None and 0 <= index < DATABASE_COUNT else number
    return requests
