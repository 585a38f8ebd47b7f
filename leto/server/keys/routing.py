"""Sends each request of a client to the log, to the state machine, or to a command for the node itself.

Responsible for cutting the requests of a connection into runs of one kind, for refusing requests at once where that is
possible, and for the order between the reads and the writes of one connection.

A read waits for its connection's earlier writes, because replies leave in order, and a read is done when its reply is due. A
*later* write must not overtake the read. So until a read is done, it is in its connection's `open_reads`, and the next write
takes it along into its batch (see `leto.server.log.batches`). If that write is refused, the next one takes the read.

This node may not know the newest users and settings yet. So before it refuses a request by users' rules, or shows these
rules, it waits until it has applied all acknowledged writes, as for a read, and then serves the request again. Without a
leader it answers by the rules that it has.
"""

from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Final

from leto.kv import (
    AS_USER,
    FORWARDED,
    TRANSACTION,
    Command,
    KeyValueMachine,
    Kind,
    command_for,
    command_in,
    find_command,
    has_to_wait,
    in_database,
    lean,
    level_of,
    may_grow,
)
from leto.kv.errors import too_many_arguments, unknown_command, unknown_subcommand
from leto.kv.outcomes import has_script
from leto.kv.requests.sessions import with_user
from leto.kv.users import DEFAULT_USER
from leto.log_words import COMMAND_LEVEL, LEVEL, SERVER_WORDS_LEVEL, SESSION_OWNERS_LEVEL, internal
from leto.raft.types import Micros, Term
from leto.resp import (
    ErrorReply,
    Reply,
    Request,
    Simple,
    encode_long_requests,
    encode_requests,
)
from leto.ropes import Body
from leto.server.clients.channels import Channels
from leto.server.clients.commands import Commands
from leto.server.clients.connections import ClientConnection
from leto.server.clients.personas import READ_ONLY, Persona, in_its_words
from leto.server.clients.session import Queue
from leto.server.clients.statistics import Statistics
from leto.server.groups.groups import Groups
from leto.server.host.host import Host
from leto.server.host.secret import is_between_nodes
from leto.server.keys.long_writes import LongWrites
from leto.server.keys.through_leader import ThroughLeader
from leto.server.keys.waiting import Waiting
from leto.server.log import errors
from leto.server.log.deadlines import ReplyDeadlines
from leto.server.log.log import Log
from leto.server.log.slots import NoClient, ReadSlot, Slot, Then, WriteSlot
from leto.server.settings import ReadMode
from leto.steps import ELEMENTS_AT_ONCE

_NAME: Final = itemgetter(0)
_PLAIN_LENGTH: Final = 3  # of SET: no option makes a request so short a newer one
_TERM_DIGITS_MAX: Final = 20
_MESSAGES: Final = frozenset({"publish", "spublish"})
_SCRIPT_WRITES: Final = ("not allowed from read-only scripts", "with write flag using *_ro")
_QUEUED: Final = Simple("QUEUED")
_NOT_QUEUED: Final = frozenset({"multi", "exec", "discard", "watch", "reset", "quit"})
_SCRIPTS: Final = frozenset({"eval", "evalsha", "fcall"})
_WITH_DUMP: Final = frozenset({"restore", "session"})
_SERVED_SINGLY: Final = frozenset({"forwarded", "restore"})
_NOT_SURE: Final = ErrorReply("CLUSTERDOWN users may have changed meanwhile, not applied")
_ELSEWHERE: Final = ErrorReply("MOVED: this node passes the request on to another group")
_GOING_TO_LEADER: Final = (Persona.CLUSTER, Persona.NODE)  # if another node leads
_PROVING: Final = frozenset({"auth", "hello"})
_SHOWING: Final = {  # subcommands that show users and settings, or depend on them
    "acl": frozenset({b"DRYRUN", b"GETUSER", b"LIST", b"SETUSER", b"USERS"}),
    "config": frozenset({b"GET"}),
}
# Of commands that the node answers itself, at once. Clients name all their channels when they connect again.
_ARGUMENTS_MAX: Final = 1_000
_MORE_ARGUMENTS_MAX: Final = {
    **dict.fromkeys(["psubscribe", "punsubscribe"], 10_000),
    **dict.fromkeys(
        ["pubsub", "ssubscribe", "subscribe", "sunsubscribe", "unsubscribe", "watch"], 100_000
    ),
}
_NOT_INSIDE: Final = ErrorReply("ERR Command not allowed inside a transaction")


class _Doubt(Slot):
    """Takes the place of a request that will be served again: a slot without a reply."""

    __slots__ = ("_client", "_deadlines")

    def __init__(self, client: ClientConnection, since: Micros, deadlines: ReplyDeadlines) -> None:
        super().__init__(client, [], since)
        self._client = client
        self._deadlines = deadlines

    def end(self) -> None:
        """Serve the request again, unless the client has disconnected."""
        if self.encoded is None:
            self.fill(())
            self._client.go_on_serving()
            self._deadlines.count_from(self.since, self._client)

    def refuse(self, _error: ErrorReply) -> None:
        """The wait took too long: serve the request by the rules that this node has."""
        self.end()


class Router(Commands):
    """Serves the requests of clients."""

    def __init__(
        self,
        host: Host,
        log: Log,
        machine: KeyValueMachine,
        waiting: Waiting,
        channels: Channels,
        statistics: Statistics,
        groups: Groups,
    ) -> None:
        super().__init__(log, channels, statistics)
        self._turn = host.turn
        self._timers = host.timers
        self._write_bytes_max = host.settings.limits.write_bytes_max
        self._reads_locally = host.settings.reads is ReadMode.LOCAL
        self._machine = machine
        self._batches = log.batches
        self._deadlines = log.deadlines
        self._waiting = waiting
        self._channels = channels
        self._directing = groups.directing
        self._passing = groups.passing
        self._long_writes = LongWrites(host, log)
        self.through_leader = ThroughLeader(host, log, groups.passing)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve requests that have come together, in order."""
        is_early = self._machine.command_level < COMMAND_LEVEL
        command = _common_command(requests) if connection.is_plain else None
        if (
            command is None
            or self._script_needs_user(connection, command)
            or (is_early and _may_be_newer(command, requests[0]))
            or (
                command.name in self._directing.names
                and not self._directing.are_served_here(command.name, requests)
            )
        ):
            self._serve_each(connection, requests, is_early=is_early)
            connection.is_sure = True
        else:
            called = command.asked(requests[0]) if command.subcommands else command
            self.statistics.calls[called.name] += len(requests)
            kind = command.kind
            if command.group == "scripting" and kind is Kind.WRITE:
                kinds = {self.kind_of(connection, command, request) for request in requests}
                kind = Kind.READ if kinds == {Kind.READ} else kind
            self._end_run(connection, kind, requests)

    def _serve_each(
        self, connection: ClientConnection, requests: list[Request], *, is_early: bool
    ) -> None:
        run: list[Request] = []
        kind: Kind | None = None
        # Only a run that may make the data larger is refused when a disk is full. The leader runs scripts before it
        # proposes them.
        grows = is_scripted = False
        rest, is_cut_off = iter(requests), self._objections.is_cut_off
        for asked in rest:
            connection.is_sure, connection.doubted = connection.doubted is asked, None
            command, request = self._admit(connection, asked, is_early=is_early)
            if command is _NOT_SURE:
                self._end_run(connection, kind, run)
                self._serve_when_recent(connection, [asked, *rest])
                return
            if command is _ELSEWHERE:
                self._end_run(connection, kind, run)
                self._passing.begin(connection, in_database(connection.database, request))
                connection.put_off(list(rest))
                return
            if isinstance(command, Command):
                called = command.asked(command_in(request)) if command.subcommands else command
                self.statistics.calls[called.name] += 1
            else:
                command = self._rejected(connection, command, request)
            if connection.queue is not None and not (
                isinstance(command, Command) and command.name in _NOT_QUEUED
            ):
                self._queue(connection, connection.queue, command, request)
                continue
            has_dump = (
                isinstance(command, Command)
                and command.name in _WITH_DUMP
                and self._long_writes.has_doubtful_dump([request])
            )
            if (
                isinstance(command, Command)
                and command.is_executed
                and not command.is_blocking
                and not has_dump
                and len(request) <= ELEMENTS_AT_ONCE
                and not is_cut_off  # a request that goes through the leader holds up later ones
            ):
                asked_kind = self.kind_of(connection, command, request)
                does_grow = asked_kind is Kind.WRITE and may_grow(request)
                may_run_script = _may_run_script(command)
                if asked_kind is not kind or (does_grow, may_run_script) != (grows, is_scripted):
                    self._end_run(connection, kind, run)
                    run, kind = [], asked_kind
                    grows, is_scripted = does_grow, may_run_script
                run.append(request)
                continue
            self._end_run(connection, kind, run)
            run, kind = [], None
            if isinstance(command, ErrorReply):
                connection.reply(command)
            elif command.is_blocking and has_to_wait(command_in(request)):
                self._wait(connection, request)
            elif has_dump:
                self._restore(connection, request)
            elif command.is_executed:
                self._end_run(connection, self.kind_of(connection, command, request), [request])
            elif command.name in self.commands:
                self.commands[command.name](connection, request)
            elif not self._answer_surely(connection, command, request):
                self._serve_when_recent(connection, [asked, *rest])
                return
            if connection.is_leaving:
                return
            if not connection.is_serving:
                connection.put_off(list(rest))
                return
        self._end_run(connection, kind, run)

    def _rejected(
        self, connection: ClientConnection, error: ErrorReply, request: Request
    ) -> ErrorReply:
        """Count a request that was not admitted; return its answer. A refused EXEC ends its transaction."""
        known = find_command(request[0])
        if known is not None:
            self.statistics.rejected_calls[known.name] += 1
        if known is None or known.name != "exec":
            return error
        connection.forget_transaction()
        return errors.aborted(error)

    def _answer_surely(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> bool:
        """Answer a command; False if the answer is a refusal by users that may have changed."""
        reply = self.answer(connection, command, request)
        is_refusal = isinstance(reply, ErrorReply) and command.name in _PROVING
        if is_refusal and self._may_be_outdated(connection):
            self.statistics.calls[command.name] -= 1
            return False
        connection.reply(reply)
        return True

    def _may_be_outdated(self, connection: ClientConnection) -> bool:
        """Whether the leader may know newer rules than this node."""
        consensus = self._objections.consensus
        is_led = consensus is not None and consensus.raft.leader is not None
        return is_led and not connection.is_sure and not self._objections.is_cut_off

    def _serve_when_recent(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve these requests once this node knows the newest users and settings."""
        connection.doubted = requests[0]
        doubt = _Doubt(connection, self._turn.now, self._deadlines)
        connection.owe(doubt)
        self._deadlines.owe(doubt)
        connection.stop_serving()
        connection.put_off(requests)
        # In a turn of its own, as `ConfigCommand` adopts what the log has changed.
        self._reads.when_recent(partial(self._timers.call_in, 0, doubt.end))

    def read(self, slot: ReadSlot, bytes_max: int) -> bool:
        is_done = self._reads.do(slot, bytes_max)
        if slot.rest is not None:
            self._deadlines.owe(slot.rest)
        return is_done

    def objection_to(self, ticket: bytes) -> ErrorReply | None:
        """Why a write that another node has forwarded with this ticket is refused, or None."""
        consensus = self._objections.consensus
        is_of_now = consensus is not None and _term_of(ticket) == consensus.raft.current_term
        return None if is_of_now else errors.OTHER_TERM

    def ask(
        self,
        connection: ClientConnection,
        request: Request,
        then: Then,
        *,
        is_write: bool,
        is_passed_on: bool = False,
        is_tracked: bool = False,
        level: int = SERVER_WORDS_LEVEL,
        inner: Sequence[Request] = (),
    ) -> None:
        """Serve a request that the server has made from the client's.

        `then`: turns the answer, or an error, into the client's reply. `is_passed_on`: see `Objections.to_writes`.
        `level`: the command level that all nodes need for this write. `inner`: the commands of a transaction.
        `is_tracked`: the client caches what the request reads.
        """
        objections, now = self._objections, self._turn.now
        if is_passed_on:
            objection = objections.to_writes(is_passed_on=True)
        else:
            objection = self._objection_to_write(connection) if is_write else objections.to_reads()
        if objection is None and is_write:
            objection = self._raise_level("exec" if request[2] == TRANSACTION else "acl", level)
        body: Body = encode_long_requests([request]) if is_write else b""
        if objection is None and len(body) > self._write_bytes_max:
            objection = errors.too_large(len(body), self._write_bytes_max)
        if objection is not None:
            connection.reply(then(in_its_words(connection.persona, objection, request)))
        elif is_write:
            write = WriteSlot(connection, [request], now)
            write.then, write.is_tracked = then, is_tracked
            write.has_scripts = any(map(has_script, inner or [request]))
            if self._long_writes.has_doubtful_dump(inner):
                self._long_writes.add_restoring(connection, write, inner)
                return
            # `Transactions` has already refused commands that may grow, if there is no room.
            grows = objections.to_growth() is None and any(map(may_grow, inner))
            self._owe_write(connection, write, body, may_grow=grows)
        else:
            read = ReadSlot(connection, [request], now, is_local=self._is_local(connection))
            read.then, read.is_tracked = then, is_tracked
            self._owe_read(connection, read)

    def kind_of(self, connection: ClientConnection, command: Command, request: Request) -> Kind:
        """Whether a request is a read or a write. A script with the flag `no-writes` is a read.

        But if the cluster may soon forget the script, it is a write, which renews the script, unless this node takes no
        writes.
        """
        kind, machine = command.kind_of(request), self._machine
        if kind is Kind.WRITE and command.name in _SCRIPTS:
            inner = command_in(request)
            if machine.only_reads(inner) and (
                machine.is_kept(inner) or self._objection_to_write(connection) is not None
            ):
                return Kind.READ
        return kind

    def order(self, request: Request) -> None:
        """Write a request of the node itself, if that is possible now."""
        if self._objections.to_writes() is None and self._raise_level("acl") is None:
            slot = WriteSlot(NoClient(), [request], self._turn.now)
            self._batches.add(slot, encode_requests([request]))

    def _admit(
        self, connection: ClientConnection, request: Request, *, is_early: bool
    ) -> tuple[Command | ErrorReply, Request]:
        """Return a request's command, or why it is refused; and the request, perhaps changed."""
        command, ticket = command_for(request), None
        if isinstance(command, Command) and command.name == "forwarded":
            ticket, request = request[1], request[2:]
            command = command_for(request)
            if request[0].upper() == FORWARDED:
                command = unknown_command(request)  # nodes forward a request only once
        if connection.guard is not None:
            if isinstance(command, Command) and command.subcommands and len(request) > 1:
                # Clients try subcommands of newer servers, and continue if these are unknown.
                is_known = command.asked(request) is not command or is_between_nodes(request)
                command = command if is_known else unknown_subcommand(command.name, request[1])
            judged, request = connection.guard(command, request)
            if judged is not command and self._may_be_outdated(connection):
                return _NOT_SURE, request
            command = judged
        if (
            isinstance(command, Command)
            and command.name in _SHOWING
            and len(request) > 1
            and request[1].upper() in _SHOWING[command.name]
            and connection.queue is None
            and self._may_be_outdated(connection)
        ):
            return _NOT_SURE, request
        if isinstance(command, Command) and command.subcommands:
            asked = command.asked(request)
            if command.is_executed and not asked.is_executed:
                command = asked  # MEMORY STATS is about the node, MEMORY USAGE about a key
        if is_early and isinstance(command, Command):
            is_newer = _may_be_newer(command, request)
            objection = self._raise_level(command.name, level_of(request)) if is_newer else None
            # The leader's log may have a higher level already. CONFIG SET checks the level itself.
            is_doubtful = objection is not None or sets_config(command, request)
            if is_doubtful and self._objections.knows_level and self._may_be_outdated(connection):
                return _NOT_SURE, request
            command = objection or command
        if len(request) > _ARGUMENTS_MAX and isinstance(command, Command):
            command = _length_objection(command, request) or command
        if connection.subscriptions and isinstance(command, Command):
            command = self._channels.objection(connection, command) or command
        if isinstance(command, Command) and command.name in self._directing.names:
            command = self._direct(connection, command, request)
        if isinstance(command, ErrorReply):
            return command, request
        request = self._with_user(connection, command, request)
        if ticket is None:
            return command, request
        if command.name == "exec":
            connection.ticket = ticket
        elif (
            command.kind_of(request) is Kind.WRITE
            and connection.queue is None  # in a transaction, EXEC has the ticket
            and not (command.is_blocking and has_to_wait(request))
        ):
            objection = self.objection_to(ticket) or self._raise_level("forwarded")
            return objection or command, (FORWARDED, ticket, *request)
        return command, request

    def _with_user(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> Request:
        """Name the client's user in a request that may use a session."""
        user = connection.identity.name
        if self._script_needs_user(connection, command):
            return (AS_USER, user, *request)
        return with_user(user, request) if command.name == "session" else request

    def _script_needs_user(self, connection: ClientConnection, command: Command) -> bool:
        """Return whether the command is a script that needs `AS`, because it may call SESSION.

        A connection with a guard has already named its user in every script.
        """
        return (
            command.name in _SCRIPTS
            and connection.guard is None
            and connection.identity.name != DEFAULT_USER
            and self._machine.command_level >= SESSION_OWNERS_LEVEL
        )

    def _direct(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> Command | ErrorReply:
        """The command if this group executes the request, or queues it for a transaction that is passed on."""
        objection = self._directing.objection_to(command.name, request)
        if objection is None or not self._passing.takes(connection, objection):
            return objection or command
        return _ELSEWHERE if connection.queue is None else command

    def _queue(
        self,
        connection: ClientConnection,
        queue: Queue,
        command: Command | ErrorReply,
        request: Request,
    ) -> None:
        """Keep a command for EXEC, or refuse it, and all that is queued with it."""
        queue.size_bytes += sum(map(len, request))
        objection = (
            command
            if isinstance(command, ErrorReply)
            else self._objection_inside(connection, command, request)
        )
        if objection is None and not queue.is_refused and queue.size_bytes > self._write_bytes_max:
            objection = errors.too_large(queue.size_bytes, self._write_bytes_max)
        if objection is not None:
            queue.is_refused = True
            queue.commands.clear()
            connection.refuse(request, objection)
            return
        if isinstance(command, Command) and not queue.is_refused:
            queue.commands.append((command, request))
        connection.reply(_QUEUED)

    def _objection_inside(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> ErrorReply | None:
        """Why a command cannot be part of a transaction, or None."""
        if "no_multi" in command.flags or command.name in self._channels.commands:
            return _NOT_INSIDE
        kind = self.kind_of(connection, command, request)
        if kind is Kind.WRITE:
            objection = self._objections.to_writes()
            if objection is None and may_grow(request):
                objection = self._objections.to_growth()
            return objection
        return self._objections.to_reads() if kind is Kind.READ else None

    def _end_run(self, connection: ClientConnection, kind: Kind | None, run: list[Request]) -> None:
        if connection.tracked is not None and len(run) > 1 and any(map(has_script, run)):
            for request in run:  # see `Tracking.remember`
                self._end_run(connection, kind, [request])
            return
        if connection.database:
            objection = self._raise_level("select") if kind is Kind.WRITE else None
            if objection is not None:
                _refuse(connection, run, objection)
                return
            run = [in_database(connection.database, request) for request in run]
        if kind is Kind.WRITE:
            self._write(connection, run)
        elif kind is Kind.READ:
            self._read(connection, run)

    def _raise_level(
        self, command: str, needed: int = SERVER_WORDS_LEVEL, *, is_passed_on: bool = False
    ) -> ErrorReply | None:
        """Raise the log's command level if every member knows the new one; otherwise name those that do not."""
        consensus, machine = self._objections.consensus, self._machine
        if consensus is None or machine.command_level >= needed:
            return None
        if self._objections.to_writes(is_passed_on=is_passed_on) is not None:
            return None  # the write is refused for another reason
        level = consensus.level_to_reach(machine, needed)
        lagging = consensus.members_below(needed) if level == needed else []
        if lagging and not consensus.has_read_its_log:
            return errors.LOADING  # the log may already have the level
        if lagging:
            old = consensus.members_below(needed, unheard=needed)
            return errors.needs_upgrade(command, needed, old) if old else errors.unheard(lagging)
        if needed > SERVER_WORDS_LEVEL and not consensus.begins_anew(machine):
            is_known = self._objections.knows_level
            return errors.needs_agreement(command) if is_known else errors.LOADING
        self._write_level(level)
        return None

    def _write_level(self, level: int) -> None:
        request = internal(LEVEL, b"%d" % level)
        self._batches.add(
            WriteSlot(NoClient(), [request], self._turn.now),
            encode_requests([request]),
            may_grow=False,
        )

    def _objection_to_write(self, connection: ClientConnection) -> ErrorReply | None:
        """Why this node takes no writes of this client now, or None."""
        persona = connection.persona
        if persona in _GOING_TO_LEADER and self._objections.is_elsewhere:
            leader = self._objections.who_leads()
            # Clients that follow MOVED should go to the leader themselves, if it is known.
            if persona is Persona.NODE or leader != errors.NO_LEADER:
                return leader
        return self._objections.to_writes()

    def _write(self, connection: ClientConnection, run: list[Request]) -> None:
        objection = self._objection_to_write(connection)
        if objection is errors.DISK_FULL_HERE and self.through_leader.takes(connection):
            for request in run:
                if may_grow(request):
                    connection.refuse(request, objection)
                else:
                    asked = lean(request, objection)
                    self.through_leader.ask(connection, asked, is_write=True)
            return
        if objection is not None:
            for request in run:
                if not self._do_as_replica(connection, request):
                    connection.refuse(request, objection)
            return
        objection = self._objections.to_growth()
        if objection is None:
            self._write_run(connection, run, may_grow=any(map(may_grow, run)))
            return
        for request in run:
            if may_grow(request):
                connection.refuse(request, objection)
            else:
                self._write_run(connection, [lean(request, objection)], may_grow=False)

    def _restore(self, connection: ClientConnection, request: Request) -> None:
        """Write a request with a dump that may be too large, which is unpacked first."""
        objection = self._objection_to_write(connection) or self._objections.to_growth()
        if objection is None and connection.database:
            objection = self._raise_level("select")
            request = in_database(connection.database, request)
        if objection is None:
            slot = self._slot_for(connection, [request])
            self._long_writes.add_restoring(connection, slot, [request])
        else:
            connection.refuse(request, objection)

    def _do_as_replica(self, connection: ClientConnection, request: Request) -> bool:
        """Serve the writes that a replica of Redis accepts; False if it would refuse this one.

        These are messages to subscribers, and scripts that only read.
        """
        inner = command_in(request)
        command = find_command(inner[0])
        if connection.persona is not Persona.SENTINEL or command is None:
            return False
        if command.name in _MESSAGES and self._objections.to_writes(is_passed_on=True) is None:
            objection = self._raise_level(command.name, level_of(inner), is_passed_on=True)
            if objection is None:
                self._write_run(connection, [request], may_grow=False)
            else:
                connection.refuse(request, objection)
            return True
        if command.name not in _SCRIPTS:
            return False
        before = request[: len(request) - len(inner)]
        reading = (*before, f"{command.name}_ro".encode(), *inner[1:])
        is_tracked = connection.tracked is not None and connection.tracked.remembers_next()
        self.ask(connection, reading, _as_replica_says, is_write=False, is_tracked=is_tracked)
        return True

    def _slot_for(self, connection: ClientConnection, run: list[Request]) -> WriteSlot:
        slot = WriteSlot(connection, run, self._turn.now)
        command = command_for(command_in(run[0]))  # a run has only scripts, or none
        if isinstance(command, Command) and _may_run_script(command):
            slot.has_scripts = any(map(has_script, run))
        if connection.tracked is not None:
            slot.is_tracked = connection.tracked.remembers_next()  # scripts may read
        return slot

    def _write_run(
        self, connection: ClientConnection, run: list[Request], *, may_grow: bool
    ) -> None:
        # Runs were cut by the length of the bare command, so only that tells a long write.
        if len(run[0]) > ELEMENTS_AT_ONCE and len(command_in(run[0])) > ELEMENTS_AT_ONCE:
            self._long_writes.add(connection, self._slot_for(connection, run), may_grow=may_grow)
            return
        body = connection.encoded(run)
        if len(body) <= self._write_bytes_max:
            slot = self._slot_for(connection, run)
            self._owe_write(connection, slot, body, may_grow=may_grow)
        elif len(run) == 1:
            connection.reply(errors.too_large(len(body), self._write_bytes_max))
        else:
            for request in run:
                self._write_run(connection, [request], may_grow=may_grow)

    def _read(self, connection: ClientConnection, run: list[Request]) -> None:
        objection = self._objections.to_reads()
        if objection is not None:
            _refuse(connection, run, objection)
            return
        tracked, is_local = connection.tracked, self._is_local(connection)
        if self._objections.is_cut_off and not is_local and self.through_leader.takes(connection):
            for request in run:
                self.through_leader.ask(connection, request, is_write=False)
            return
        if tracked is not None and tracked.is_exceptional and len(run) > 1:
            self._read(connection, run[:1])  # CLIENT CACHING concerns only the first
            run = run[1:]
        slot = ReadSlot(connection, run, self._turn.now, is_local=is_local)
        slot.is_tracked = tracked is not None and tracked.remembers_next()
        self._owe_read(connection, slot)

    def _wait(self, connection: ClientConnection, request: Request) -> None:
        objection = self._objection_to_write(connection)
        if connection.persona is Persona.SENTINEL and command_in(request)[0].upper() == b"XREAD":
            # A replica of Redis accepts XREAD.
            objection = self._objections.to_writes(is_passed_on=True)
        if objection is None and may_grow(request):
            objection = self._objections.to_growth()
        if objection is not None:
            connection.refuse(request, objection)
        else:
            self._waiting.begin(connection, request)

    def _is_local(self, connection: ClientConnection) -> bool:
        return self._reads_locally or (connection.reads_locally and not connection.is_ahead)

    def _owe_write(
        self, connection: ClientConnection, slot: WriteSlot, body: Body, *, may_grow: bool
    ) -> None:
        connection.owe(slot)
        self._batches.add(slot, body, may_grow=may_grow)
        self._deadlines.owe(slot)

    def _owe_read(self, connection: ClientConnection, slot: ReadSlot) -> None:
        connection.owe(slot)
        connection.open_reads.append(slot)
        if slot.is_local:
            self._reads.expect_old()
        else:
            self._reads.add(slot)
        self._deadlines.owe(slot)


def _length_objection(command: Command, request: Request) -> ErrorReply | None:
    """Why the node would take too long for a command of its own."""
    most = _MORE_ARGUMENTS_MAX.get(command.name, _ARGUMENTS_MAX)
    if command.is_executed or len(request) <= most:
        return None
    return too_many_arguments(command.name, most)


def _as_replica_says(reply: Reply) -> Reply:
    """Translate the reply to a script that may only read here; also errors that it has caught."""
    if isinstance(reply, tuple):
        return tuple([_as_replica_says(one) for one in reply])
    is_refused = isinstance(reply, ErrorReply) and any(
        reason in reply.message for reason in _SCRIPT_WRITES
    )
    return READ_ONLY if is_refused else reply


def _may_run_script(command: Command) -> bool:
    return command.group == "scripting" or command.name == "session"


def _may_be_newer(command: Command, request: Request) -> bool:
    """Whether nodes of the first release may not know the command or an option."""
    return command.level > 1 or len(request) > _PLAIN_LENGTH


def sets_config(command: Command, request: Request) -> bool:
    """Whether the request is CONFIG SET."""
    return command.name == "config" and len(request) > 1 and request[1].upper() == b"SET"


def _common_command(requests: list[Request]) -> Command | None:
    """The command of all these requests, if they can be one run: usually they can."""
    first = requests[0]
    if len(requests) > 1 and (
        list(map(_NAME, requests)).count(first[0]) < len(requests)
        or list(map(len, requests)).count(len(first)) < len(requests)
    ):
        return None
    command = command_for(first)
    if (
        isinstance(command, ErrorReply)
        or not command.is_executed
        or command.is_blocking
        or len(first) > ELEMENTS_AT_ONCE
        or command.name in _SERVED_SINGLY
        or command.subcommands
        or command.writes_with
    ):
        return None
    return command


def _term_of(ticket: bytes) -> Term:
    """The term in which a leader may take a write with this ticket; 0 if the bytes are not a ticket."""
    term = ticket.partition(b".")[0]
    return int(term) if term.isdigit() and len(term) < _TERM_DIGITS_MAX else 0


def _refuse(connection: ClientConnection, run: list[Request], objection: ErrorReply) -> None:
    for request in run:
        connection.refuse(request, objection)
