"""Sends each request of a client to the log, to the state machine, or to a command for the node itself.

Responsible for cutting the requests of a connection into runs of one kind, for refusing requests at once where that is
possible, and for the order between the reads and the writes of one connection.

A read waits for its connection's earlier writes, because replies leave in order, and a read is done when its reply is due. A
*later* write must not overtake the read. So until a read is done, it is in its connection's `unbatched_reads`, and the next write
takes it along into its batch (see `leto.server.log.batches`). If that write is refused, the next one takes the read.

This node may not know the newest users and settings yet. So before it refuses a request by users' rules, or shows these
rules, it waits until it has applied all acknowledged writes, as for a read, and then serves the request again. Without a
leader it answers by the rules that it has.
"""

from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Final

from leto.control_commands import (
    COMMAND_LEVEL,
    CONTROL_COMMANDS_LEVEL,
    LEVEL,
    SESSION_OWNERS_LEVEL,
    control_command,
)
from leto.kv import (
    AS_USER,
    FORWARDED,
    TRANSACTION,
    Command,
    KeyValueMachine,
    Kind,
    command_for,
    deny_growth,
    find_command,
    in_database,
    may_block,
    may_grow,
    required_command_level,
    unwrap_envelope,
)
from leto.kv.acl import DEFAULT_USER
from leto.kv.errors import too_many_arguments, unknown_command, unknown_subcommand
from leto.kv.requests.sessions import with_user
from leto.kv.script_effects import has_script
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
from leto.server.clients.client_modes import READ_ONLY, ClientMode, error_for_client
from leto.server.clients.connection_state import TransactionQueue
from leto.server.clients.connections import ClientConnection
from leto.server.clients.dispatch import CommandDispatcher
from leto.server.clients.pubsub import PubSub
from leto.server.clients.statistics import Statistics
from leto.server.host.host import Host
from leto.server.host.secret import is_inter_node_command
from leto.server.keys.blocked_clients import BlockedClients
from leto.server.keys.large_writes import LargeWrites
from leto.server.keys.leader_proxy import LeaderProxy
from leto.server.log import errors
from leto.server.log.deadlines import ReplyDeadlines
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import (
    InternalRequester,
    PendingRead,
    PendingReply,
    PendingWrite,
    ReplyTransform,
)
from leto.server.settings import ReadMode
from leto.server.sharding.manager import ShardManager
from leto.steps import ELEMENTS_AT_ONCE

_COMMAND_NAME_OF: Final = itemgetter(0)
_BASIC_SET_ARGS: Final = 3  # of SET: no option makes a request so short a newer one
_TERM_DIGITS_MAX: Final = 20
_PUBLISH_COMMANDS: Final = frozenset({"publish", "spublish"})
_SCRIPT_WRITE_ERRORS: Final = ("not allowed from read-only scripts", "with write flag using *_ro")
_QUEUED: Final = Simple("QUEUED")
_NOT_QUEUED: Final = frozenset({"multi", "exec", "discard", "watch", "reset", "quit"})
_SCRIPT_COMMANDS: Final = frozenset({"eval", "evalsha", "fcall"})
_DUMP_COMMANDS: Final = frozenset({"restore", "session"})
_SERVED_SINGLY: Final = frozenset({"forwarded", "restore"})
_NEEDS_BARRIER: Final = ErrorReply("CLUSTERDOWN users may have changed meanwhile, not applied")
_NEEDS_PROXY: Final = ErrorReply("MOVED: this node passes the request on to another group")
_REDIRECTABLE_MODES: Final = (ClientMode.CLUSTER, ClientMode.NODE)  # if another node leads
_AUTH_COMMANDS: Final = frozenset({"auth", "hello"})
_BARRIER_SUBCOMMANDS: Final = {  # subcommands that show users and settings, or depend on them
    "acl": frozenset({b"DRYRUN", b"GETUSER", b"LIST", b"SETUSER", b"USERS"}),
    "config": frozenset({b"GET"}),
}
# Of commands that the node answers itself, at once. Clients name all their channels when they connect again.
_ARGUMENTS_MAX: Final = 1_000
_ARGUMENTS_MAX_BY_COMMAND: Final = {
    **dict.fromkeys(["psubscribe", "punsubscribe"], 10_000),
    **dict.fromkeys(
        ["pubsub", "ssubscribe", "subscribe", "sunsubscribe", "unsubscribe", "watch"], 100_000
    ),
}
_NOT_ALLOWED_IN_MULTI: Final = ErrorReply("ERR Command not allowed inside a transaction")


class _BarrierWait(PendingReply):
    """Takes the place of a request that will be served again: a slot without a reply."""

    __slots__ = ("_client", "_deadlines")

    def __init__(
        self, client: ClientConnection, received_at: Micros, deadlines: ReplyDeadlines
    ) -> None:
        super().__init__(client, [], received_at)
        self._client = client
        self._deadlines = deadlines

    def retry(self) -> None:
        """Serve the request again, unless the client has disconnected."""
        if self.encoded_reply is None:
            self.resolve(())
            self._client.resume_requests()
            self._deadlines.backdate_deadline(self.received_at, self._client)

    def reject(self, _error: ErrorReply) -> None:
        """The wait took too long: serve the request by the rules that this node has."""
        self.retry()


class Router(CommandDispatcher):
    """Serves the requests of clients."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        machine: KeyValueMachine,
        blocked_clients: BlockedClients,
        pubsub: PubSub,
        statistics: Statistics,
        groups: ShardManager,
    ) -> None:
        super().__init__(log, pubsub, statistics)
        self._turn = host.turn
        self._timers = host.timers
        self._write_bytes_max = host.settings.limits.write_bytes_max
        self._reads_locally = host.settings.reads is ReadMode.LOCAL
        self._machine = machine
        self._batches = log.batches
        self._deadlines = log.deadlines
        self._blocked_clients = blocked_clients
        self._pubsub = pubsub
        self._redirector = groups.redirector
        self._proxy = groups.proxy
        self._large_writes = LargeWrites(host, log)
        self.leader_proxy = LeaderProxy(host, log, groups.proxy)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve requests that have come together, in order."""
        is_early = self._machine.command_level < COMMAND_LEVEL
        command = _common_command(requests) if connection.can_use_fast_path else None
        if (
            command is None
            or self._script_needs_user(connection, command)
            or (is_early and _may_need_higher_level(command, requests[0]))
            or (
                command.name in self._redirector.checked_commands
                and not self._redirector.are_served_here(command.name, requests)
            )
        ):
            self._serve_each(connection, requests, is_level_outdated=is_early)
            connection.has_passed_barrier = True
        else:
            called = command.subcommand_of(requests[0]) if command.subcommands else command
            self.statistics.calls[called.name] += len(requests)
            kind = command.kind
            if command.group == "scripting" and kind is Kind.WRITE:
                kinds = {self.kind_of(connection, command, request) for request in requests}
                kind = Kind.READ if kinds == {Kind.READ} else kind
            self._submit_run(connection, kind, requests)

    def _serve_each(
        self, connection: ClientConnection, requests: list[Request], *, is_level_outdated: bool
    ) -> None:
        run: list[Request] = []
        kind: Kind | None = None
        # Only a run that may make the data larger is refused when a disk is full. The leader runs scripts before it
        # proposes them.
        grows = is_scripted = False
        rest, is_cut_off = iter(requests), self._admission.is_disk_full_follower
        for asked in rest:
            connection.has_passed_barrier, connection.barrier_request = (
                connection.barrier_request is asked,
                None,
            )
            command, request = self._admit(connection, asked, is_level_outdated=is_level_outdated)
            if command is _NEEDS_BARRIER:
                self._submit_run(connection, kind, run)
                self._retry_after_barrier(connection, [asked, *rest])
                return
            if command is _NEEDS_PROXY:
                self._submit_run(connection, kind, run)
                self._proxy.submit(connection, in_database(connection.db_index, request))
                connection.defer(list(rest))
                return
            if isinstance(command, Command):
                called = (
                    command.subcommand_of(unwrap_envelope(request))
                    if command.subcommands
                    else command
                )
                self.statistics.calls[called.name] += 1
            else:
                command = self._record_rejection(connection, command, request)
            if connection.transaction is not None and not (
                isinstance(command, Command) and command.name in _NOT_QUEUED
            ):
                self._queue_in_transaction(connection, connection.transaction, command, request)
                continue
            has_dump = (
                isinstance(command, Command)
                and command.name in _DUMP_COMMANDS
                and self._large_writes.may_exceed_memory([request])
            )
            if (
                isinstance(command, Command)
                and command.runs_in_machine
                and not command.is_blocking
                and not has_dump
                and len(request) <= ELEMENTS_AT_ONCE
                and not is_cut_off  # a request that goes through the leader holds up later ones
            ):
                asked_kind = self.kind_of(connection, command, request)
                does_grow = asked_kind is Kind.WRITE and may_grow(request)
                may_run_script = _may_run_script(command)
                if asked_kind is not kind or (does_grow, may_run_script) != (grows, is_scripted):
                    self._submit_run(connection, kind, run)
                    run, kind = [], asked_kind
                    grows, is_scripted = does_grow, may_run_script
                run.append(request)
                continue
            self._submit_run(connection, kind, run)
            run, kind = [], None
            if isinstance(command, ErrorReply):
                connection.reply(command)
            elif command.is_blocking and may_block(unwrap_envelope(request)):
                self._block_client(connection, request)
            elif has_dump:
                self._submit_restore(connection, request)
            elif command.runs_in_machine:
                self._submit_run(connection, self.kind_of(connection, command, request), [request])
            elif command.name in self.handlers:
                self.handlers[command.name](connection, request)
            elif not self._reply_unless_stale(connection, command, request):
                self._retry_after_barrier(connection, [asked, *rest])
                return
            if connection.close_after_reply:
                return
            if not connection.is_serving:
                connection.defer(list(rest))
                return
        self._submit_run(connection, kind, run)

    def _record_rejection(
        self, connection: ClientConnection, error: ErrorReply, request: Request
    ) -> ErrorReply:
        """Count a request that was not admitted; return its answer. A refused EXEC ends its transaction."""
        known = find_command(request[0])
        if known is not None:
            self.statistics.rejected_calls[known.name] += 1
        if known is None or known.name != "exec":
            return error
        connection.reset_transaction()
        return errors.exec_aborted(error)

    def _reply_unless_stale(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> bool:
        """Answer a command; False if the answer is a refusal by users that may have changed."""
        reply = self.execute_immediate(connection, command, request)
        is_refusal = isinstance(reply, ErrorReply) and command.name in _AUTH_COMMANDS
        if is_refusal and self._needs_barrier(connection):
            self.statistics.calls[command.name] -= 1
            return False
        connection.reply(reply)
        return True

    def _needs_barrier(self, connection: ClientConnection) -> bool:
        """Whether the leader may know newer rules than this node."""
        consensus = self._admission.cluster_view
        is_led = consensus is not None and consensus.raft.leader is not None
        return (
            is_led
            and not connection.has_passed_barrier
            and not self._admission.is_disk_full_follower
        )

    def _retry_after_barrier(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve these requests once this node knows the newest users and settings."""
        connection.barrier_request = requests[0]
        doubt = _BarrierWait(connection, self._turn.now, self._deadlines)
        connection.add_pending(doubt)
        self._deadlines.add_pending(doubt)
        connection.suspend_requests()
        connection.defer(requests)
        # In a turn of its own, as `ConfigCommand` adopts what the log has changed.
        self._reads.after_read_barrier(partial(self._timers.call_in, 0, doubt.retry))

    def execute_read(self, slot: PendingRead, bytes_max: int) -> bool:
        is_done = self._reads.execute(slot, bytes_max)
        if slot.remainder is not None:
            self._deadlines.add_pending(slot.remainder)
        return is_done

    def check_ticket(self, ticket: bytes) -> ErrorReply | None:
        """Why a write that another node has forwarded with this ticket is refused, or None."""
        consensus = self._admission.cluster_view
        is_of_now = consensus is not None and _ticket_term(ticket) == consensus.raft.current_term
        return None if is_of_now else errors.TERM_CHANGED

    def submit(
        self,
        connection: ClientConnection,
        request: Request,
        transform: ReplyTransform,
        *,
        is_write: bool,
        force_forward: bool = False,
        is_tracked: bool = False,
        level: int = CONTROL_COMMANDS_LEVEL,
        inner_requests: Sequence[Request] = (),
    ) -> None:
        """Serve a request that the server has made from the client's.

        `transform`: turns the answer, or an error, into the client's reply. `is_passed_on`: see `AdmissionControl.check_write`.
        `level`: the command level that all nodes need for this write. `inner`: the commands of a transaction.
        `is_tracked`: the client caches what the request reads.
        """
        admission, now = self._admission, self._turn.now
        if force_forward:
            rejection = admission.check_write(force_forward=True)
        else:
            rejection = self._check_write(connection) if is_write else admission.check_read()
        if rejection is None and is_write:
            rejection = self._ensure_level("exec" if request[2] == TRANSACTION else "acl", level)
        body: Body = encode_long_requests([request]) if is_write else b""
        if rejection is None and len(body) > self._write_bytes_max:
            rejection = errors.too_large(len(body), self._write_bytes_max)
        if rejection is not None:
            connection.reply(
                transform(error_for_client(connection.client_mode, rejection, request))
            )
        elif is_write:
            write = PendingWrite(connection, [request], now)
            write.transform, write.is_tracked = transform, is_tracked
            write.has_scripts = any(map(has_script, inner_requests or [request]))
            if self._large_writes.may_exceed_memory(inner_requests):
                self._large_writes.add_restore(connection, write, inner_requests)
                return
            # `Transactions` has already refused commands that may grow, if there is no room.
            grows = admission.check_space() is None and any(map(may_grow, inner_requests))
            self._submit_write(connection, write, body, may_grow=grows)
        else:
            read = PendingRead(
                connection, [request], now, is_local=self._reads_locally_for(connection)
            )
            read.transform, read.is_tracked = transform, is_tracked
            self._submit_read(connection, read)

    def kind_of(self, connection: ClientConnection, command: Command, request: Request) -> Kind:
        """Whether a request is a read or a write. A script with the flag `no-writes` is a read.

        But if the cluster may soon forget the script, it is a write, which renews the script, unless this node takes no
        writes.
        """
        kind, machine = command.kind_of(request), self._machine
        if kind is Kind.WRITE and command.name in _SCRIPT_COMMANDS:
            inner = unwrap_envelope(request)
            if machine.is_read_only(inner) and (
                machine.is_script_cached(inner) or self._check_write(connection) is not None
            ):
                return Kind.READ
        return kind

    def submit_internal_write(self, request: Request) -> None:
        """Write a request of the node itself, if that is possible now."""
        if self._admission.check_write() is None and self._ensure_level("acl") is None:
            slot = PendingWrite(InternalRequester(), [request], self._turn.now)
            self._batches.add(slot, encode_requests([request]))

    def _admit(
        self, connection: ClientConnection, request: Request, *, is_level_outdated: bool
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
                is_known = command.subcommand_of(request) is not command or is_inter_node_command(
                    request
                )
                command = command if is_known else unknown_subcommand(command.name, request[1])
            judged, request = connection.guard(command, request)
            if judged is not command and self._needs_barrier(connection):
                return _NEEDS_BARRIER, request
            command = judged
        if (
            isinstance(command, Command)
            and command.name in _BARRIER_SUBCOMMANDS
            and len(request) > 1
            and request[1].upper() in _BARRIER_SUBCOMMANDS[command.name]
            and connection.transaction is None
            and self._needs_barrier(connection)
        ):
            return _NEEDS_BARRIER, request
        if isinstance(command, Command) and command.subcommands:
            asked = command.subcommand_of(request)
            if command.runs_in_machine and not asked.runs_in_machine:
                command = asked  # MEMORY STATS is about the node, MEMORY USAGE about a key
        if is_level_outdated and isinstance(command, Command):
            is_newer = _may_need_higher_level(command, request)
            rejection = (
                self._ensure_level(command.name, required_command_level(request))
                if is_newer
                else None
            )
            # The leader's log may have a higher level already. CONFIG SET checks the level itself.
            is_doubtful = rejection is not None or is_config_set(command, request)
            if is_doubtful and self._admission.is_level_known and self._needs_barrier(connection):
                return _NEEDS_BARRIER, request
            command = rejection or command
        if len(request) > _ARGUMENTS_MAX and isinstance(command, Command):
            command = _check_argument_count(command, request) or command
        if connection.subscriptions and isinstance(command, Command):
            command = self._pubsub.check_subscribed_command(connection, command) or command
        if isinstance(command, Command) and command.name in self._redirector.checked_commands:
            command = self._route_to_shard(connection, command, request)
        if isinstance(command, ErrorReply):
            return command, request
        request = self._with_user(connection, command, request)
        if ticket is None:
            return command, request
        if command.name == "exec":
            connection.ticket = ticket
        elif (
            command.kind_of(request) is Kind.WRITE
            and connection.transaction is None  # in a transaction, EXEC has the ticket
            and not (command.is_blocking and may_block(request))
        ):
            rejection = self.check_ticket(ticket) or self._ensure_level("forwarded")
            return rejection or command, (FORWARDED, ticket, *request)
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
            command.name in _SCRIPT_COMMANDS
            and connection.guard is None
            and connection.identity.name != DEFAULT_USER
            and self._machine.command_level >= SESSION_OWNERS_LEVEL
        )

    def _route_to_shard(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> Command | ErrorReply:
        """The command if this group executes the request, or queues it for a transaction that is passed on."""
        rejection = self._redirector.check_request(command.name, request)
        if rejection is None or not self._proxy.should_proxy(connection, rejection):
            return rejection or command
        return _NEEDS_PROXY if connection.transaction is None else command

    def _queue_in_transaction(
        self,
        connection: ClientConnection,
        queue: TransactionQueue,
        command: Command | ErrorReply,
        request: Request,
    ) -> None:
        """Keep a command for EXEC, or refuse it, and all that is queued with it."""
        queue.size_bytes += sum(map(len, request))
        rejection = (
            command
            if isinstance(command, ErrorReply)
            else self._check_in_transaction(connection, command, request)
        )
        if rejection is None and not queue.is_aborted and queue.size_bytes > self._write_bytes_max:
            rejection = errors.too_large(queue.size_bytes, self._write_bytes_max)
        if rejection is not None:
            queue.is_aborted = True
            queue.commands.clear()
            connection.reject(request, rejection)
            return
        if isinstance(command, Command) and not queue.is_aborted:
            queue.commands.append((command, request))
        connection.reply(_QUEUED)

    def _check_in_transaction(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> ErrorReply | None:
        """Why a command cannot be part of a transaction, or None."""
        if "no_multi" in command.flags or command.name in self._pubsub.handlers:
            return _NOT_ALLOWED_IN_MULTI
        kind = self.kind_of(connection, command, request)
        if kind is Kind.WRITE:
            rejection = self._admission.check_write()
            if rejection is None and may_grow(request):
                rejection = self._admission.check_space()
            return rejection
        return self._admission.check_read() if kind is Kind.READ else None

    def _submit_run(
        self, connection: ClientConnection, kind: Kind | None, run: list[Request]
    ) -> None:
        if connection.tracking is not None and len(run) > 1 and any(map(has_script, run)):
            for request in run:  # see `ClientTracking.track_reads`
                self._submit_run(connection, kind, [request])
            return
        if connection.db_index:
            rejection = self._ensure_level("select") if kind is Kind.WRITE else None
            if rejection is not None:
                _reject_all(connection, run, rejection)
                return
            run = [in_database(connection.db_index, request) for request in run]
        if kind is Kind.WRITE:
            self._route_writes(connection, run)
        elif kind is Kind.READ:
            self._route_reads(connection, run)

    def _ensure_level(
        self, command: str, needed: int = CONTROL_COMMANDS_LEVEL, *, force_forward: bool = False
    ) -> ErrorReply | None:
        """Raise the log's command level if every member knows the new one; otherwise name those that do not."""
        consensus, machine = self._admission.cluster_view, self._machine
        if consensus is None or machine.command_level >= needed:
            return None
        if self._admission.check_write(force_forward=force_forward) is not None:
            return None  # the write is refused for another reason
        level = consensus.target_level(machine, needed)
        lagging = consensus.members_below(needed) if level == needed else []
        if lagging and not consensus.has_replayed_log:
            return errors.LOADING  # the log may already have the level
        if lagging:
            old = consensus.members_below(needed, unknown_level=needed)
            return (
                errors.needs_upgrade(command, needed, old)
                if old
                else errors.peer_versions_unknown(lagging)
            )
        if needed > CONTROL_COMMANDS_LEVEL and not consensus.can_start_at_newest_level(machine):
            is_known = self._admission.is_level_known
            return errors.needs_raft_upgrade(command) if is_known else errors.LOADING
        self._propose_level(level)
        return None

    def _propose_level(self, level: int) -> None:
        request = control_command(LEVEL, b"%d" % level)
        self._batches.add(
            PendingWrite(InternalRequester(), [request], self._turn.now),
            encode_requests([request]),
            may_grow=False,
        )

    def _check_write(self, connection: ClientConnection) -> ErrorReply | None:
        """Why this node takes no writes of this client now, or None."""
        client_mode = connection.client_mode
        if client_mode in _REDIRECTABLE_MODES and self._admission.is_not_leader:
            leader = self._admission.redirect_to_leader()
            # Clients that follow MOVED should go to the leader themselves, if it is known.
            if client_mode is ClientMode.NODE or leader != errors.NO_LEADER:
                return leader
        return self._admission.check_write()

    def _route_writes(self, connection: ClientConnection, run: list[Request]) -> None:
        rejection = self._check_write(connection)
        if rejection is errors.LOCAL_DISK_FULL and self.leader_proxy.can_proxy(connection):
            for request in run:
                if may_grow(request):
                    connection.reject(request, rejection)
                else:
                    asked = deny_growth(request, rejection)
                    self.leader_proxy.submit(connection, asked, is_write=True)
            return
        if rejection is not None:
            for request in run:
                if not self._try_serve_as_replica(connection, request):
                    connection.reject(request, rejection)
            return
        rejection = self._admission.check_space()
        if rejection is None:
            self._encode_and_submit_writes(connection, run, may_grow=any(map(may_grow, run)))
            return
        for request in run:
            if may_grow(request):
                connection.reject(request, rejection)
            else:
                self._encode_and_submit_writes(
                    connection, [deny_growth(request, rejection)], may_grow=False
                )

    def _submit_restore(self, connection: ClientConnection, request: Request) -> None:
        """Write a request with a dump that may be too large, which is unpacked first."""
        rejection = self._check_write(connection) or self._admission.check_space()
        if rejection is None and connection.db_index:
            rejection = self._ensure_level("select")
            request = in_database(connection.db_index, request)
        if rejection is None:
            slot = self._new_pending_write(connection, [request])
            self._large_writes.add_restore(connection, slot, [request])
        else:
            connection.reject(request, rejection)

    def _try_serve_as_replica(self, connection: ClientConnection, request: Request) -> bool:
        """Serve the writes that a replica of Redis accepts; False if it would refuse this one.

        These are messages to subscribers, and scripts that only read.
        """
        inner = unwrap_envelope(request)
        command = find_command(inner[0])
        if connection.client_mode is not ClientMode.SENTINEL or command is None:
            return False
        if (
            command.name in _PUBLISH_COMMANDS
            and self._admission.check_write(force_forward=True) is None
        ):
            rejection = self._ensure_level(
                command.name, required_command_level(inner), force_forward=True
            )
            if rejection is None:
                self._encode_and_submit_writes(connection, [request], may_grow=False)
            else:
                connection.reject(request, rejection)
            return True
        if command.name not in _SCRIPT_COMMANDS:
            return False
        before = request[: len(request) - len(inner)]
        reading = (*before, f"{command.name}_ro".encode(), *inner[1:])
        is_tracked = (
            connection.tracking is not None and connection.tracking.consume_tracking_decision()
        )
        self.submit(
            connection, reading, _translate_to_readonly, is_write=False, is_tracked=is_tracked
        )
        return True

    def _new_pending_write(self, connection: ClientConnection, run: list[Request]) -> PendingWrite:
        slot = PendingWrite(connection, run, self._turn.now)
        command = command_for(unwrap_envelope(run[0]))  # a run has only scripts, or none
        if isinstance(command, Command) and _may_run_script(command):
            slot.has_scripts = any(map(has_script, run))
        if connection.tracking is not None:
            slot.is_tracked = connection.tracking.consume_tracking_decision()  # scripts may read
        return slot

    def _encode_and_submit_writes(
        self, connection: ClientConnection, run: list[Request], *, may_grow: bool
    ) -> None:
        # Runs were cut by the length of the bare command, so only that tells a long write.
        if len(run[0]) > ELEMENTS_AT_ONCE and len(unwrap_envelope(run[0])) > ELEMENTS_AT_ONCE:
            self._large_writes.add(
                connection, self._new_pending_write(connection, run), may_grow=may_grow
            )
            return
        body = connection.encode_for_log(run)
        if len(body) <= self._write_bytes_max:
            slot = self._new_pending_write(connection, run)
            self._submit_write(connection, slot, body, may_grow=may_grow)
        elif len(run) == 1:
            connection.reply(errors.too_large(len(body), self._write_bytes_max))
        else:
            for request in run:
                self._encode_and_submit_writes(connection, [request], may_grow=may_grow)

    def _route_reads(self, connection: ClientConnection, run: list[Request]) -> None:
        rejection = self._admission.check_read()
        if rejection is not None:
            _reject_all(connection, run, rejection)
            return
        tracked, is_local = connection.tracking, self._reads_locally_for(connection)
        if (
            self._admission.is_disk_full_follower
            and not is_local
            and self.leader_proxy.can_proxy(connection)
        ):
            for request in run:
                self.leader_proxy.submit(connection, request, is_write=False)
            return
        if tracked is not None and tracked.has_caching_override and len(run) > 1:
            self._route_reads(connection, run[:1])  # CLIENT CACHING concerns only the first
            run = run[1:]
        slot = PendingRead(connection, run, self._turn.now, is_local=is_local)
        slot.is_tracked = tracked is not None and tracked.consume_tracking_decision()
        self._submit_read(connection, slot)

    def _block_client(self, connection: ClientConnection, request: Request) -> None:
        rejection = self._check_write(connection)
        if (
            connection.client_mode is ClientMode.SENTINEL
            and unwrap_envelope(request)[0].upper() == b"XREAD"
        ):
            # A replica of Redis accepts XREAD.
            rejection = self._admission.check_write(force_forward=True)
        if rejection is None and may_grow(request):
            rejection = self._admission.check_space()
        if rejection is not None:
            connection.reject(request, rejection)
        else:
            self._blocked_clients.block(connection, request)

    def _reads_locally_for(self, connection: ClientConnection) -> bool:
        return self._reads_locally or (connection.reads_locally and not connection.is_ahead_of_node)

    def _submit_write(
        self, connection: ClientConnection, slot: PendingWrite, body: Body, *, may_grow: bool
    ) -> None:
        connection.add_pending(slot)
        self._batches.add(slot, body, may_grow=may_grow)
        self._deadlines.add_pending(slot)

    def _submit_read(self, connection: ClientConnection, slot: PendingRead) -> None:
        connection.add_pending(slot)
        connection.unbatched_reads.append(slot)
        if slot.is_local:
            self._reads.expect_stale_reads()
        else:
            self._reads.add(slot)
        self._deadlines.add_pending(slot)


def _check_argument_count(command: Command, request: Request) -> ErrorReply | None:
    """Why the node would take too long for a command of its own."""
    most = _ARGUMENTS_MAX_BY_COMMAND.get(command.name, _ARGUMENTS_MAX)
    if command.runs_in_machine or len(request) <= most:
        return None
    return too_many_arguments(command.name, most)


def _translate_to_readonly(reply: Reply) -> Reply:
    """Translate the reply to a script that may only read here; also errors that it has caught."""
    if isinstance(reply, tuple):
        return tuple([_translate_to_readonly(one) for one in reply])
    is_refused = isinstance(reply, ErrorReply) and any(
        reason in reply.message for reason in _SCRIPT_WRITE_ERRORS
    )
    return READ_ONLY if is_refused else reply


def _may_run_script(command: Command) -> bool:
    return command.group == "scripting" or command.name == "session"


def _may_need_higher_level(command: Command, request: Request) -> bool:
    """Whether nodes of the first release may not know the command or an option."""
    return command.level > 1 or len(request) > _BASIC_SET_ARGS


def is_config_set(command: Command, request: Request) -> bool:
    """Whether the request is CONFIG SET."""
    return command.name == "config" and len(request) > 1 and request[1].upper() == b"SET"


def _common_command(requests: list[Request]) -> Command | None:
    """The command of all these requests, if they can be one run: usually they can."""
    first = requests[0]
    if len(requests) > 1 and (
        list(map(_COMMAND_NAME_OF, requests)).count(first[0]) < len(requests)
        or list(map(len, requests)).count(len(first)) < len(requests)
    ):
        return None
    command = command_for(first)
    if (
        isinstance(command, ErrorReply)
        or not command.runs_in_machine
        or command.is_blocking
        or len(first) > ELEMENTS_AT_ONCE
        or command.name in _SERVED_SINGLY
        or command.subcommands
        or command.writes_with
    ):
        return None
    return command


def _ticket_term(ticket: bytes) -> Term:
    """The term in which a leader may take a write with this ticket; 0 if the bytes are not a ticket."""
    term = ticket.partition(b".")[0]
    return int(term) if term.isdigit() and len(term) < _TERM_DIGITS_MAX else 0


def _reject_all(connection: ClientConnection, run: list[Request], rejection: ErrorReply) -> None:
    for request in run:
        connection.reject(request, rejection)
