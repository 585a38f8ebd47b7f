"""With `-writes forward`, this node passes a request for another group's key on, and returns that group's reply.

So clients that know only one address keep working after a division. Each client gets connections of its own to the other groups,
with its database, protocol and user. This node sends what the client has sent, and returns the bytes of the reply as they come.

Responsible for these connections, and for repeating a request that was certainly not executed.

Invariants:
    1. A client's requests take effect in their order: a request is passed on when all earlier ones are answered, and later
       ones wait for its answer.
    2. A write that may have been executed is never sent again. Its client gets `UNKNOWN`.
    3. A transaction runs only if the connection that has watched its keys still exists. Otherwise EXEC answers null.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

import attrs

from leto.kv import (
    TRANSACTION,
    WATCH,
    Command,
    KeyValueMachine,
    Kind,
    command_for,
    command_in,
    has_to_wait,
    in_database,
    requests_in,
)
from leto.kv.groups.slots import slot_in, slot_of_transaction
from leto.kv.groups.table import NOT_SERVED, GroupNode, is_moved, moved
from leto.kv.storage.databases import SCRIPTS
from leto.kv.users import DEFAULT_USER
from leto.log_words import DATABASE, SESSION_OWNERS_LEVEL
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, RESP2, ErrorReply, Protocol, Reply, Request, encode_reply
from leto.server.clients.connections import ClientConnection
from leto.server.clients.personas import Persona
from leto.server.groups.connection import Broken, GroupConnection, parsed
from leto.server.groups.neighbours import Neighbour, Neighbours
from leto.server.host.host import Host
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.log import Log
from leto.server.log.slots import BlockedSlot, ReadSlot, Slot, unchanged
from leto.steps import finish

Done: TypeAlias = Callable[[bytes], None]
"""Called with the bytes of the reply."""

_RETRY_US: Final = 10_000
_LOOK_EVERY_US: Final = 2_000_000  # at the other group's leader, while a client waits there
_SENDING_ON: Final = (b"-MOVED ", b"-not leader ")
_NOT_EXECUTED: Final = (*_SENDING_ON, b"-CLUSTERDOWN ", b"-LOADING ")
_SCRIPT_WAS_LOST: Final = encode_reply(errors.LOST_WITH_LEADER, RESP2)
_WITH_SOURCE: Final = {b"EVALSHA": b"EVAL", b"EVALSHA_RO": b"EVAL_RO"}
_FOLLOWING_MOVED: Final = (Persona.CLUSTER, Persona.NODE)


@attrs.define(kw_only=True)
class _Request:
    """A request on its way to another group."""

    slot: int
    database: int
    protocol: Protocol
    commands: list[Request]  # what is sent; the reply to the last one is the answer
    watched: list[bytes]  # the tokens of a transaction's watched keys
    is_read: bool
    is_blocking: bool
    is_wanted: Callable[[], bool]
    done: Done
    give_up_at: Micros = 0


def _request_of(
    request: Request, protocol: Protocol, is_wanted: Callable[[], bool], done: Done
) -> _Request:
    """Turn a request of the log back into the commands of a client."""
    inner, first = command_in(request), request
    watched: list[bytes] = []
    if inner[0] == TRANSACTION:
        queued, tokens = list(requests_in(inner[2])), list(requests_in(inner[1]))
        slot, watched = finish(slot_of_transaction(inner[1], inner[2])), [one[2] for one in tokens]
        first = queued[0] if queued else (DATABASE, tokens[0][0])
        commands = [(b"MULTI",), *map(command_in, queued), (b"EXEC",)]
    else:
        slot, commands = slot_in(request), [inner]
    command = command_for(inner)
    return _Request(
        slot=slot,
        database=int(first[1]) if first[0] == DATABASE else 0,
        protocol=protocol,
        commands=commands,
        watched=watched,
        is_read=isinstance(command, Command) and command.kind_of(inner) is not Kind.WRITE,
        is_blocking=isinstance(command, Command) and command.is_blocking and has_to_wait(inner),
        is_wanted=is_wanted,
        done=done,
    )


def _unanswered(request: _Request, node: GroupNode, reason: str) -> bytes:
    text = f"CLUSTERDOWN the group of slot {request.slot} does not answer, not applied"
    return encode_reply(ErrorReply(f"{text} ({node.name}: {reason})"), request.protocol)


class _Passage:
    """The requests of one client, or of the node itself, one at a time."""

    def __init__(self, passing: "Passing", client: ClientConnection | None) -> None:
        self._passing = passing
        self._host = passing.host
        self._client = client
        self._queue: deque[_Request] = deque()
        self._connections: dict[int, tuple[list[Request], GroupConnection]] = {}  # by group
        self._asking: tuple[Neighbour, GroupNode, GroupConnection] | None = None
        self._asked_at: Micros = 0
        self._looks = 0  # since the request was sent
        self._doubts = 0  # looks at which another node has led the group
        self._watching: GroupConnection | None = None
        self._watch_count = 0
        self._alarm = Alarm(self._host.timers, self._go_on)

    def add(self, request: _Request) -> None:
        """Send a request after the earlier ones."""
        request.give_up_at = self._host.turn.now + self._passing.patience_us
        self._queue.append(request)
        if len(self._queue) == 1:
            self._go_on()

    def hang_up(self, reason: str) -> None:
        """End all connections."""
        connections, self._connections = self._connections, {}
        for _, connection in connections.values():
            connection.fail(reason)

    @property
    def _watch_token(self) -> bytes:
        return b"at another group, %d" % self._watch_count

    def _go_on(self) -> None:
        """Send the first request, or look whether it has waited for too long."""
        if self._asking is not None:
            self._look(*self._asking)
            return
        while self._queue and not self._queue[0].is_wanted():
            self._queue.popleft()
        if not self._queue:
            return
        request, neighbours = self._queue[0], self._passing.neighbours
        owner = neighbours.table.owner_of(request.slot) if neighbours.table else None
        neighbour = neighbours.by_id.get(owner.group_id) if owner else None
        if neighbour is None:  # a node that has just moved waits for the first command of its group
            self._repeat(encode_reply(NOT_SERVED, request.protocol))
            return
        if self._client is not None and self._passing.loses_owner(self._client, request.commands):
            refusal = moved(request.slot, neighbour.node.address)
            self._finish(encode_reply(refusal, request.protocol))
            return
        node, connection = neighbour.node, self._connection_to(neighbour, request)
        is_watched = connection is self._watching
        if any(token != self._watch_token or not is_watched for token in request.watched):
            self._finish(encode_reply(NULL_ARRAY, request.protocol))  # invariant 3
            return
        self._asking, self._looks, self._doubts = (neighbour, node, connection), 0, 0
        self._asked_at = self._host.turn.now
        self._set_next_look(request)
        commands = self._commands_for(request, connection)
        connection.ask(commands, partial(self._answered, neighbour, node))

    def _connection_to(self, neighbour: Neighbour, request: _Request) -> GroupConnection:
        settings: list[Request] = []
        if request.protocol != RESP2:
            settings.append((b"HELLO", b"3"))
        if request.database:
            settings.append((b"SELECT", b"%d" % request.database))
        if self._client is not None and self._passing.names_user(self._client):
            settings.append((b"RAFT", b"AS", self._client.identity.name))
        group_id, address = neighbour.group.group_id, neighbour.node.inner_address
        found = self._connections.get(group_id)
        if found is not None:
            if found[0] == settings and found[1].address == address and not found[1].is_over:
                return found[1]
            found[1].fail("the client needs another connection")
        connection = GroupConnection(self._host, address, group_id, settings)
        self._connections[group_id] = settings, connection
        return connection

    def _commands_for(self, request: _Request, connection: GroupConnection) -> list[Request]:
        """The commands of a request, after an UNWATCH if the connection watches keys that the client has given up."""
        commands, client = request.commands, self._client
        if commands[0][0] == WATCH and client is not None:
            if client.watched and connection is self._watching:
                return commands
            self._watching, self._watch_count = connection, self._watch_count + 1
            return [(b"UNWATCH",), *commands]
        if len(commands) == 1:
            return commands
        # A script that is unknown there would fail inside the transaction, which cannot be repeated.
        commands = [self._passing.with_source(command) for command in commands]
        is_stale = connection is self._watching and not request.watched
        return [(b"UNWATCH",), *commands] if is_stale else commands

    def _look(self, neighbour: Neighbour, node: GroupNode, connection: GroupConnection) -> None:
        """A blocked client waits as long as the node that it waits at answers questions, and seems to lead."""
        self._looks += connection.is_ready
        self._doubts = 0 if neighbour.node == node else self._doubts + 1
        failure = neighbour.last_failure  # the node may have lost this connection, too
        has_failed = failure is not None and failure[0] == node and failure[1] > self._asked_at
        if has_failed or self._doubts > 1 or not self._set_next_look(self._queue[0]):
            connection.fail("no answer in time")

    def _set_next_look(self, request: _Request) -> bool:
        """Set the alarm for a request that has been sent; False if its answer is overdue."""
        now = self._host.turn.now
        at = request.give_up_at
        if request.is_blocking:
            wait_us = self._passing.timeout_us(request)
            at = min(at + wait_us, now + _LOOK_EVERY_US) if wait_us else now + _LOOK_EVERY_US
        self._alarm.set(at)
        return at > now

    def _answered(
        self, neighbour: Neighbour, node: GroupNode, replies: list[bytes] | Broken
    ) -> None:
        request, self._asking = self._queue[0], None
        if request.is_blocking and self._looks:
            # The client has waited at that node for seconds: the search for another one begins only now.
            request.give_up_at = self._host.turn.now + self._passing.patience_us
        if isinstance(replies, Broken):
            neighbour.has_failed(node)
            if replies.was_sent and not request.is_read:
                self._finish(encode_reply(errors.UNKNOWN, request.protocol))  # invariant 2
                return
            self._repeat(_unanswered(request, node, replies.reason))
            return
        refusal = next((reply for reply in replies if reply.startswith(_NOT_EXECUTED)), None)
        if refusal is not None and refusal != _SCRIPT_WAS_LOST:
            self._follow(neighbour, node, request.slot, parsed(refusal))
            is_sent_on = refusal.startswith(_SENDING_ON)  # the client could not follow
            self._repeat(_unanswered(request, node, "it does not lead") if is_sent_on else refusal)
        elif replies[-1].startswith(b"-NOSCRIPT ") and self._passing.has_source(
            request.commands[0]
        ):
            request.commands = [self._passing.with_source(request.commands[0])]
            self._go_on()
        else:
            if request.commands[0][0] == WATCH and not replies[-1].startswith(b"-"):
                self._note_watched(request)
            self._finish(replies[-1])

    def _follow(self, neighbour: Neighbour, node: GroupNode, slot: int, refusal: Reply) -> None:
        """Choose the node for the next attempt. This node dials only addresses of its table, whatever a reply names."""
        named = [one for one in neighbour.group.nodes if refusal == moved(slot, one.address)]
        if named:
            neighbour.was_sent_to(named[0])
        else:
            neighbour.has_failed(node)

    def _note_watched(self, request: _Request) -> None:
        assert self._client is not None, "only clients watch keys"
        for key in request.commands[0][1:]:
            self._client.watched[request.database, key] = self._watch_token

    def _repeat(self, refusal: bytes) -> None:
        """Try again in a moment; answer with this refusal if the time is up."""
        if self._host.turn.now + _RETRY_US < self._queue[0].give_up_at:
            self._alarm.set_in(_RETRY_US)
        else:
            self._finish(refusal)

    def _finish(self, reply: bytes) -> None:
        request = self._queue.popleft()
        self._alarm.set(self._host.turn.now if self._queue else None)
        request.done(reply)


class _PassedSlot(BlockedSlot):
    """The slot of a request that is passed on when its turn comes."""

    __slots__ = ("_client", "_has_begun", "_passing", "_request")

    def __init__(self, passing: "Passing", client: ClientConnection, request: Request) -> None:
        super().__init__(client, [request], passing.host.turn.now)
        self._passing = passing
        self._client = client
        self._request = _request_of(request, client.protocol, self.is_open, self._answer)
        self._has_begun = False

    @property
    def may_block(self) -> bool:
        """Whether the client waits for an element."""
        return self._request.is_blocking

    def have_turn(self) -> None:
        """All earlier requests of the client are answered: pass this one on."""
        passing = self._passing
        if self._has_begun:
            return
        self._has_begun, self.since = True, passing.host.turn.now
        if passing.log.objections.is_stopping:
            self._answer(encode_reply(errors.STOPPING, self.protocol))
            return
        if not self._request.is_blocking:
            passing.log.deadlines.owe(self)  # a node that stops waits for the answer
        passing.passage_of(self._client).add(self._request)

    def end(self, verdict: Reply) -> None:
        """End the wait for an element, as if the client had disconnected from the other group."""
        if self._request.is_blocking and self.encoded is None:
            self._answer(encode_reply(verdict, self.protocol))
            self._passing.forget(self._client)

    def refuse(self, error: ErrorReply) -> None:
        """The deadline has come."""
        is_read = self._request.is_read and error is errors.UNKNOWN
        self._answer(encode_reply(errors.NO_READ if is_read else error, self.protocol))

    def _answer(self, reply: bytes) -> None:
        if self.encoded is None:
            self.encoded, self._client.waiter = reply, None
            self._client.go_on_serving()


class Passing:
    """Passes requests on to other groups."""

    def __init__(
        self, host: Host, log: Log, machine: KeyValueMachine, neighbours: Neighbours
    ) -> None:
        self.host = host
        self.log = log
        self.neighbours = neighbours
        # A little less than the deadline of a slot, which cannot say "not applied".
        self.patience_us = host.settings.limits.reply_within_us * 39 // 40
        self._machine = machine
        self._passages: dict[ClientConnection, _Passage] = {}
        self._own = _Passage(self, None)
        self._refused: dict[Slot, None] = {}  # by this group's log, and passed on since

    def takes(self, client: ClientConnection, objection: Reply) -> bool:
        """Whether a request that this group refuses with this error is passed on.

        A client with a cache would not hear of changes there. Without a secret, the other group cannot know the user.
        """
        return (
            self.log.objections.forwards
            and is_moved(objection)
            and client.persona not in _FOLLOWING_MOVED
            and client.tracked is None
            and (client.guard is None or self.host.secret.is_set)
        )

    def names_user(self, client: ClientConnection) -> bool:
        """Return whether other groups are told the client's user, for its rules and its sessions."""
        is_named = client.identity.name != DEFAULT_USER
        return client.guard is not None or (is_named and self.host.secret.is_set)

    def loses_owner(self, client: ClientConnection, commands: Sequence[Request]) -> bool:
        """Return whether another group would take this client's session commands for the default user's."""
        return (
            client.identity.name != DEFAULT_USER
            and not self.names_user(client)
            and self._machine.command_level >= SESSION_OWNERS_LEVEL
            and any(command[0].upper() == b"SESSION" for command in commands)
        )

    def begin(self, client: ClientConnection, request: Request) -> None:
        """Pass a request on, in the form that it would have in the log."""
        slot = client.waiter = _PassedSlot(self, client, request)
        client.stop_serving()
        client.owe(slot)
        if client.owed[0] is slot:
            slot.have_turn()

    def take_refused(self, client: ClientConnection, slot: Slot, replies: Sequence[Reply]) -> bool:
        """Pass on the requests of a slot that were under way when the group divided; False if there are none."""
        table = self.neighbours.table or self._machine.groups  # news may come before the entry
        if slot in self._refused:
            return True  # a read was done again with a later write
        if table is None or slot.then not in {None, unchanged}:
            return False
        pieces: list[bytes] = []
        passed: list[_Request] = []
        for number, (request, reply) in enumerate(zip(slot.requests, replies, strict=True)):
            pieces.append(encode_reply(reply, slot.protocol))
            if self.takes(client, reply):
                done = partial(self._fill, client, slot, pieces, number)
                if isinstance(
                    slot, BlockedSlot
                ):  # the only slot with a request as the client has sent it
                    request = in_database(client.database, request)  # noqa: PLW2901 - its form in the log
                one = _request_of(request, slot.protocol, slot.is_open, done)
                if not table.serves(one.slot):  # a script of this group may say MOVED, too
                    pieces[number] = b""
                    passed.append(one)
        if not passed:
            return False
        self._refused = {other: None for other in self._refused if other.encoded is None}
        self._refused[slot] = None
        if isinstance(slot, ReadSlot):
            slot.settle()
        for one in passed:
            self.passage_of(client).add(one)
        return True

    def _fill(
        self, client: ClientConnection, slot: Slot, pieces: list[bytes], number: int, reply: bytes
    ) -> None:
        pieces[number] = reply
        if all(pieces) and slot.encoded is None:
            self._refused.pop(slot, None)
            slot.encoded = b"".join(pieces)
            if isinstance(slot, BlockedSlot):
                client.go_on_serving()
            client.touch()

    def write_own(self, request: Request, then: Callable[[Reply], Reply]) -> None:
        """Pass a write of the node itself on."""

        def done(reply: bytes) -> None:
            then(parsed(reply))

        self._own.add(_request_of(request, RESP2, lambda: True, done))

    def passage_of(self, client: ClientConnection) -> _Passage:
        """The connections of a client to other groups."""
        passage = self._passages.get(client)
        if passage is None:
            passage = self._passages[client] = _Passage(self, client)
        return passage

    def forget(self, client: ClientConnection) -> None:
        """Close the connections of a client."""
        passage = self._passages.pop(client, None)
        if passage is not None:
            self._refused = {slot: None for slot in self._refused if slot.connection is not client}
            passage.hang_up("the client has left")

    def end_all(self, error: ErrorReply) -> None:
        """Answer the clients that wait for an element at another group."""
        for client in list(self._passages):
            if isinstance(client.waiter, _PassedSlot):
                client.waiter.end(error)

    def timeout_us(self, request: _Request) -> Micros:
        """How long a blocking command waits; 0: without a limit."""
        taken_apart = self._machine.take_apart(request.database, request.commands[0])
        return 0 if isinstance(taken_apart, ErrorReply) else taken_apart[1] * 1000

    def has_source(self, command: Request) -> bool:
        """Whether a command is an EVALSHA of a script that this group knows."""
        return self.with_source(command) is not command

    def with_source(self, command: Request) -> Request:
        """An EVAL in place of an EVALSHA: SCRIPT LOAD reaches only the group to which the client is connected."""
        name = _WITH_SOURCE.get(command[0].upper())
        source = self._machine.keyspace(SCRIPTS).get(command[1].lower()) if name else None
        return (name, source, *command[2:]) if name and isinstance(source, bytes) else command
