"""The router, which sends each client request to the log, the state machine or a command handler.

The router splits a pipeline into *runs*: consecutive requests of one kind (read or write), which
share one pending reply. It rejects requests early where it can, and keeps a connection's reads and
writes in order.

Ordering: a read executes when it reaches the head of its connection's reply queue, so it follows
all earlier writes. A *later* write must not overtake it. So a read stays in the connection's
`unbatched_reads` until it executes, and the next write takes it into its own batch (see
`leto.server.log.batches`). If that write is rejected, the next one takes the read.

Stale ACL: this node may lack the latest users and settings. Before it denies a request, or shows
users or settings, it waits for a read barrier and then serves the request again. Without a leader,
it uses the rules that it has.

A *ticket* accompanies a write that another node has forwarded as a client. It names the only term
in which the write may be accepted.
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
from leto.levels import COMMAND_LEVEL, CONTROL_COMMANDS_LEVEL, SESSION_OWNERS_LEVEL
from leto.raft.types import Micros, Term
from leto.resp import (
    ErrorReply,
    Reply,
    Request,
    Simple,
    encode_long_requests,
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
    PendingRead,
    PendingReply,
    PendingWrite,
    ReplyTransform,
)
from leto.server.settings import ReadMode
from leto.server.sharding.manager import ShardManager
from leto.steps import ELEMENTS_AT_ONCE

_COMMAND_NAME_OF: Final = itemgetter(0)
_BASIC_SET_ARGS: Final = 3  # the length of `SET key value`, too short for any newer option
_TERM_DIGITS_MAX: Final = 20
_PUBLISH_COMMANDS: Final = frozenset({"publish", "spublish"})
_SCRIPT_WRITE_ERRORS: Final = ("not allowed from read-only scripts", "with write flag using *_ro")
_QUEUED: Final = Simple("QUEUED")
_NOT_QUEUED: Final = frozenset({"multi", "exec", "discard", "watch", "reset", "quit"})
_SCRIPT_COMMANDS: Final = frozenset({"eval", "evalsha", "fcall"})
_DUMP_COMMANDS: Final = frozenset({"restore", "session"})
_SERVED_SINGLY: Final = frozenset({"forwarded", "restore"})
_NEEDS_BARRIER: Final = ErrorReply("CLUSTERDOWN users may have changed meanwhile, not applied")
_NEEDS_PROXY: Final = ErrorReply("MOVED: this node passes the request on to another shard")
_REDIRECTABLE_MODES: Final = (ClientMode.CLUSTER, ClientMode.NODE)  # get redirects, not forwarding
_AUTH_COMMANDS: Final = frozenset({"auth", "hello"})
_BARRIER_SUBCOMMANDS: Final = {  # these show users or settings, or depend on them
    "acl": frozenset({b"DRYRUN", b"GETUSER", b"LIST", b"SETUSER", b"USERS"}),
    "config": frozenset({b"GET"}),
}
# Argument limits for commands that the node executes in one step, outside the state machine. The
# Pub/Sub limits are higher because clients name all their channels when they reconnect.
_ARGUMENTS_MAX: Final = 1_000
_ARGUMENTS_MAX_BY_COMMAND: Final = {
    **dict.fromkeys(["psubscribe", "punsubscribe"], 10_000),
    **dict.fromkeys(
        ["pubsub", "ssubscribe", "subscribe", "sunsubscribe", "unsubscribe", "watch"], 100_000
    ),
}
_NOT_ALLOWED_IN_MULTI: Final = ErrorReply("ERR Command not allowed inside a transaction")


class _BarrierWait(PendingReply):
    """An empty placeholder in the reply queue while a request waits for a read barrier."""

    __slots__ = ("_client", "_deadlines")

    def __init__(
        self, client: ClientConnection, received_at: Micros, deadlines: ReplyDeadlines
    ) -> None:
        super().__init__(client, [], received_at)
        self._client = client
        self._deadlines = deadlines

    def retry(self) -> None:
        """Resume the connection so that it serves the request again, unless it has disconnected.

        The time spent waiting counts against the request's reply deadline.
        """
        if self.encoded_reply is None:
            self.resolve(())
            self._client.resume_requests()
            self._deadlines.backdate_deadline(self.received_at, self._client)

    def reject(self, _error: ErrorReply) -> None:
        """Retry the request with this node's own ACL, because the barrier has timed out."""
        self.retry()


class Router(CommandDispatcher):
    """The dispatcher of a key-value node, which adds reads and writes to the command handlers."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        machine: KeyValueMachine,
        blocked_clients: BlockedClients,
        pubsub: PubSub,
        statistics: Statistics,
        shard_manager: ShardManager,
    ) -> None:
        super().__init__(log, pubsub, statistics)
        self._turn = host.turn
        self._timers = host.timers
        self._write_bytes_max = host.settings.limits.write_bytes_max
        self._reads_locally = host.settings.reads is ReadMode.LOCAL
        self._machine = machine
        self._batches = log.batches
        self._upgrade = log.upgrade
        self._deadlines = log.deadlines
        self._blocked_clients = blocked_clients
        self._pubsub = pubsub
        self._redirector = shard_manager.redirector
        self._proxy = shard_manager.proxy
        self._large_writes = LargeWrites(host, log)
        self.leader_proxy = LeaderProxy(host, log, shard_manager.proxy)

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve pipelined requests in order.

        On the fast path, all requests have the same command and need no individual checks, so they
        are submitted as one run. Otherwise `_serve_each` checks them one by one.
        """
        is_level_outdated = self._machine.command_level < COMMAND_LEVEL
        command = _common_command(requests) if connection.can_use_fast_path else None
        if (
            command is None
            or self._script_needs_user(connection, command)
            or (is_level_outdated and _may_need_higher_level(command, requests[0]))
            or (
                command.name in self._redirector.checked_commands
                and not self._redirector.are_served_here(command.name, requests)
            )
        ):
            self._serve_each(connection, requests, is_level_outdated=is_level_outdated)
            connection.has_passed_barrier = True
        else:
            subcommand = command.subcommand_of(requests[0]) if command.subcommands else command
            self.statistics.calls[subcommand.name] += len(requests)
            kind = command.kind
            if command.group == "scripting" and kind is Kind.WRITE:
                kinds = {self.kind_of(connection, command, request) for request in requests}
                kind = Kind.READ if kinds == {Kind.READ} else kind
            self._submit_run(connection, kind, requests)

    def _serve_each(
        self, connection: ClientConnection, requests: list[Request], *, is_level_outdated: bool
    ) -> None:
        # Check requests one by one, collecting consecutive reads or writes into runs.
        #
        # A request that cannot join a run (an error, a blocking or very large command, or one with
        # a handler of its own) first submits the current run, to keep the order. If a request
        # suspends the connection, the remaining ones are deferred.
        #
        # `is_level_outdated` means that the log's command level is below this release's, so newer
        # commands need a level check.
        run: list[Request] = []
        run_kind: Kind | None = None
        # Runs are also split by these two properties: a full disk rejects only runs that may add
        # data, and the leader executes scripts before it proposes them.
        run_may_grow = run_has_scripts = False
        remaining, is_disk_full_follower = iter(requests), self._admission.is_disk_full_follower
        for original in remaining:
            connection.has_passed_barrier, connection.barrier_request = (
                connection.barrier_request is original,
                None,
            )
            command, request = self._admit(
                connection, original, is_level_outdated=is_level_outdated
            )
            if command is _NEEDS_BARRIER:
                self._submit_run(connection, run_kind, run)
                self._retry_after_barrier(connection, [original, *remaining])
                return
            if command is _NEEDS_PROXY:
                self._submit_run(connection, run_kind, run)
                self._proxy.submit(connection, in_database(connection.db_index, request))
                connection.defer(list(remaining))
                return
            if isinstance(command, Command):
                subcommand = (
                    command.subcommand_of(unwrap_envelope(request))
                    if command.subcommands
                    else command
                )
                self.statistics.calls[subcommand.name] += 1
            else:
                command = self._record_rejection(connection, command, request)
            if connection.transaction is not None and not (
                isinstance(command, Command) and command.name in _NOT_QUEUED
            ):
                self._queue_in_transaction(connection, connection.transaction, command, request)
                continue
            needs_size_check = (
                isinstance(command, Command)
                and command.name in _DUMP_COMMANDS
                and self._large_writes.may_exceed_memory([request])
            )
            if (
                isinstance(command, Command)
                and command.runs_in_machine
                and not command.is_blocking
                and not needs_size_check
                and len(request) <= ELEMENTS_AT_ONCE
                and not is_disk_full_follower  # a request proxied to the leader suspends the later ones
            ):
                request_kind = self.kind_of(connection, command, request)
                request_may_grow = request_kind is Kind.WRITE and may_grow(request)
                may_run_script = _may_run_script(command)
                if request_kind is not run_kind or (request_may_grow, may_run_script) != (
                    run_may_grow,
                    run_has_scripts,
                ):
                    self._submit_run(connection, run_kind, run)
                    run, run_kind = [], request_kind
                    run_may_grow, run_has_scripts = request_may_grow, may_run_script
                run.append(request)
                continue
            self._submit_run(connection, run_kind, run)
            run, run_kind = [], None
            if isinstance(command, ErrorReply):
                connection.reply(command)
            elif command.is_blocking and may_block(unwrap_envelope(request)):
                self._block_client(connection, request)
            elif needs_size_check:
                self._submit_restore(connection, request)
            elif command.runs_in_machine:
                self._submit_run(connection, self.kind_of(connection, command, request), [request])
            elif command.name in self.handlers:
                self.handlers[command.name](connection, request)
            elif not self._reply_unless_stale(connection, command, request):
                self._retry_after_barrier(connection, [original, *remaining])
                return
            if connection.close_after_reply:
                return
            if not connection.is_serving:
                connection.defer(list(remaining))
                return
        self._submit_run(connection, run_kind, run)

    def _record_rejection(
        self, connection: ClientConnection, error: ErrorReply, request: Request
    ) -> ErrorReply:
        """Count a rejected request, and return its error reply.

        A rejected EXEC also discards its transaction, and gets EXECABORT.
        """
        command = find_command(request[0])
        if command is not None:
            self.statistics.rejected_calls[command.name] += 1
        if command is None or command.name != "exec":
            return error
        connection.reset_transaction()
        return errors.exec_aborted(error)

    def _reply_unless_stale(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> bool:
        """Execute an immediate command, queue its reply, and return True.

        Return False without replying if AUTH or HELLO has failed against a possibly stale ACL. The
        caller then retries after a read barrier.
        """
        reply = self.execute_immediate(connection, command, request)
        is_auth_failure = isinstance(reply, ErrorReply) and command.name in _AUTH_COMMANDS
        if is_auth_failure and self._needs_barrier(connection):
            self.statistics.calls[command.name] -= 1
            return False
        connection.reply(reply)
        return True

    def _needs_barrier(self, connection: ClientConnection) -> bool:
        """Return whether this request needs, and can get, a read barrier to refresh the ACL."""
        cluster_view = self._admission.cluster_view
        has_leader = cluster_view is not None and cluster_view.raft.leader is not None
        return (
            has_leader
            and not connection.has_passed_barrier
            and not self._admission.is_disk_full_follower
        )

    def _retry_after_barrier(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Defer these requests until after a read barrier, because this node's ACL may be stale."""
        connection.barrier_request = requests[0]
        wait = _BarrierWait(connection, self._turn.now, self._deadlines)
        connection.add_pending(wait)
        self._deadlines.add_pending(wait)
        connection.suspend_requests()
        connection.defer(requests)
        # Retry from a timer, because `ClusterConfig` also applies changed settings from a timer.
        self._reads.after_read_barrier(partial(self._timers.call_in, 0, wait.retry))

    def execute_read(self, read: PendingRead, bytes_max: int) -> bool:
        """Execute a pending read; return False if it must still wait for the state machine.

        If the replies exceed `bytes_max`, the remaining requests are split off with their own
        deadline.
        """
        is_done = self._reads.execute(read, bytes_max)
        if read.remainder is not None:
            self._deadlines.add_pending(read.remainder)
        return is_done

    def check_ticket(self, ticket: bytes) -> ErrorReply | None:
        """Return an error unless a forwarded write's ticket was issued for the current term."""
        cluster_view = self._admission.cluster_view
        is_current = (
            cluster_view is not None and _ticket_term(ticket) == cluster_view.raft.current_term
        )
        return None if is_current else errors.TERM_CHANGED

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
        """Submit a request that the server has built from a client's command, such as EXEC.

        Args:
            connection: The client that gets the reply.
            request: The request for the log or the state machine.
            transform: Converts the result, or a rejection, into the client's reply.
            is_write: Whether the request goes through the log.
            force_forward: Forward the write to the leader regardless of `-writes`; see
                `AdmissionControl.check_write`.
            is_tracked: Whether CLIENT TRACKING must record the keys that the request reads.
            level: The command level that all nodes need for this write.
            inner_requests: The commands of a transaction.
        """
        admission, now = self._admission, self._turn.now
        if force_forward:
            rejection = admission.check_write(force_forward=True)
        else:
            rejection = self._check_write(connection) if is_write else admission.check_read()
        if rejection is None and is_write:
            rejection = self._upgrade.require(level, "exec" if request[2] == TRANSACTION else "acl")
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
            # If there is no space, `Transactions` has already rejected commands that may add data.
            adds_data = admission.check_space() is None and any(map(may_grow, inner_requests))
            self._submit_write(connection, write, body, may_grow=adds_data)
        else:
            read = PendingRead(
                connection, [request], now, is_local=self._reads_locally_for(connection)
            )
            read.transform, read.is_tracked = transform, is_tracked
            self._submit_read(connection, read)

    def kind_of(self, connection: ClientConnection, command: Command, request: Request) -> Kind:
        """Classify a request, usually as a read or a write.

        A script with the `no-writes` flag is a read. But if the cluster may soon evict the script,
        it is treated as a write, which renews it, provided that this node accepts writes.
        """
        kind, machine = command.kind_of(request), self._machine
        if kind is Kind.WRITE and command.name in _SCRIPT_COMMANDS:
            inner_request = unwrap_envelope(request)
            if machine.is_read_only(inner_request) and (
                machine.is_script_cached(inner_request) or self._check_write(connection) is not None
            ):
                return Kind.READ
        return kind

    def submit_internal_write(self, request: Request) -> None:
        """Propose a write on the node's own behalf, or drop it if writes are not accepted now."""
        if (
            self._admission.check_write() is None
            and self._upgrade.require(CONTROL_COMMANDS_LEVEL, "acl") is None
        ):
            self._batches.submit([request], may_grow=True)

    def _admit(
        self, connection: ClientConnection, request: Request, *, is_level_outdated: bool
    ) -> tuple[Command | ErrorReply, Request]:
        """Look up a request's command, and run the admission checks on it.

        The checks cover the ACL, the command level, the argument count, subscriptions, the shard,
        and the ticket of a forwarded write.

        Return the command or an error, with the request, which may have been wrapped in an
        envelope. The errors `_NEEDS_BARRIER` and `_NEEDS_PROXY` are instructions to the caller, not
        replies.
        """
        command, ticket = command_for(request), None
        if isinstance(command, Command) and command.name == "forwarded":
            ticket, request = request[1], request[2:]
            command = command_for(request)
            if request[0].upper() == FORWARDED:
                command = unknown_command(request)  # a request is forwarded at most once
        if connection.guard is not None:
            if isinstance(command, Command) and command.subcommands and len(request) > 1:
                # Clients probe for newer subcommands, and tolerate "unknown" but not a denial.
                is_known = command.subcommand_of(request) is not command or is_inter_node_command(
                    request
                )
                command = command if is_known else unknown_subcommand(command.name, request[1])
            checked, request = connection.guard(command, request)
            if checked is not command and self._needs_barrier(connection):
                return _NEEDS_BARRIER, request
            command = checked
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
            subcommand = command.subcommand_of(request)
            if command.runs_in_machine and not subcommand.runs_in_machine:
                command = subcommand  # MEMORY STATS is local, while MEMORY USAGE reads a key
        if is_level_outdated and isinstance(command, Command):
            may_need_level = _may_need_higher_level(command, request)
            rejection = (
                self._upgrade.require(required_command_level(request), command.name)
                if may_need_level
                else None
            )
            # The leader's log may already have a higher level. CONFIG SET checks the level itself.
            level_may_be_stale = rejection is not None or is_config_set(command, request)
            if (
                level_may_be_stale
                and self._upgrade.is_level_known
                and self._needs_barrier(connection)
            ):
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
            and connection.transaction is None  # in a transaction, only EXEC carries the ticket
            and not (command.is_blocking and may_block(request))
        ):
            rejection = self.check_ticket(ticket) or self._upgrade.require(
                CONTROL_COMMANDS_LEVEL, "forwarded"
            )
            return rejection or command, (FORWARDED, ticket, *request)
        return command, request

    def _with_user(
        self, connection: ClientConnection, command: Command, request: Request
    ) -> Request:
        """Wrap a request with its user's name if it may use a SESSION, which has an owner."""
        user = connection.identity.name
        if self._script_needs_user(connection, command):
            return (AS_USER, user, *request)
        return with_user(user, request) if command.name == "session" else request

    def _script_needs_user(self, connection: ClientConnection, command: Command) -> bool:
        """Return whether a script must carry its user's name, because it may call SESSION.

        A connection's guard, if it has one, has already wrapped every script.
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
        """Check which shard owns a request's keys.

        Return the command if this shard serves it, `_NEEDS_PROXY` if it must be proxied, and
        otherwise the redirect or error. Inside MULTI a command to be proxied is queued, because
        EXEC proxies the whole transaction.
        """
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
        """Queue a command for EXEC and reply QUEUED, or reject it and abort the transaction."""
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
        """Return the error if a command cannot be queued in a transaction now, or else None."""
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
        """Submit a run of reads or writes in the client's database; None submits nothing."""
        if connection.tracking is not None and len(run) > 1 and any(map(has_script, run)):
            for request in run:  # one at a time: see `ClientTracking.track_reads`
                self._submit_run(connection, kind, [request])
            return
        if connection.db_index:
            rejection = (
                self._upgrade.require(CONTROL_COMMANDS_LEVEL, "select")
                if kind is Kind.WRITE
                else None
            )
            if rejection is not None:
                _reject_all(connection, run, rejection)
                return
            run = [in_database(connection.db_index, request) for request in run]
        if kind is Kind.WRITE:
            self._route_writes(connection, run)
        elif kind is Kind.READ:
            self._route_reads(connection, run)

    def _check_write(self, connection: ClientConnection) -> ErrorReply | None:
        """Return the error or redirect if this client cannot write here now, or else None."""
        client_mode = connection.client_mode
        if client_mode in _REDIRECTABLE_MODES and self._admission.is_not_leader:
            redirect = self._admission.redirect_to_leader()
            # Cluster clients follow MOVED, so redirect them instead of forwarding, if a leader is
            # known.
            if client_mode is ClientMode.NODE or redirect != errors.NO_LEADER:
                return redirect
        return self._admission.check_write()

    def _route_writes(self, connection: ClientConnection, run: list[Request]) -> None:
        """Submit a run of writes to the log, or proxy or reject them.

        If this follower's disk is full, writes that add no data are proxied to the leader. If
        memory or disk space is short, only such writes are submitted.
        """
        rejection = self._check_write(connection)
        if rejection is errors.LOCAL_DISK_FULL and self.leader_proxy.can_proxy(connection):
            for request in run:
                if may_grow(request):
                    connection.reject(request, rejection)
                else:
                    restricted = deny_growth(request, rejection)
                    self.leader_proxy.submit(connection, restricted, is_write=True)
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
        """Submit a RESTORE whose dump may be too large; its unpacked size is checked first."""
        rejection = self._check_write(connection) or self._admission.check_space()
        if rejection is None and connection.db_index:
            rejection = self._upgrade.require(CONTROL_COMMANDS_LEVEL, "select")
            request = in_database(connection.db_index, request)
        if rejection is None:
            write = self._new_pending_write(connection, [request])
            self._large_writes.add_restore(connection, write, [request])
        else:
            connection.reject(request, rejection)

    def _try_serve_as_replica(self, connection: ClientConnection, request: Request) -> bool:
        """Serve a Sentinel client's write if a Redis replica would; return whether it did.

        PUBLISH is forwarded to the leader, and a script runs in its read-only form.
        """
        inner_request = unwrap_envelope(request)
        command = find_command(inner_request[0])
        if connection.client_mode is not ClientMode.SENTINEL or command is None:
            return False
        if (
            command.name in _PUBLISH_COMMANDS
            and self._admission.check_write(force_forward=True) is None
        ):
            rejection = self._upgrade.require(
                required_command_level(inner_request), command.name, force_forward=True
            )
            if rejection is None:
                self._encode_and_submit_writes(connection, [request], may_grow=False)
            else:
                connection.reject(request, rejection)
            return True
        if command.name not in _SCRIPT_COMMANDS:
            return False
        envelope = request[: len(request) - len(inner_request)]
        read_only_request = (*envelope, f"{command.name}_ro".encode(), *inner_request[1:])
        is_tracked = (
            connection.tracking is not None and connection.tracking.consume_tracking_decision()
        )
        self.submit(
            connection,
            read_only_request,
            _translate_to_readonly,
            is_write=False,
            is_tracked=is_tracked,
        )
        return True

    def _new_pending_write(self, connection: ClientConnection, run: list[Request]) -> PendingWrite:
        """Create the pending reply for a run of writes, marking scripts and tracked reads."""
        write = PendingWrite(connection, run, self._turn.now)
        command = command_for(unwrap_envelope(run[0]))  # a run is all scripts, or has none
        if isinstance(command, Command) and _may_run_script(command):
            write.has_scripts = any(map(has_script, run))
        if connection.tracking is not None:
            # A script may read keys.
            write.is_tracked = connection.tracking.consume_tracking_decision()
        return write

    def _encode_and_submit_writes(
        self, connection: ClientConnection, run: list[Request], *, may_grow: bool
    ) -> None:
        """Encode a run of writes and submit it; split it up if it exceeds the size limit.

        A request with very many arguments is encoded in the background.
        """
        # Runs were split by the length of the command without its envelope, so test the same
        # length.
        if len(run[0]) > ELEMENTS_AT_ONCE and len(unwrap_envelope(run[0])) > ELEMENTS_AT_ONCE:
            self._large_writes.add(
                connection, self._new_pending_write(connection, run), may_grow=may_grow
            )
            return
        body = connection.encode_for_log(run)
        if len(body) <= self._write_bytes_max:
            write = self._new_pending_write(connection, run)
            self._submit_write(connection, write, body, may_grow=may_grow)
        elif len(run) == 1:
            connection.reply(errors.too_large(len(body), self._write_bytes_max))
        else:
            for request in run:
                self._encode_and_submit_writes(connection, [request], may_grow=may_grow)

    def _route_reads(self, connection: ClientConnection, run: list[Request]) -> None:
        """Submit or reject a run of reads; proxy it to the leader if the local disk is full."""
        rejection = self._admission.check_read()
        if rejection is not None:
            _reject_all(connection, run, rejection)
            return
        tracking, is_local = connection.tracking, self._reads_locally_for(connection)
        if (
            self._admission.is_disk_full_follower
            and not is_local
            and self.leader_proxy.can_proxy(connection)
        ):
            for request in run:
                self.leader_proxy.submit(connection, request, is_write=False)
            return
        if tracking is not None and tracking.has_caching_override and len(run) > 1:
            self._route_reads(connection, run[:1])  # CLIENT CACHING applies only to the first
            run = run[1:]
        read = PendingRead(connection, run, self._turn.now, is_local=is_local)
        read.is_tracked = tracking is not None and tracking.consume_tracking_decision()
        self._submit_read(connection, read)

    def _block_client(self, connection: ClientConnection, request: Request) -> None:
        """Start a blocking command, or reject it if the client cannot write here."""
        rejection = self._check_write(connection)
        if (
            connection.client_mode is ClientMode.SENTINEL
            and unwrap_envelope(request)[0].upper() == b"XREAD"
        ):
            # A Redis replica accepts XREAD.
            rejection = self._admission.check_write(force_forward=True)
        if rejection is None and may_grow(request):
            rejection = self._admission.check_space()
        if rejection is not None:
            connection.reject(request, rejection)
        else:
            self._blocked_clients.block(connection, request)

    def _reads_locally_for(self, connection: ClientConnection) -> bool:
        """Return whether this client's reads skip the read barrier, and so may be stale."""
        return self._reads_locally or (connection.reads_locally and not connection.is_ahead_of_node)

    def _submit_write(
        self, connection: ClientConnection, write: PendingWrite, body: Body, *, may_grow: bool
    ) -> None:
        """Queue a write's pending reply, add its `body` to a batch, and start its deadline."""
        connection.add_pending(write)
        self._batches.add(write, body, may_grow=may_grow)
        self._deadlines.add_pending(write)

    def _submit_read(self, connection: ClientConnection, read: PendingRead) -> None:
        """Queue a read, request a read barrier unless it is local, and start its deadline."""
        connection.add_pending(read)
        connection.unbatched_reads.append(read)
        if read.is_local:
            self._reads.expect_stale_reads()
        else:
            self._reads.add(read)
        self._deadlines.add_pending(read)


def _check_argument_count(command: Command, request: Request) -> ErrorReply | None:
    """Return an error if a command that runs outside the state machine has too many arguments."""
    limit = _ARGUMENTS_MAX_BY_COMMAND.get(command.name, _ARGUMENTS_MAX)
    if command.runs_in_machine or len(request) <= limit:
        return None
    return too_many_arguments(command.name, limit)


def _translate_to_readonly(reply: Reply) -> Reply:
    """Replace a read-only script's "write not allowed" errors with READONLY, also inside arrays."""
    if isinstance(reply, tuple):
        return tuple([_translate_to_readonly(element) for element in reply])
    is_write_error = isinstance(reply, ErrorReply) and any(
        reason in reply.message for reason in _SCRIPT_WRITE_ERRORS
    )
    return READ_ONLY if is_write_error else reply


def _may_run_script(command: Command) -> bool:
    """Return whether the command is a script, or a SESSION command that may wrap one."""
    return command.group == "scripting" or command.name == "session"


def _may_need_higher_level(command: Command, request: Request) -> bool:
    """Return whether the command, or one of its options, may be newer than command level 1."""
    return command.level > 1 or len(request) > _BASIC_SET_ARGS


def is_config_set(command: Command, request: Request) -> bool:
    """Return whether the request is CONFIG SET."""
    return command.name == "config" and len(request) > 1 and request[1].upper() == b"SET"


def _common_command(requests: list[Request]) -> Command | None:
    """Return the command shared by all requests if they can take the fast path, or else None.

    The requests must have the same name and length, and be simple state machine commands.
    """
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
    """Return the term in which a ticket is valid, or 0 if the ticket is malformed."""
    term = ticket.partition(b".")[0]
    return int(term) if term.isdigit() and len(term) < _TERM_DIGITS_MAX else 0


def _reject_all(connection: ClientConnection, run: list[Request], rejection: ErrorReply) -> None:
    for request in run:
        connection.reject(request, rejection)
