"""What this node knows about the other groups, and how it hears from them.

Once a second, this node tells its table of groups to one node of each other group, and gets that node's report
(`RAFT TELL`). So every node knows which nodes lead elsewhere. A group also hears in this way that it has lost slots without
knowing: `RAFT RECOVER` may have dropped the dividing entry, or an operator has restored an old backup.

Responsible for the merged table, for the best node to ask in each group, and for passing published messages on.

Invariants:
    1. A row is told only by a node that has applied it, or has heard it from such a node. So each row was committed somewhere,
       and this node may act on it before its own log has it.
    2. This node talks to other groups only while its state machine belongs to the node's own group. A restored backup has the
       addresses of the groups that serve, until its first command has removed them.
    3. A message is passed on at most once.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from leto.kv import KeyValueMachine
from leto.kv.sharding.shard_map import Shard, ShardMap, ShardNode, encode_shards
from leto.resp import ErrorReply, Request
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log.cluster_view import ClusterView
from leto.server.sharding.connection import ConnectionFailure, ShardConnection, parse_reply
from leto.server.sharding.gossip_report import GossipReport, parse_report

if TYPE_CHECKING:
    from leto.raft.types import Micros

_GOSSIP_INTERVAL_US: Final = 1_000_000
_FIRST_RETRY_US: Final = 5_000  # a new group has a leader after some 20 ms
_RESPONSE_TIMEOUT_US: Final = 2_000_000
_SILENCE_TIMEOUT_US: Final = 10_000_000  # after its last answer
_MESSAGES_MAX: Final = 10_000  # that wait for one group; older ones are dropped
_MESSAGE_TTL_US: Final = 4_000_000


def gossip_request(shard_id: int, rows: Iterable[Shard]) -> Request:
    """The request that tells these rows to a node of that group, and asks for its report."""
    return b"RAFT", b"TELL", b"%x" % shard_id, encode_shards(rows)


def parse_gossip_response(replies: list[bytes] | ConnectionFailure) -> GossipReport | str:
    """The report in the answer to `gossip_request`, or why there is none."""
    if isinstance(replies, ConnectionFailure):
        return replies.reason
    reply = parse_reply(replies[0])
    if isinstance(reply, ErrorReply):
        return reply.message
    return parse_report(reply) or "that is not a Leto"


class RemoteShard:
    """Another group whose nodes are known."""

    def __init__(self, host: Host, gossip: "ShardGossip", shard: Shard) -> None:
        self.shard = shard
        self.likely_leader = shard.nodes[0]  # the node that most likely leads
        self.report: GossipReport | None = None  # the last one
        self.last_error = ""  # why the last question had no answer
        self.last_seen_at = host.turn.now  # or when this node began to ask
        self.last_failure: tuple[ShardNode, Micros] | None = None  # of a question
        self._host = host
        self._gossip = gossip
        self._connection: ShardConnection | None = None
        self._is_request_pending = False
        self._retry_us = _FIRST_RETRY_US
        self._relay_queue: deque[tuple[Micros, Request]] = deque(maxlen=_MESSAGES_MAX)
        self._timer = Timer(host.timers, self._send_gossip)
        self._timer.set_in(0)

    @property
    def is_silent(self) -> bool:
        """Whether no node of the group has answered for a while."""
        return self._host.turn.now - self.last_seen_at > _SILENCE_TIMEOUT_US

    def update(self, group: Shard) -> None:
        """The table has this row for the group now."""
        self.shard = group
        self.likely_leader = self._find_node(self.likely_leader.node_id) or group.nodes[0]

    def on_redirect(self, node: ShardNode) -> None:
        """A node of the group has answered `MOVED` with the address of this one."""
        self.likely_leader = node

    def on_node_failure(self, node: ShardNode) -> None:
        """This node of the group does not answer, or knows no leader: try the next one."""
        nodes = self.shard.nodes
        if node == self.likely_leader:
            self.likely_leader = nodes[(nodes.index(node) + 1) % len(nodes)]

    def relay(self, request: Request) -> None:
        """Pass a PUBLISH or SPUBLISH on."""
        self._relay_queue.append((self._host.turn.now, (b"RAFT", b"RELAY", *request)))
        self._flush_relay_queue()

    def close(self) -> None:
        """Stop asking: the group is not in the table any more."""
        self._is_request_pending = False
        self._disconnect("the group has been replaced")
        self._timer.set(None)

    # --- inside ------------------------------------------------------------------------

    def _send_gossip(self) -> None:
        if self._is_request_pending:
            self._disconnect("no answer in time")
            return
        node, connection = self.likely_leader, self._connection
        if connection is None or connection.is_closed or connection.address != node.inner_address:
            self._disconnect("another node leads")
            connection = ShardConnection(self._host, node.inner_address, self.shard.shard_id)
            self._connection = connection
        self._is_request_pending = True
        self._timer.set_in(_RESPONSE_TIMEOUT_US)
        request = gossip_request(self.shard.shard_id, self._gossip.rows)
        connection.send_requests(
            [request], lambda replies: self._on_response(node, parse_gossip_response(replies))
        )

    def _on_response(self, node: ShardNode, report: GossipReport | str) -> None:
        if not self._is_request_pending:
            return
        self._is_request_pending, leader = False, None
        if isinstance(report, str):
            self.last_failure = node, self._host.turn.now
            self.last_error = f"{node.name} at {node.inner_address}: {report}"
        else:
            self.report, self.last_error, self.last_seen_at = report, "", self._host.turn.now
            leader = self._find_node(report.leader_id)
        if leader is None:
            self.on_node_failure(node)
        else:
            self.likely_leader = leader
        if leader == node:
            self._retry_us = _FIRST_RETRY_US
            self._timer.set_in(_GOSSIP_INTERVAL_US)
            self._flush_relay_queue()
        else:
            self._timer.set_in(self._retry_us)
            self._retry_us = min(2 * self._retry_us, _GOSSIP_INTERVAL_US)
        if isinstance(report, GossipReport):
            self._gossip.merge_rows(report.rows)  # last, because the news may end this neighbour

    def _flush_relay_queue(self) -> None:
        """Send the messages that wait, if the group's leader is connected. Otherwise look for the leader."""
        connection, now = self._connection, self._host.turn.now
        if self._retry_us > _FIRST_RETRY_US:
            return  # the search is under way
        if connection is None or connection.is_closed or not connection.is_ready:
            if not self._is_request_pending:
                self._timer.set_in(0)
            return
        while self._relay_queue and connection.pending_count < _MESSAGES_MAX:
            since, request = self._relay_queue.popleft()
            if now - since < _MESSAGE_TTL_US:
                connection.send_requests([request], _ignore_response)

    def _disconnect(self, reason: str) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.fail(reason)

    def _find_node(self, node_id: int) -> ShardNode | None:
        return next((node for node in self.shard.nodes if node.node_id == node_id), None)


def _ignore_response(_replies: list[bytes] | ConnectionFailure) -> None:
    """A message is not sent again: the other group may have published it."""


class ShardGossip:
    """All other groups.

    `shard_map` is None while there is one group, and while the state machine has not reached this node's group yet.
    """

    def __init__(self, host: Host, machine: KeyValueMachine) -> None:
        self.shard_map: ShardMap | None = None
        self.remote_shards: dict[int, RemoteShard] = {}
        self.on_change: Callable[[], None] = lambda: None
        self._host = host
        self._machine = machine
        self._cluster_view: ClusterView | None = None
        self._gossiped_rows: tuple[Shard, ...] = ()  # from other groups, since this process began
        self._left_shard_id = 0  # the group that this node is leaving, or has left

    def on_boot(self, consensus: ClusterView) -> None:
        """The node has booted."""
        self._cluster_view = consensus

    @property
    def rows(self) -> tuple[Shard, ...]:
        """The rows of the table."""
        return () if self.shard_map is None else self.shard_map.rows

    def serves_shard(self, shard_id: int) -> bool:
        """Whether this node and its state machine belong to that group."""
        consensus, stored = self._cluster_view, self._machine.shard_map
        if consensus is None or consensus.own_membership.is_blank:
            return False
        is_ours = shard_id == consensus.identity.cluster_id != self._left_shard_id
        return is_ours and (stored is None or stored.own_shard_id == shard_id)

    def merge_rows(self, rows: tuple[Shard, ...]) -> None:
        """Take in the table of another group."""
        heard = ShardMap((*self._gossiped_rows, *rows), 0).rows
        if heard != self._gossiped_rows:
            self._gossiped_rows = heard
            self.refresh()

    def refresh(self) -> None:
        """Merge what the log says with what other groups have said."""
        consensus, stored = self._cluster_view, self._machine.shard_map
        assert consensus is not None, (
            "the node applies entries and hears others only after its boot"
        )
        us = consensus.identity.cluster_id
        rows = (*(() if stored is None else stored.rows), *self._gossiped_rows)
        table = self.shard_map = ShardMap(rows, us) if rows and self.serves_shard(us) else None
        others = [group for group in table.shards if group.shard_id != us] if table else []
        consensus.identity.known_shard_ids = tuple([row.shard_id for row in rows])
        consensus.identity.has_unapplied_split &= not rows
        before, self.remote_shards = self.remote_shards, {}
        for group in others:
            if group.nodes:
                neighbour = before.pop(group.shard_id, None) or RemoteShard(self._host, self, group)
                neighbour.update(group)
                self.remote_shards[group.shard_id] = neighbour
        for neighbour in before.values():
            neighbour.close()
        self.on_change()

    def leave_shard(self) -> None:
        """This node is moving to a new group, and has no table until that group's first command."""
        self._left_shard_id = self._cluster_view.identity.cluster_id if self._cluster_view else 0

    def build_report(self) -> GossipReport:
        """This node's report for another group."""
        consensus = self._cluster_view
        assert consensus is not None, "only a node that serves a group reports"
        identity, members = consensus.identity, consensus.raft.configuration.members
        up_ids = [member.node_id for member in members if consensus.links.is_up(member.node_id)]
        alive_ids = [
            group_id
            for group_id, one in self.remote_shards.items()
            if one.report and not one.is_silent
        ]
        return GossipReport(
            rows=self.rows,
            node_id=identity.node_id,
            leader_id=consensus.raft.leader or 0,
            up_node_ids=(identity.node_id, *up_ids),
            alive_shard_ids=(identity.cluster_id, *alive_ids),
            key_count=self._machine.key_count,
            digests=self._machine.shared_digests(),
        )

    def relay(self, request: Request) -> None:
        """Pass a PUBLISH or SPUBLISH on to all other groups."""
        for neighbour in self.remote_shards.values():
            neighbour.relay(request)
