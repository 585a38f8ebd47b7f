"""The commands that do not concern keys: INFO, CONFIG, TIME, JOIN, LEAVE, SNAPSHOT, RAFT and others.

Responsible for the table of these commands, and for those that are too short for a module of their own.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from leto.kv import REDIS_VERSION, CommandGroup, Kind
from leto.kv.errors import SYNTAX
from leto.raft.actions import Outcome, Refusal, Refused, SnapshotDone
from leto.resp import OK, ErrorReply, Reply, Request, Simple, Verbatim
from leto.server.admin.administration import Order, parse, text_of
from leto.server.admin.backups import LATE, Backups
from leto.server.admin.cluster_commands import ClusterCommands
from leto.server.admin.config_command import config
from leto.server.admin.info import info, memory_doctor, memory_stats, role, wait, waitaof
from leto.server.admin.leadership import Leadership
from leto.server.admin.orders import Orders, carry_out
from leto.server.admin.sentinel_commands import SentinelCommands
from leto.server.admin.status import ServerStatus
from leto.server.admin.subscriptions import Subscriptions
from leto.server.clients.client_command import client
from leto.server.clients.connection_commands import CONNECTION_COMMANDS, auth, hello, reset
from leto.server.clients.connections import Answer, ClientConnection, Serve
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import Log
from leto.server.log.member import Member
from leto.server.log.slots import OrderSlot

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

Perform: TypeAlias = Callable[[Member, ClientConnection, Request, OrderSlot], None]
"""Carries out a command at a node that has booted, and fills the slot."""

# The one error after which redis-server neither asks for a SYNC nor gives up.
_NO_REPLICAS: Final = ErrorReply(
    "NOMASTERLINK Leto sends no redis-server what changes: `leto export` makes a file for it to load"
)

_RECOVER_WAIT_US: Final = 10_000_000  # a node needs two or three election timeouts of 2 s
_RECOVER_LOOK_US: Final = 100_000

_NO_MASTER: Final = ErrorReply("ERR to follow a redis-server there is `leto import --follow`")
_NOT_PROMOTED: Final = ErrorReply(
    "ERR a cluster elects its leader; RAFT TRANSFER lets this node lead"
)


class NodeCommands:
    """The functions that serve these commands: `answers` return a reply, `commands` may answer later."""

    def __init__(
        self,
        host: Host,
        log: Log,
        status: ServerStatus,
        leadership: Leadership,
        orders: Orders,
    ) -> None:
        self._status = status
        self._objections = objections = log.objections
        self._deadlines = log.deadlines
        self._secret = host.secret
        self._timers = timers = host.timers
        clients, access = status.clients, status.access
        self.answers: Final[dict[str, Answer]] = {
            **CONNECTION_COMMANDS,
            "auth": lambda connection, request: auth(connection, request, access),
            "bgrewriteaof": self._begin_snapshot,
            "bgsave": self._begin_snapshot,
            "client": lambda connection, request: client(clients, access, connection, request),
            "config": lambda _, request: config(status, request),
            "hello": self._hello,
            "info": lambda _, request: info(status, request[1:]),
            "lastsave": self._last_save,
            "psync": lambda *_: _NO_REPLICAS,
            "pubsub": lambda _, request: clients.channels.described(request),  # in a transaction
            "replconf": lambda *_: OK,  # `redis-cli --rdb` says what it can take
            "reset": lambda connection, _: reset(connection, clients),
            "memory|doctor": lambda *_: memory_doctor(status),
            "memory|stats": lambda *_: memory_stats(status),
            "role": lambda *_: role(status),
            "time": self._time,
            "lolwut": lambda *_: Verbatim(f"Redis ver. {REDIS_VERSION}\n".encode()),
            **dict.fromkeys(["replicaof", "slaveof"], self._replicate),
            "waitaof": lambda _, request: objections.to_writes() or waitaof(status, request),
            "wait": lambda _, request: objections.to_writes() or wait(status, request),
        }
        cluster, sentinel = ClusterCommands(leadership), SentinelCommands(leadership)
        snapshot = self._promising(_snapshot, errors.SNAPSHOT_GOES_ON)
        self._backup = self._promising(Backups(status, timers).serve, LATE)
        self._order_here = self._promising(_order)
        self._order_leader = self._promising(
            lambda _node, _connection, request, slot: orders.perform(request, slot.answer)
        )
        self.commands: Final[dict[str, Serve]] = {
            "cluster": self._promising(cluster.serve, errors.NO_LEADER, self._is_booting),
            "join": self._promising(_join, objection=objections.to_orders),
            "leave": self._order_leader,
            "pubsub": Subscriptions(status, timers, orders).serve,
            "raft": self._raft,
            "save": snapshot,
            "sentinel": self._promising(sentinel.serve, errors.NO_LEADER, self._is_booting),
            "snapshot": snapshot,
            "sync": self._backup,
        }

    # --- at once -----------------------------------------------------------------------

    def _hello(self, connection: ClientConnection, request: Request) -> Reply:
        node = self._status.member
        leads = node is not None and node.replica.is_leading
        return hello(connection, request, self._status.access, leads=leads)

    def _replicate(self, _connection: ClientConnection, request: Request) -> Reply:
        """REPLICAOF NO ONE is OK at the leader. All other forms are refused with the reason."""
        if [word.upper() for word in request[1:]] != [b"NO", b"ONE"]:
            return _NO_MASTER
        node = self._status.member
        return OK if node is not None and node.replica.is_leading else _NOT_PROMOTED

    def _last_save(self, _connection: ClientConnection, _request: Request) -> Reply:
        consensus = self._status.consensus
        return errors.LOADING if consensus is None else consensus.storage.saved_at_ms // 1000

    def _time(self, _connection: ClientConnection, _request: Request) -> Reply:
        seconds, milliseconds = divmod(self._status.timekeeper.reader_ms(), 1000)
        return b"%d" % seconds, b"%d" % (milliseconds * 1000)

    def _begin_snapshot(self, _connection: ClientConnection, request: Request) -> Reply:
        """BGSAVE [SCHEDULE] and BGREWRITEAOF: begin a snapshot, and answer at once."""
        if [word.upper() for word in request[1:]] not in ([], [b"SCHEDULE"]):
            return SYNTAX
        objection = self._objections.to_reads()
        if objection is not None:
            return objection
        node = self._status.member
        assert node is not None, "or there was an objection"
        if node.storage.is_taking:
            return ErrorReply("ERR Background save already in progress")
        node.replica.request_snapshot(lambda _: None)
        is_save = request[0].upper() == b"BGSAVE"
        what = "saving" if is_save else "append only file rewriting"
        return Simple(f"Background {what} started")

    # --- later -----------------------------------------------------------------------------

    def _raft(self, connection: ClientConnection, request: Request) -> None:
        """Serve RAFT. Only other nodes send PROVE and AS: see `leto.server.host.secret`."""
        match request[1].upper(), request[2:]:
            case b"PROVE", _:
                reply, connection.challenge = self._secret.answer(request, connection.challenge)
                if reply == OK:
                    self._status.access.trust(connection)
                connection.reply(reply)
            case b"AS", (name,) if connection.identity.is_node:
                connection.reply(self._status.access.act_as(connection, name))
            case b"BACKUP", _:
                self._backup(connection, request)
            case _:
                order = parse(request)
                if not isinstance(order, Order):
                    connection.reply(order)
                elif order.needs_leadership:
                    self._order_leader(connection, request)
                elif request[1].upper() == b"RECOVER":
                    self._recover(connection, request)
                else:
                    self._order_here(connection, request)

    def _recover(self, connection: ClientConnection, request: Request) -> None:
        """Carry out RAFT RECOVER as soon as this node can tell whether a quorum is alive.

        A node that has just started, or has just lost its leader, needs a few seconds for that.
        """
        refusal = self._objections.to_reads()
        if refusal is not None:
            connection.reply(refusal)
            return
        member, timers = self._status.member, self._timers
        assert member is not None, "or there was an objection"
        raft, give_up_at = member.replica.status, timers.now + _RECOVER_WAIT_US
        slot = OrderSlot(connection, request, timers.now, errors.CHANGE_UNKNOWN)
        connection.owe(slot)

        def go_on() -> None:
            can_tell = raft.leader is not None or raft.is_without_quorum
            if connection.id not in self._status.clients.connected:
                return  # the operator has disconnected
            if not can_tell and timers.now < give_up_at:
                timers.call_in(_RECOVER_LOOK_US, go_on)
                return
            slot.since = timers.now  # the deadline of the answer counts from now
            self._deadlines.owe(slot)
            carry_out(member, request, slot.answer)

        go_on()

    def _is_booting(self) -> ErrorReply | None:
        return errors.LOADING if self._status.member is None else None

    def _promising(
        self,
        perform: Perform,
        late: ErrorReply = errors.CHANGE_UNKNOWN,
        objection: Callable[[], ErrorReply | None] | None = None,
    ) -> Serve:
        """Make a function that performs a command unless there is an objection, and owes the client an answer.

        Args:
            perform: fills the slot.
            late: the answer if `perform` takes too long.
            objection: why the command cannot be done now; by default, the objection to reads.
        """

        def serve(connection: ClientConnection, request: Request) -> None:
            refusal = (objection or self._objections.to_reads)()
            if refusal is not None:
                connection.reply(refusal)
                return
            assert self._status.member is not None, "or there was an objection"
            slot = OrderSlot(connection, request, self._status.turn.now, late)
            connection.owe(slot)
            self._deadlines.owe(slot)
            perform(self._status.member, connection, request, slot)

        return serve


def _join(node: Member, connection: ClientConnection, request: Request, slot: OrderSlot) -> None:
    address, name = text_of(request[1]), text_of(request[2])
    node.membership.join(address, name, connection.local, slot.answer)


def _order(node: Member, _: ClientConnection, request: Request, slot: OrderSlot) -> None:
    carry_out(node, request, slot.answer)


def _snapshot(node: Member, _: ClientConnection, request: Request, slot: OrderSlot) -> None:
    is_save = request[0].upper() == b"SAVE"

    def taken(outcome: Outcome) -> None:
        is_there = is_save and outcome == Refused(Refusal.NOTHING_APPLIED)
        slot.answer(OK if is_there else snapshot_reply(outcome))

    node.replica.request_snapshot(taken)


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
            return errors.SNAPSHOT_GOES_ON
