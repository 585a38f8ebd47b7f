"""This node among several groups: joins the parts of this folder, and serves their commands.

    RAFT DIVIDE, RAFT WEIGH, RAFT MEET       operators; the leader carries them out
    RAFT GROUP id                            a node of another group opens its connection
    RAFT TELL id [rows]                      it tells its table, and gets this node's report
    RAFT RELAY PUBLISH channel message       it passes a message of its clients on

Responsible for these commands, for sending a JOIN to the group that has the name, and for the moment at which this node leaves
for a new group.
"""

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final

import attrs

from leto.control_commands import SHARDING_LEVEL, control_command
from leto.kv import KeyValueMachine, help_or_error
from leto.kv.requests.envelope import RELAYED
from leto.kv.sharding import changes
from leto.kv.sharding.shard_map import Shard, ShardMap, decode_shards
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry
from leto.resp import OK, ErrorReply, Request, encode_requests, parse_integer
from leto.server.addresses import parse_partial_address
from leto.server.admin.raft_command import decode_arg
from leto.server.admin.status import ServerStatus
from leto.server.clients.client_modes import ClientMode
from leto.server.clients.connections import ClientConnection, CommandHandler
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.member import LocalMember
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.settings import CLIENT_PORT
from leto.server.sharding.connection import ANY_SHARD, ConnectionFailure, ShardConnection
from leto.server.sharding.gossip import ShardGossip, parse_gossip_response
from leto.server.sharding.gossip_report import GossipReport
from leto.server.sharding.info import ShardInfo
from leto.server.sharding.proxy import ShardProxy
from leto.server.sharding.redirect import Redirector
from leto.server.sharding.split import ReplyCallback, Split, admin_error
from leto.server.sharding.split_point import find_split_point
from leto.steps import Steps
from leto.wire import ClusterId

_WRONG_SHARD: Final = ErrorReply("CLUSTERDOWN this node does not serve that group")
_NO_ADDRESSES: Final = ErrorReply(
    "BUSY the group at that address is still starting: try again; nothing was changed"
)
_MEET_TIMEOUT_US: Final = 2_000_000
_PUBLISH_COMMANDS: Final = (b"PUBLISH", b"SPUBLISH")


class ShardManager:
    """The parts that know other groups. The door to keys and values sets the two functions."""

    def __init__(self, host: Host, log: ReplicatedLog, machine: KeyValueMachine) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self.gossip = ShardGossip(host, machine)
        self.redirector = Redirector(host.turn, self.gossip)
        self.proxy = ShardProxy(host, log, machine, self.gossip)
        self.set_clients_paused: Callable[[bool], None] = lambda _is_held: None
        self.on_slots_changed: Callable[[], None] = lambda: None
        self._member: LocalMember | None = None  # once the node has booted, as is the next line
        self._split: Split | None = None
        self._is_moving = False  # to a new group, whose first command this node has not applied
        self._own_slots: range | None = None
        self.gossip.on_change = self._on_shard_map_change
        machine.on_shard_map_changed = self._on_shard_change_applied

    def create_info(self, status: ServerStatus) -> ShardInfo:
        """The description of the groups for this node's status."""
        return ShardInfo(status, self._machine, self.gossip, self.redirector)

    def on_boot(self, member: LocalMember, entries: Sequence[Entry]) -> None:
        """The node has booted, with these entries in its log."""
        changed = [one.payload for one in entries if isinstance(one.payload, Configuration)]
        member.identity.has_unapplied_split = any(
            after.voters == before.splitting for before, after in pairwise(changed)
        )
        self._member = member
        self._split = Split(self._host, self._log, self._machine, member, self.gossip)
        self.gossip.on_boot(member.cluster_view)
        member.serve_shard_command, member.on_configuration_change = (
            self._execute_admin_command,
            self._on_configuration_change,
        )

    def on_role_change(self) -> None:
        """The core's role, term or leader has changed."""
        if self._split is not None:
            self._split.on_role_change()

    # --- the log ---------------------------------------------------------------------------

    def _on_shard_change_applied(self, words: Request) -> None:
        """The state machine has applied a change of the groups, or has been restored."""
        member, table = self._member, self._machine.shard_map
        assert member is not None, "the node applies entries only after its boot"
        if words and words[0] == changes.SPLIT and table is not None:
            self._move_if_named(member, table, table.owner_of(int(words[2])))
        elif self.gossip.serves_shard(member.identity.cluster_id):
            self._is_moving = False
        self.gossip.refresh()
        self._on_configuration_change()
        if words and changes.is_last_sweep_command(words):
            # The snapshot frees the disk of the other group's keys, and a restart need not replay the division.
            self._host.timers.call_in(
                0, lambda: member.raft_driver.request_snapshot(lambda _: None)
            )

    def _move_if_named(self, member: LocalMember, table: ShardMap, new: Shard) -> None:
        """Leave for the new group. After a restart the node applies the entry again, but has left already."""
        identity = member.identity
        is_named = any(node.node_id == identity.node_id for node in new.initial_nodes)
        if is_named and identity.cluster_id == table.own_shard_id:
            self._is_moving = True
            member.move_to_new_shard(
                ClusterId(new.shard_id), changes.begin_shard_command(new.shard_id)
            )
            self.gossip.leave_shard()

    def _on_configuration_change(self) -> None:
        """Clients of a dividing member wait until its new group serves: otherwise both groups would send them away."""
        member, division = self._member, self._split
        assert member is not None, "the node has booted"
        assert division is not None, "the node has booted"
        is_dividing = member.identity.node_id in member.raft_driver.status.configuration.splitting
        self.set_clients_paused(is_dividing or self._is_moving)
        division.schedule_poll()

    def _on_shard_map_change(self) -> None:
        table = self.gossip.shard_map
        self.redirector.on_shard_map_change()
        self._machine.on_publish = None if table is None else self._on_publish
        if self._split is not None:
            self._split.schedule_poll()
        if table is not None and table.own_slots != self._own_slots:
            self._own_slots = table.own_slots
            self._host.turn.info(
                "slots of this group", first=table.own_slots.start, last=table.own_slots.stop - 1
            )
            self._host.timers.call_in(0, self.on_slots_changed)  # not in the middle of an entry

    def _on_publish(self, request: Request) -> None:
        """Only the leader passes messages on, and none of earlier terms: the last leader may have done that."""
        if self._log.log_clock.is_leading:
            self.gossip.relay(request)

    # --- commands of other nodes -----------------------------------------------------------

    def wrap_raft_handler(self, serve_raft: CommandHandler) -> CommandHandler:
        """Serve the subcommands of RAFT that other groups send, and give all others to `serve_raft`."""

        def serve(connection: ClientConnection, request: Request) -> None:
            subcommand, words = request[1].upper(), request[2:]
            if subcommand == b"GROUP" and len(words) == 1:
                connection.client_mode = ClientMode.CLUSTER
                connection.reply(OK if self._serves_shard(words[0]) else _WRONG_SHARD)
            elif subcommand == b"TELL" and words:
                self._serve_gossip(connection, words)
            elif subcommand == b"RELAY" and len(words) == len(("PUBLISH", "channel", "message")):
                connection.reply(self._publish_relayed(words) or OK)
            else:
                serve_raft(connection, request)

        return serve

    def _serves_shard(self, text: bytes) -> bool:
        """Whether this node serves the group that another node expects here."""
        member = self._member
        if member is None or not self._log.admission.is_state_usable:
            return False
        us = member.identity.cluster_id
        return text in {b"%x" % us, b"%x" % ANY_SHARD} and self.gossip.serves_shard(us)

    def _serve_gossip(self, connection: ClientConnection, words: Request) -> None:
        if not self._serves_shard(words[0]):
            connection.reply(_WRONG_SHARD)
            return
        rows = decode_shards(words[1]) if len(words) > 1 else None
        if rows is not None and words[0] != b"%x" % ANY_SHARD:
            self.gossip.merge_rows(rows)
        if self.gossip.shard_map is None:
            connection.reply(ErrorReply("ERR the cluster of this node has not divided"))
        else:
            connection.reply(self.gossip.build_report().as_reply())

    def _publish_relayed(self, words: Request) -> ErrorReply | None:
        if (
            words[0].upper() not in _PUBLISH_COMMANDS
            or self._machine.command_level < SHARDING_LEVEL
        ):
            return _WRONG_SHARD
        rejection = self._log.admission.check_write(force_forward=True)
        request = control_command(RELAYED, *words)
        body = encode_requests([request])
        if rejection is None and len(body) > self._host.settings.limits.write_bytes_max:
            rejection = errors.too_large(len(body), self._host.settings.limits.write_bytes_max)
        if rejection is None:
            slot = PendingWrite(InternalRequester(), [request], self._host.turn.now)
            self._log.batches.add(slot, body, may_grow=False)
            self._log.deadlines.add_pending(slot)
        return rejection

    def wrap_join_handler(self, serve_join: CommandHandler) -> CommandHandler:
        """Send a JOIN on to the group that has had a member of that name, and give all others to `serve_join`.

        A node keeps its -join when it moves to a new group. If it then loses its disk, it asks the old group.
        """

        def serve(connection: ClientConnection, request: Request) -> None:
            group = self._shard_of_node(decode_arg(request[2]))
            neighbour = self.gossip.remote_shards.get(group.shard_id) if group else None
            if neighbour is None:
                serve_join(connection, request)
            else:
                connection.reply(errors.not_leader(neighbour.likely_leader.inner_address))

        return serve

    def _shard_of_node(self, name: str) -> Shard | None:
        """The youngest group that has a node of this name, or was founded by one; None if this group has the member."""
        table, member = self.gossip.shard_map, self._member
        if table is None or member is None or member.raft_driver.status.configuration.named(name):
            return None
        groups = [
            group
            for group in table.shards
            if any(node.name == name for node in (*group.nodes, *group.initial_nodes))
        ]
        return max(groups, key=lambda group: group.created_at_ms, default=None)

    # --- commands of operators, at the leader ------------------------------------------------

    def _execute_admin_command(self, request: Request, answer: ReplyCallback) -> None:
        division, subcommand, words = self._split, request[1].upper(), request[2:]
        assert division is not None, "the node has booted"
        first_slot = parse_integer(words[0]) if words else None
        if not self._log.log_clock.is_leading:
            answer(errors.LOADING)  # this leader may not have applied the last division yet
        elif subcommand == b"WEIGH" and not words:
            self._host.background.add(
                self._reply_with_split_point(division.shard_map.own_slots, answer)
            )
        elif subcommand == b"MEET" and len(words) == 1:
            self._meet(division, decode_arg(words[0]), answer)
        elif subcommand != b"DIVIDE" or not words:
            answer(help_or_error(request))
        elif [word.upper() for word in words] == [b"CANCEL"]:
            division.cancel(answer)
        elif first_slot is None or len(words) == 1:
            answer(
                admin_error(
                    "name the first slot and the nodes of the new group: RAFT DIVIDE 8192 b1 b2 b3"
                )
            )
        else:
            division.start(first_slot, [decode_arg(word) for word in words[1:]], answer)

    def _reply_with_split_point(self, slots: range, answer: ReplyCallback) -> Steps[None]:
        answer((yield from find_split_point(self._machine, slots)))

    def _meet(self, division: Split, text: str, answer: ReplyCallback) -> None:
        """RAFT MEET: this group was restored from a backup, and takes its place among the groups at that address."""
        address = parse_partial_address(text, CLIENT_PORT)
        if address is None or not address.has_specific_host:
            answer(admin_error(f"'{text}' is not the host:port of a node's client port"))
            return
        connection = ShardConnection(self._host, str(address), ANY_SHARD)
        self._host.timers.call_in(_MEET_TIMEOUT_US, lambda: connection.fail("no answer in time"))

        def answered(replies: list[bytes] | ConnectionFailure) -> None:
            connection.fail("the node has answered")
            report = parse_gossip_response(replies)
            if isinstance(report, str):
                answer(admin_error(f"cannot meet {address}: {report}"))
            else:
                self._join_shard_map(division, report, answer)

        connection.send_requests([(b"RAFT", b"TELL", b"%x" % ANY_SHARD)], answered)

    def _join_shard_map(self, division: Split, report: GossipReport, answer: ReplyCallback) -> None:
        table, rejection = division.shard_map, division.check_can_write_shard_map()
        own = table.own_shard
        if own is None or rejection is not None:
            answer(rejection or admin_error("a restored group has replaced this one"))
            return
        theirs = ShardMap(report.rows, 0)
        if not any(group.nodes for group in theirs.shards):
            answer(_NO_ADDRESSES)  # without an address, this group could never reach the other one
            return
        other = theirs.row_at(own.first_slot)
        if other is not None and other.shard_id != own.shard_id:
            if other.shard_id in report.alive_shard_ids:
                answer(
                    admin_error(
                        f"the group of slot {own.first_slot} is alive there: stop its nodes first"
                    )
                )
                return
            own = attrs.evolve(own, created_at_ms=max(own.created_at_ms, other.created_at_ms + 1))
        division.propose(
            changes.merge_rows_command(table.own_shard_id, (*table.rows, *report.rows, own)), answer
        )
