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

from leto.kv import (
    DATABASE_COUNT,
    TRANSACTION,
    WATCH,
    Kind,
    in_database,
    lean,
    may_grow,
    transaction,
)
from leto.kv.requests.transactions import Watched, transaction_in_steps
from leto.log_words import DATABASE, internal
from leto.resp import OK, ErrorReply, Reply, Request, parse_integer
from leto.server.clients.access import checked_again
from leto.server.clients.connections import ClientConnection, Serve
from leto.server.clients.session import Checked, Queue
from leto.server.groups.groups import Groups
from leto.server.host.background import BackgroundJobs
from leto.server.keys.routing import Router
from leto.server.keys.settings import SharedSettings
from leto.server.log import errors
from leto.server.log.objections import Objections
from leto.server.log.slots import unchanged
from leto.steps import ELEMENTS_AT_ONCE, Steps

_NESTED: Final = ErrorReply("ERR MULTI calls can not be nested")
_EXEC_ALONE: Final = ErrorReply("ERR EXEC without MULTI")
_DISCARD_ALONE: Final = ErrorReply("ERR DISCARD without MULTI")
_WATCH_INSIDE: Final = ErrorReply("ERR WATCH inside MULTI is not allowed")
_MOVED_AWAY: Final = b"moved"  # no value has this token, so EXEC will answer null
_ABORTED: Final = ErrorReply("EXECABORT Transaction discarded because of previous errors.")


class Transactions:
    """Serves these commands."""

    def __init__(
        self,
        router: Router,
        objections: Objections,
        background: BackgroundJobs,
        groups: Groups,
        settings: SharedSettings,
    ) -> None:
        self._router = router
        self._directing = groups.directing
        self._passing = groups.passing
        self._background = background
        self._settings = settings
        self._objections = objections
        self.commands: Final[dict[str, Serve]] = {
            "multi": self._multi,
            "exec": self._exec,
            "discard": self._discard,
            "watch": self._watch,
        }

    def _multi(self, connection: ClientConnection, _request: Request) -> None:
        if connection.queue is not None:
            connection.reply(_NESTED)
            return
        connection.queue = Queue()
        connection.reply(OK)

    def _discard(self, connection: ClientConnection, _request: Request) -> None:
        connection.reply(_DISCARD_ALONE if connection.queue is None else OK)
        if connection.queue is not None:
            connection.forget_transaction()

    def _watch(self, connection: ClientConnection, request: Request) -> None:
        """Keep the current tokens of the keys, except for keys that are watched already."""
        if connection.queue is not None:
            connection.reply(_WATCH_INSIDE)
            return
        number, watched = connection.database, connection.watched
        keys = [key for key in dict.fromkeys(request[1:]) if (number, key) not in watched]

        def seen(reply: Reply) -> Reply:
            connection.go_on_serving()
            if self._passing.takes(connection, reply):  # the group has divided meanwhile
                reply = (_MOVED_AWAY,) * len(keys)
            if not isinstance(reply, tuple):
                return reply
            tokens = [token for token in reply if isinstance(token, bytes)]
            watched.update(zip(zip(repeat(number), keys, strict=False), tokens, strict=True))
            return OK

        asked = (DATABASE, b"%d" % number, WATCH, *keys)
        objection = self._directing.objection_to_transaction([(number, key) for key in keys], ())
        if objection is None:
            connection.stop_serving()
            self._router.ask(connection, asked, seen, is_write=False)
        elif self._passing.takes(connection, objection):
            self._passing.begin(connection, asked)
        else:
            connection.reply(objection)

    def _exec(self, connection: ClientConnection, _request: Request) -> None:
        queue, watched = connection.queue, connection.watched
        if queue is None:
            connection.reply(_EXEC_ALONE)
            return
        connection.forget_transaction()
        ticket, connection.ticket = connection.ticket, None
        stale = self._router.objection_to(ticket) if ticket is not None else None
        if stale is not None or queue.is_refused:
            connection.reply(stale or _ABORTED)
            return
        objection = self._objections.to_growth()
        if objection is not None and any(
            self._router.kind_of(connection, command, request) is Kind.WRITE and may_grow(request)
            for command, request in queue.commands
        ):
            connection.reply(errors.aborted(objection))
            return
        commands = checked_again(connection, queue.commands)
        requests = _in_databases(connection.database, commands)
        if objection is not None:
            requests = [lean(request, objection) for request in requests]
        shared = self._settings.for_transaction(commands) if len(requests) < len(commands) else []
        if isinstance(shared, ErrorReply):
            connection.reply(errors.aborted(shared))
            return
        logged = requests + shared  # `done` leaves out the replies to the settings
        words = len(watched) + sum([len(request) for request in requests])
        is_long = words > ELEMENTS_AT_ONCE
        holds_up = is_long or len(requests) < len(commands)  # the client's next commands

        def done(reply: Reply) -> Reply:
            connection.go_on_serving()
            if not isinstance(reply, tuple):
                return reply  # an error, or a watched key has changed
            replies = iter(reply)
            answer = self._router.answer
            return tuple(
                command
                if isinstance(command, ErrorReply)
                else next(replies)
                if command.is_executed
                else answer(connection, command, request)
                for command, request in commands
            )

        if not logged and not watched:
            connection.reply(done(()))
            return
        if self._is_elsewhere(
            connection, watched, requests, may_pass=len(requests) == len(commands)
        ):
            return
        if holds_up:
            connection.stop_serving()
        is_tracked = connection.tracked is not None and connection.tracked.remembers_next()
        is_write = any(
            self._router.kind_of(connection, command, request) is Kind.WRITE
            for command, request in queue.commands
        )

        def ask(arguments: tuple[bytes, bytes]) -> None:
            request = *internal(TRANSACTION, *arguments), *(() if ticket is None else (ticket,))
            self._router.ask(
                connection,
                request,
                done if holds_up else unchanged,
                is_write=is_write or bool(shared),
                is_passed_on=bool(shared) and not is_write,
                is_tracked=is_tracked,
                inner=requests,
            )

        def ask_in_steps() -> Steps[None]:
            arguments = yield from transaction_in_steps(watched, logged)
            if not connection.is_leaving:  # otherwise no client waits for the answer
                ask(arguments)

        if is_long:
            self._background.add(ask_in_steps())
        else:
            ask(transaction(watched, logged))

    def _is_elsewhere(
        self,
        connection: ClientConnection,
        watched: Watched,
        requests: list[Request],
        *,
        may_pass: bool,
    ) -> bool:
        """Refuse a transaction for another group, or pass it on; False if this group executes it.

        `may_pass`: the transaction has no commands for this connection, such as SELECT.
        """
        objection = self._directing.objection_to_transaction(watched, requests)
        if objection is None:
            return False
        if may_pass and self._passing.takes(connection, objection):
            self._passing.begin(connection, internal(TRANSACTION, *transaction(watched, requests)))
        else:
            connection.reply(objection)
        return True


def _in_databases(number: int, commands: Sequence[Checked]) -> list[Request]:
    """The requests for the state machine, each with the database that is selected at its place."""
    requests: list[Request] = []
    for command, request in commands:
        if isinstance(command, ErrorReply):
            continue
        if command.is_executed:
            requests.append(in_database(number, request))
        elif command.name == "select":
            index = parse_integer(request[1])
            number = index if index is not None and 0 <= index < DATABASE_COUNT else number
    return requests
