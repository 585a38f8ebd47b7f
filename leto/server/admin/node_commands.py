"""The commands that do not concern keys: INFO, CONFIG, TIME, JOIN, LEAVE, SNAPSHOT, RAFT and others.

Responsible for the table of these commands, and for those that are too short for a module of their own.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from leto.kv import REDIS_VERSION, CommandGroup, Kind
from leto.kv.errors import SYNTAX
from leto.raft.actions import Outcome, Refusal, Refused, SnapshotDone
from leto.resp import OK, ErrorReply, Reply, Request, Simple, Verbatim
from leto.server.admin.backups import BACKUP_TIMED_OUT, BackupCommands
from leto.server.admin.cluster_commands import ClusterCommands
from leto.server.admin.config_command import config_reply
from leto.server.admin.info import info, memory_doctor, memory_stats, role, wait, waitaof
from leto.server.admin.leader_commands import LeaderCommands, execute_admin_command
from leto.server.admin.pubsub_command import PubSubCommand
from leto.server.admin.raft_command import AdminCommand, decode_arg, parse_raft_command
from leto.server.admin.sentinel_commands import SentinelCommands
from leto.server.admin.status import ServerStatus
from leto.server.admin.topology import Topology
from leto.server.clients.client_command import client
from leto.server.clients.connection_commands import CONNECTION_COMMANDS, auth, hello, reset
from leto.server.clients.connections import ClientConnection, CommandHandler, ImmediateHandler
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.member import LocalMember
from leto.server.log.pending import PendingAdminReply

command = CommandGroup("server", kind=Kind.SERVER)
cluster_command = CommandGroup("cluster", kind=Kind.SERVER)
command("LOLWUT [VERSION version]", "readonly fast; 5.0.0", "Return the version")
command(
    "REPLICAOF (host port | NO ONE)",
    "admin noscript stale; 5.0.0",
    "Follow another server, or none",
    differs="The leader answers NO ONE with OK. To copy a redis-server, use `leto import --follow`.",
)
command(
    "SLAVEOF (host port | NO ONE)", "admin noscript stale; 1.0.0", "Follow another server, or none"
)
command(
    "SAVE",
    "admin noscript no_multi; 1.0.0",
    "Take a snapshot and wait for it",
    differs="Takes a snapshot, like SNAPSHOT, while other clients are served. The answer is OK even if nothing has changed.",
)
command("BGSAVE [SCHEDULE]", "admin noscript; 1.0.0", "Take a snapshot in the background")
command("BGREWRITEAOF", "admin noscript; 1.0.0", "Compact the log in the background")
command(
    "LASTSAVE",
    "loading stale fast @admin @dangerous; 1.0.0",
    "Return the Unix time of the last snapshot",
)
command(
    "MONITOR", "admin noscript loading stale no_multi; 1.0.0", "Show the commands of all clients"
)
command(
    "SYNC",
    "admin noscript no_async_loading no_multi; 1.0.0",
    "Send a dump of all data",
    differs="Sends a copy of the data, but no later changes. The connection's next commands wait"
    " until the copy has been sent.",
)
command(
    "PSYNC replicationid offset",
    "admin noscript no_async_loading no_multi; 2.8.0",
    "Follow a redis-server",
    differs="Refused, because a redis-server cannot be a replica of a Leto node.",
    arity=-3,
)
command(
    "REPLCONF", "admin noscript loading stale allow_busy; 3.0.0", "Configure replication", arity=-1
)
cluster_command("JOIN address name", "admin noscript no_multi; 0.1.0", "Add a node to the cluster")
cluster_command("LEAVE name", "admin noscript no_multi; 0.1.0", "Remove a node from the cluster")
cluster_command("SNAPSHOT", "admin noscript no_multi; 0.1.0", "Take a snapshot and compact the log")

AdminHandler: TypeAlias = Callable[
    [LocalMember, ClientConnection, Request, PendingAdminReply], None
]
"""Carries out a command at a node that has booted, and fills the slot."""

# The one error after which redis-server neither asks for a SYNC nor gives up.
_PSYNC_UNSUPPORTED: Final = ErrorReply(
    "NOMASTERLINK Leto sends no redis-server what changes: `leto export` makes a file for it to load"
)

_RECOVER_WAIT_US: Final = 10_000_000  # a node needs two or three election timeouts of 2 s
_RECOVER_POLL_US: Final = 100_000

_REPLICAOF_UNSUPPORTED: Final = ErrorReply(
    "ERR to follow a redis-server there is `leto import --follow`"
)
_NOT_PROMOTED: Final = ErrorReply(
    "ERR a cluster elects its leader; RAFT TRANSFER lets this node lead"
)


class NodeCommands:
    """The functions that serve these commands: `immediate_handlers` return a reply, `handlers` may answer later."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        status: ServerStatus,
        leadership: Topology,
        orders: LeaderCommands,
    ) -> None:
        self._status = status
        self._admission = admission = log.admission
        self._deadlines = log.deadlines
        self._cluster_secret = host.cluster_secret
        self._timers = timers = host.timers
        clients, access = status.clients, status.access_control
        self.immediate_handlers: Final[dict[str, ImmediateHandler]] = {
            **CONNECTION_COMMANDS,
            "auth": lambda connection, request: auth(connection, request, access),
            "bgrewriteaof": self._begin_snapshot,
            "bgsave": self._begin_snapshot,
            "client": lambda connection, request: client(clients, access, connection, request),
            "config": lambda _, request: config_reply(status, request),
            "hello": self._hello,
            "info": lambda _, request: info(status, request[1:]),
            "lastsave": self._last_save,
            "psync": lambda *_: _PSYNC_UNSUPPORTED,
            "pubsub": lambda _, request: clients.pubsub.pubsub_reply(request),  # in a transaction
            "replconf": lambda *_: OK,  # `redis-cli --rdb` says what it can take
            "reset": lambda connection, _: reset(connection, clients),
            "memory|doctor": lambda *_: memory_doctor(status),
            "memory|stats": lambda *_: memory_stats(status),
            "role": lambda *_: role(status),
            "time": self._time,
            "lolwut": lambda *_: Verbatim(f"Redis ver. {REDIS_VERSION}\n".encode()),
            **dict.fromkeys(["replicaof", "slaveof"], self._replicaof),
            "waitaof": lambda _, request: admission.check_write() or waitaof(status, request),
            "wait": lambda _, request: admission.check_write() or wait(status, request),
        }
        cluster, sentinel = ClusterCommands(leadership), SentinelCommands(leadership)
        snapshot = self._make_async_handler(_serve_snapshot, errors.SNAPSHOT_IN_PROGRESS)
        self._serve_backup = self._make_async_handler(
            BackupCommands(status, timers).serve, BACKUP_TIMED_OUT
        )
        self._serve_locally = self._make_async_handler(_execute_locally)
        self._serve_on_leader = self._make_async_handler(
            lambda _node, _connection, request, slot: orders.execute(request, slot.reply)
        )
        self.handlers: Final[dict[str, CommandHandler]] = {
            "cluster": self._make_async_handler(
                cluster.serve, errors.NO_LEADER, self._check_booted
            ),
            "join": self._make_async_handler(_serve_join, check=admission.check_leader_command),
            "leave": self._serve_on_leader,
            "pubsub": PubSubCommand(status, timers, orders).serve,
            "raft": self._serve_raft,
            "save": snapshot,
            "sentinel": self._make_async_handler(
                sentinel.serve, errors.NO_LEADER, self._check_booted
            ),
            "snapshot": snapshot,
            "sync": self._serve_backup,
        }

    # --- at once -----------------------------------------------------------------------

    def _hello(self, connection: ClientConnection, request: Request) -> Reply:
        node = self._status.member
        leads = node is not None and node.raft_driver.is_leading
        return hello(connection, request, self._status.access_control, is_leader=leads)

    def _replicaof(self, _connection: ClientConnection, request: Request) -> Reply:
        """REPLICAOF NO ONE is OK at the leader. All other forms are refused with the reason."""
        if [word.upper() for word in request[1:]] != [b"NO", b"ONE"]:
            return _REPLICAOF_UNSUPPORTED
        node = self._status.member
        return OK if node is not None and node.raft_driver.is_leading else _NOT_PROMOTED

    def _last_save(self, _connection: ClientConnection, _request: Request) -> Reply:
        consensus = self._status.cluster_view
        return errors.LOADING if consensus is None else consensus.storage.saved_at_ms // 1000

    def _time(self, _connection: ClientConnection, _request: Request) -> Reply:
        seconds, milliseconds = divmod(self._status.log_clock.unix_time_ms(), 1000)
        return b"%d" % seconds, b"%d" % (milliseconds * 1000)

    def _begin_snapshot(self, _connection: ClientConnection, request: Request) -> Reply:
        """BGSAVE [SCHEDULE] and BGREWRITEAOF: begin a snapshot, and answer at once."""
        if [word.upper() for word in request[1:]] not in ([], [b"SCHEDULE"]):
            return SYNTAX
        rejection = self._admission.check_read()
        if rejection is not None:
            return rejection
        node = self._status.member
        assert node is not None, "or there was an objection"
        if node.storage.is_taking_snapshot:
            return ErrorReply("ERR Background save already in progress")
        node.raft_driver.request_snapshot(lambda _: None)
        is_save = request[0].upper() == b"BGSAVE"
        what = "saving" if is_save else "append only file rewriting"
        return Simple(f"Background {what} started")

    # --- later -----------------------------------------------------------------------------

    def _serve_raft(self, connection: ClientConnection, request: Request) -> None:
        """Serve RAFT. Only other nodes send PROVE and AS: see `leto.server.host.secret`."""
        match request[1].upper(), request[2:]:
            case b"PROVE", _:
                reply, connection.challenge = self._cluster_secret.answer_challenge(
                    request, connection.challenge
                )
                if reply == OK:
                    self._status.access_control.authenticate_as_node(connection)
                connection.reply(reply)
            case b"AS", (name,) if connection.identity.is_node:
                connection.reply(self._status.access_control.act_as(connection, name))
            case b"BACKUP", _:
                self._serve_backup(connection, request)
            case _:
                order = parse_raft_command(request)
                if not isinstance(order, AdminCommand):
                    connection.reply(order)
                elif order.needs_leadership:
                    self._serve_on_leader(connection, request)
                elif request[1].upper() == b"RECOVER":
                    self._serve_recover(connection, request)
                else:
                    self._serve_locally(connection, request)

    def _serve_recover(self, connection: ClientConnection, request: Request) -> None:
        """Carry out RAFT RECOVER as soon as this node can tell whether a quorum is alive.

        A node that has just started, or has just lost its leader, needs a few seconds for that.
        """
        refusal = self._admission.check_read()
        if refusal is not None:
            connection.reply(refusal)
            return
        member, timers = self._status.member, self._timers
        assert member is not None, "or there was an objection"
        raft, give_up_at = member.raft_driver.status, timers.now + _RECOVER_WAIT_US
        slot = PendingAdminReply(connection, request, timers.now, errors.CHANGE_UNKNOWN)
        connection.add_pending(slot)

        def go_on() -> None:
            can_tell = raft.leader is not None or raft.is_without_quorum
            if connection.id not in self._status.clients.connected:
                return  # the operator has disconnected
            if not can_tell and timers.now < give_up_at:
                timers.call_in(_RECOVER_POLL_US, go_on)
                return
            slot.received_at = timers.now  # the deadline of the answer counts from now
            self._deadlines.add_pending(slot)
            execute_admin_command(member, request, slot.reply)

        go_on()

    def _check_booted(self) -> ErrorReply | None:
        return errors.LOADING if self._status.member is None else None

    def _make_async_handler(
        self,
        perform: AdminHandler,
        timeout_error: ErrorReply = errors.CHANGE_UNKNOWN,
        check: Callable[[], ErrorReply | None] | None = None,
    ) -> CommandHandler:
        """Make a function that performs a command unless there is an objection, and owes the client an answer.

        Args:
            perform: fills the slot.
            timeout_error: the answer if `perform` takes too long.
            check: why the command cannot be done now; by default, the objection to reads.
        """

        def serve(connection: ClientConnection, request: Request) -> None:
            refusal = (check or self._admission.check_read)()
            if refusal is not None:
                connection.reply(refusal)
                return
            assert self._status.member is not None, "or there was an objection"
            slot = PendingAdminReply(connection, request, self._status.turn.now, timeout_error)
            connection.add_pending(slot)
            self._deadlines.add_pending(slot)
            perform(self._status.member, connection, request, slot)

        return serve


def _serve_join(
    node: LocalMember, connection: ClientConnection, request: Request, slot: PendingAdminReply
) -> None:
    address, name = decode_arg(request[1]), decode_arg(request[2])
    node.membership.join(address, name, connection.local_address, slot.reply)


def _execute_locally(
    node: LocalMember, _: ClientConnection, request: Request, slot: PendingAdminReply
) -> None:
    execute_admin_command(node, request, slot.reply)


def _serve_snapshot(
    node: LocalMember, _: ClientConnection, request: Request, slot: PendingAdminReply
) -> None:
    is_save = request[0].upper() == b"SAVE"

    def taken(outcome: Outcome) -> None:
        is_there = is_save and outcome == Refused(Refusal.NOTHING_APPLIED)
        slot.reply(OK if is_there else snapshot_reply(outcome))

    node.raft_driver.request_snapshot(taken)


def snapshot_reply(outcome: Outcome) -> Reply:
    """The answer to SNAPSHOT."""
    match outcome:
        case SnapshotDone():
            return OK
        case Refused(refusal=Refusal.NOTHING_APPLIED):
            return ErrorReply("ERR nothing new to snapshot")
        case Refused(refusal=refusal):
            return ErrorReply(f"ERR {refusal.value}")
        case _:
            return errors.SNAPSHOT_IN_PROGRESS
