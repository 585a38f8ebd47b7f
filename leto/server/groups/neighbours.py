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
from leto.kv.groups.table import Group, GroupNode, GroupTable, encode_groups
from leto.resp import ErrorReply, Request
from leto.server.groups.connection import Broken, GroupConnection, parsed
from leto.server.groups.report import Report, report_in
from leto.server.host.host import Host
from leto.server.host.timers import Alarm
from leto.server.log.consensus import Consensus

if TYPE_CHECKING:
    from leto.raft.types import Micros

_ASK_EVERY_US: Final = 1_000_000
_FIRST_RETRY_US: Final = 5_000  # a new group has a leader after some 20 ms
_ANSWER_WITHIN_US: Final = 2_000_000
_ALIVE_FOR_US: Final = 10_000_000  # after its last answer
_MESSAGES_MAX: Final = 10_000  # that wait for one group; older ones are dropped
_MESSAGE_WAITS_US: Final = 4_000_000


def tell_request(group_id: int, rows: Iterable[Group]) -> Request:
    """The request that tells these rows to a node of that group, and asks for its report."""
    return b"RAFT", b"TELL", b"%x" % group_id, encode_groups(rows)


def report_or_reason(replies: list[bytes] | Broken) -> Report | str:
    """The report in the answer to `tell_request`, or why there is none."""
    if isinstance(replies, Broken):
        return replies.reason
    reply = parsed(replies[0])
    if isinstance(reply, ErrorReply):
        return reply.message
    return report_in(reply) or "that is not a Leto"


class Neighbour:
    """Another group whose nodes are known."""

    def __init__(self, host: Host, neighbours: "Neighbours", group: Group) -> None:
        self.group = group
        self.node = group.nodes[0]  # the node that most likely leads
        self.report: Report | None = None  # the last one
        self.complaint = ""  # why the last question had no answer
        self.heard_at = host.turn.now  # or when this node began to ask
        self.last_failure: tuple[GroupNode, Micros] | None = None  # of a question
        self._host = host
        self._neighbours = neighbours
        self._connection: GroupConnection | None = None
        self._is_asking = False
        self._retry_us = _FIRST_RETRY_US
        self._messages: deque[tuple[Micros, Request]] = deque(maxlen=_MESSAGES_MAX)
        self._alarm = Alarm(host.timers, self._ask)
        self._alarm.set_in(0)

    @property
    def is_silent(self) -> bool:
        """Whether no node of the group has answered for a while."""
        return self._host.turn.now - self.heard_at > _ALIVE_FOR_US

    def follow(self, group: Group) -> None:
        """The table has this row for the group now."""
        self.group = group
        self.node = self._node_with(self.node.node_id) or group.nodes[0]

    def was_sent_to(self, node: GroupNode) -> None:
        """A node of the group has answered `MOVED` with the address of this one."""
        self.node = node

    def has_failed(self, node: GroupNode) -> None:
        """This node of the group does not answer, or knows no leader: try the next one."""
        nodes = self.group.nodes
        if node == self.node:
            self.node = nodes[(nodes.index(node) + 1) % len(nodes)]

    def relay(self, request: Request) -> None:
        """Pass a PUBLISH or SPUBLISH on."""
        self._messages.append((self._host.turn.now, (b"RAFT", b"RELAY", *request)))
        self._send_messages()

    def end(self) -> None:
        """Stop asking: the group is not in the table any more."""
        self._is_asking = False
        self._hang_up("the group has been replaced")
        self._alarm.set(None)

    # --- inside ------------------------------------------------------------------------

    def _ask(self) -> None:
        if self._is_asking:
            self._hang_up("no answer in time")
            return
        node, connection = self.node, self._connection
        if connection is None or connection.is_over or connection.address != node.inner_address:
            self._hang_up("another node leads")
            connection = GroupConnection(self._host, node.inner_address, self.group.group_id)
            self._connection = connection
        self._is_asking = True
        self._alarm.set_in(_ANSWER_WITHIN_US)
        request = tell_request(self.group.group_id, self._neighbours.rows)
        connection.ask([request], lambda replies: self._answered(node, report_or_reason(replies)))

    def _answered(self, node: GroupNode, report: Report | str) -> None:
        if not self._is_asking:
            return
        self._is_asking, leader = False, None
        if isinstance(report, str):
            self.last_failure = node, self._host.turn.now
            self.complaint = f"{node.name} at {node.inner_address}: {report}"
        else:
            self.report, self.complaint, self.heard_at = report, "", self._host.turn.now
            leader = self._node_with(report.leader_id)
        if leader is None:
            self.has_failed(node)
        else:
            self.node = leader
        if leader == node:
            self._retry_us = _FIRST_RETRY_US
            self._alarm.set_in(_ASK_EVERY_US)
            self._send_messages()
        else:
            self._alarm.set_in(self._retry_us)
            self._retry_us = min(2 * self._retry_us, _ASK_EVERY_US)
        if isinstance(report, Report):
            self._neighbours.hear(report.rows)  # last, because the news may end this neighbour

    def _send_messages(self) -> None:
        """Send the messages that wait, if the group's leader is connected. Otherwise look for the leader."""
        connection, now = self._connection, self._host.turn.now
        if self._retry_us > _FIRST_RETRY_US:
            return  # the search is under way
        if connection is None or connection.is_over or not connection.is_ready:
            if not self._is_asking:
                self._alarm.set_in(0)
            return
        while self._messages and connection.open_count < _MESSAGES_MAX:
            since, request = self._messages.popleft()
            if now - since < _MESSAGE_WAITS_US:
                connection.ask([request], _ignore)

    def _hang_up(self, reason: str) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.fail(reason)

    def _node_with(self, node_id: int) -> GroupNode | None:
        return next((node for node in self.group.nodes if node.node_id == node_id), None)


def _ignore(_replies: list[bytes] | Broken) -> None:
    """A message is not sent again: the other group may have published it."""


class Neighbours:
    """All other groups.

    `table` is None while there is one group, and while the state machine has not reached this node's group yet.
    """

    def __init__(self, host: Host, machine: KeyValueMachine) -> None:
        self.table: GroupTable | None = None
        self.by_id: dict[int, Neighbour] = {}
        self.when_changed: Callable[[], None] = lambda: None
        self._host = host
        self._machine = machine
        self._consensus: Consensus | None = None
        self._heard: tuple[Group, ...] = ()  # from other groups, since this process began
        self._left = 0  # the group that this node is leaving, or has left

    def booted(self, consensus: Consensus) -> None:
        """The node has booted."""
        self._consensus = consensus

    @property
    def rows(self) -> tuple[Group, ...]:
        """The rows of the table."""
        return () if self.table is None else self.table.rows

    def serves(self, group_id: int) -> bool:
        """Whether this node and its state machine belong to that group."""
        consensus, stored = self._consensus, self._machine.groups
        if consensus is None or consensus.own_membership.is_blank:
            return False
        is_ours = group_id == consensus.identity.cluster_id != self._left
        return is_ours and (stored is None or stored.us == group_id)

    def hear(self, rows: tuple[Group, ...]) -> None:
        """Take in the table of another group."""
        heard = GroupTable((*self._heard, *rows), 0).rows
        if heard != self._heard:
            self._heard = heard
            self.refresh()

    def refresh(self) -> None:
        """Merge what the log says with what other groups have said."""
        consensus, stored = self._consensus, self._machine.groups
        assert consensus is not None, (
            "the node applies entries and hears others only after its boot"
        )
        us = consensus.identity.cluster_id
        rows = (*(() if stored is None else stored.rows), *self._heard)
        table = self.table = GroupTable(rows, us) if rows and self.serves(us) else None
        others = [group for group in table.groups if group.group_id != us] if table else []
        consensus.identity.other_groups = tuple([row.group_id for row in rows])
        consensus.identity.awaits_groups &= not rows
        before, self.by_id = self.by_id, {}
        for group in others:
            if group.nodes:
                neighbour = before.pop(group.group_id, None) or Neighbour(self._host, self, group)
                neighbour.follow(group)
                self.by_id[group.group_id] = neighbour
        for neighbour in before.values():
            neighbour.end()
        self.when_changed()

    def suspend(self) -> None:
        """This node is moving to a new group, and has no table until that group's first command."""
        self._left = self._consensus.identity.cluster_id if self._consensus else 0

    def report(self) -> Report:
        """This node's report for another group."""
        consensus = self._consensus
        assert consensus is not None, "only a node that serves a group reports"
        identity, members = consensus.identity, consensus.raft.configuration.members
        up_ids = [member.node_id for member in members if consensus.links.is_up(member.node_id)]
        alive_ids = [
            group_id for group_id, one in self.by_id.items() if one.report and not one.is_silent
        ]
        return Report(
            rows=self.rows,
            node_id=identity.node_id,
            leader_id=consensus.raft.leader or 0,
            up_ids=(identity.node_id, *up_ids),
            alive_ids=(identity.cluster_id, *alive_ids),
            key_count=self._machine.key_count,
            digests=self._machine.shared_digests(),
        )

    def relay(self, request: Request) -> None:
        """Pass a PUBLISH or SPUBLISH on to all other groups."""
        for neighbour in self.by_id.values():
            neighbour.relay(request)
