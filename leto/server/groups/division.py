"""The leader divides its group, and finishes what follows from a division.

    1. An operator names learners. The leader gives them the role `DIVIDING`, and waits until each has that configuration.
    2. The leader commits the dividing entry. The named nodes apply it, and become the new group (`leto.raft.division`).
    3. The leader asks each named node whether it serves the new group, and removes it when it does.
    4. When the new group has a majority, both groups delete the keys that are not theirs, some in each entry: the *sweep*.

Responsible for these steps, and for writing news of the groups into the log. Only the operator's order is kept in memory. Every
other step follows from the log and the configuration, so the next leader continues where the last one has stopped.

Invariants:
    1. A dividing member becomes a plain learner again only if no dividing entry names it, or ever will. So a leader writes its
       requests in its own term only, and decides only when it has applied all entries of earlier terms.
    2. A member that has not moved is removed only if the new group has a majority without it, or an operator has cancelled the
       division. Until then it can get the dividing entry from this group.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import attrs

from leto.kv import KeyValueMachine
from leto.kv.groups import changes
from leto.kv.groups.table import NO_GROUP, Group, GroupNode, GroupTable
from leto.kv.storage.keyspace import SHARD_COUNT
from leto.log_words import GROUPS_LEVEL, reach_level
from leto.raft.actions import Committed, Outcome, Refused
from leto.raft.configuration import ChangeRole, ConfigurationChange, MemberRole, RemoveMember
from leto.raft.configuration import Member as RaftMember
from leto.raft.types import Micros, NodeId
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.groups.connection import Broken, GroupConnection
from leto.server.groups.neighbours import Neighbours, report_or_reason, tell_request
from leto.server.groups.report import Report
from leto.server.host.host import Host
from leto.server.host.randomness import born_id
from leto.server.host.secret import REMEDY
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.log import Log
from leto.server.log.member import Member
from leto.server.log.slots import NoClient, WriteSlot

Answer: TypeAlias = Callable[[Reply], None]

GIVE_UP_AFTER_MS: Final = 3_600_000
"""How long the group keeps its log for a dividing member that is away, once the new group has a majority."""

# Clients of the moving slots wait until the learners have applied this many entries.
_LAG_MAX: Final = 1000
_MARKED_WITHIN_US: Final = 2_000_000  # less than dividing members hold their clients back
_SOON_US: Final = 2_000
_ASK_EVERY_US: Final = 100_000
_LOOK_EVERY_US: Final = 1_000_000
_KEYS_PER_SWEEP: Final = 1_000  # some 3 ms of each node
_SHARDS_PER_SWEEP_MAX: Final = 2_048


@attrs.define
class _Order:
    """An operator's RAFT DIVIDE, until its entry is applied."""

    first_slot: int
    names: list[str]
    answer: Answer
    give_up_at: Micros


def refused(reason: str) -> ErrorReply:
    """The answer to an order that is wrong."""
    return ErrorReply(f"ERR {reason}; nothing was changed")


class Division:
    """Does one step at a time, while this node leads."""

    def __init__(
        self, host: Host, log: Log, machine: KeyValueMachine, member: Member, neighbours: Neighbours
    ) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self._member = member
        self._raft = member.replica.status
        self._neighbours = neighbours
        self._order: _Order | None = None
        self._is_changing = False  # the core has a change of members from here
        self._writes: list[WriteSlot] = []  # without a result
        self._asking: dict[int, GroupConnection] = {}  # dividing members, by id
        self._moved: dict[int, None] = {}  # those that have answered for the new group
        self._alarm = Alarm(host.timers, self._look)
        member.membership.may_give_up = self._may_give_up

    def look_soon(self) -> None:
        """The groups, the members or the leader have changed."""
        if self._neighbours.table is not None or self._raft.configuration.dividing:
            self._alarm.set_in(0)

    def role_changed(self) -> None:
        """Give up what this node has begun as a leader: invariant 1."""
        for slot in list(self._writes):
            slot.refuse(errors.CHANGE_UNKNOWN)
            self._log.batches.drop_given_up()
        self._end_order(errors.CHANGE_UNKNOWN)
        self.look_soon()

    def write(self, request: Request, answer: Answer = lambda _reply: None) -> None:
        """Put a request about groups into the log, in this term only."""
        requests = [reach_level(GROUPS_LEVEL), request]
        slot = WriteSlot(NoClient(), requests, self._host.turn.now)
        replies: list[Reply] = []

        def answered(reply: Reply) -> Reply:
            replies.append(reply)
            if len(replies) == len(requests):
                self._writes.remove(slot)
                self._alarm.set_in(_SOON_US if reply == OK else _ASK_EVERY_US)
                answer(reply)
            return reply

        slot.then = answered
        self._writes.append(slot)
        self._log.batches.add_first(slot)

    @property
    def table(self) -> GroupTable:
        """All groups, with today's nodes in the row of this one; a table of one row if there is one group."""
        us, known = self._member.identity.cluster_id, self._neighbours.table
        if known is not None and known.own is None:
            return known
        own = Group(first_slot=0, group_id=us) if known is None else known.own
        assert own is not None, "that case has returned"
        nodes = self._nodes_now(own)
        if nodes != own.nodes:
            own = attrs.evolve(own, nodes=nodes, revision=own.revision + 1)
        return GroupTable((*self._neighbours.rows, own), us)

    def _nodes_now(self, own: Group) -> tuple[GroupNode, ...]:
        """The members that stay in this group. One that this process has not heard yet keeps its addresses."""
        known = {node.node_id: node for node in own.nodes}
        members = self._raft.committed_configuration.members
        nodes = [
            self._node_of(member) or known.get(member.node_id)
            for member in members
            if member.role is not MemberRole.DIVIDING
        ]
        return tuple([node for node in nodes if node is not None])

    def _node_of(self, member: RaftMember) -> GroupNode | None:
        identity, addresses = self._member.identity, self._member.links.client_addresses
        address, inner = addresses.of(member.node_id), addresses.for_nodes(member.node_id)
        if member.node_id == identity.node_id and identity.client_address.names_a_host:
            address, inner = str(identity.announced), str(identity.client_address)
        return GroupNode(member.node_id, member.name, address, inner) if address and inner else None

    # --- orders of operators -------------------------------------------------------------

    def begin(self, first_slot: int, names: list[str], answer: Answer) -> None:
        """RAFT DIVIDE: give the slots from `first_slot` on to these learners. A repeated order is answered OK."""
        row = self.table.row_at(first_slot)
        founders = [node.name for node in row.founders] if row and row.group_id != NO_GROUP else []
        if sorted(founders) == sorted(names):
            answer(OK)
            return
        objection = self._objection_to_now() or self._objection_to(first_slot, names)
        if objection is not None:
            answer(objection)
            return
        order = _Order(first_slot, names, answer, self._host.turn.now + _MARKED_WITHIN_US)
        self._order = order
        members = [m for m in self._raft.configuration.members if m.name in names]
        self._change([ChangeRole(member.node_id, MemberRole.DIVIDING) for member in members])

    def _objection_to_now(self) -> ErrorReply | None:
        """Why this group cannot divide now, or None."""
        if self._order or self._is_changing or self._raft.configuration.dividing:
            return ErrorReply("BUSY another division has not ended; nothing was changed")
        if self._machine.stored_groups.swept_shards is not None:
            return ErrorReply(
                "BUSY the keys of the last division are still being deleted; nothing was changed"
            )
        return self.objection_to_groups()

    def objection_to_groups(self) -> ErrorReply | None:
        """Why this node cannot write a table of groups now, or None."""
        consensus, machine = self._member.consensus, self._machine
        if not self._log.timekeeper.is_leading:
            return errors.LOADING
        lagging = consensus.members_below(GROUPS_LEVEL)
        if lagging and machine.command_level < GROUPS_LEVEL:
            return refused(f"not all members know divisions: upgrade or start {', '.join(lagging)}")
        if consensus.level_to_reach(machine, machine.command_level) < GROUPS_LEVEL:
            return errors.needs_agreement("raft divide")
        default_user = machine.users[b"default"]
        is_open = default_user is not None and default_user.is_open and default_user.allows_all
        if not (is_open or self._host.secret.is_set):
            return refused(
                f"groups ask each other at their client ports, which need a login: {REMEDY}"
            )
        return None

    def _objection_to(self, first_slot: int, names: list[str]) -> ErrorReply | None:
        """Why these slots cannot go to these nodes, or None."""
        slots, raft = self.table.own_slots, self._raft
        if not slots.start < first_slot < slots.stop:
            return refused(
                f"this group has the slots {slots.start} to {slots.stop - 1}, and keeps its first one:"
                f" it cannot give away the slots from {first_slot} on"
            )
        for name in names:
            member = raft.configuration.named(name)
            if member is None or names.count(name) > 1:
                return refused(f"'{name}' is named twice" if member else f"no such member '{name}'")
            if member.role is not MemberRole.LEARNER:
                return refused(f"{name} is not a learner: send RAFT ROLE {name} LEARNER")
            if member.node_id == self._member.identity.node_id:
                return ErrorReply(f"BUSY {name} is a learner, but still leads; nothing was changed")
            lag = raft.commit_index - raft.followers_by_id[member.node_id].match_index
            is_up = self._member.links.is_up(member.node_id) and self._node_of(member) is not None
            if not is_up or lag > _LAG_MAX:
                why = f"is {lag} entries behind" if is_up else "has no link to the leader"
                return ErrorReply(f"BUSY {name} {why}; nothing was changed")
        return None

    def cancel(self, answer: Answer) -> None:
        """RAFT DIVIDE CANCEL: take the slots back from a new group whose nodes are all lost for good."""
        table, slot = self.table, self._machine.stored_groups.awaited_slot
        row = None if slot is None else table.row_at(slot)
        if row is None or self._has_new_group_begun or self._writes:
            answer(refused("no division waits for its new group"))
            return
        links = self._member.links
        alive = [node.name for node in row.founders if links.has_answered(NodeId(node.node_id))]
        if alive:
            answer(
                refused(
                    f"{alive[0]} is alive. If the other new nodes are lost for good, wait until it has moved to"
                    " the new group, and send RAFT RECOVER LOST with their names to it"
                )
            )
            return
        self._host.turn.error("RAFT DIVIDE CANCEL: the new group is said to be lost for good")
        cancelled = attrs.evolve(row, group_id=NO_GROUP, born_ms=row.born_ms + 1, nodes=())
        self.write(changes.learn(table.us, (*table.rows, cancelled)), answer)

    def _may_give_up(self, node_id: NodeId) -> bool:
        """Whether a dividing member may be removed: invariant 2."""
        row = self._row_founded_by(node_id)
        is_dividing = node_id in self._raft.configuration.dividing
        return is_dividing and row is not None and self._has_new_group_begun

    @property
    def _has_new_group_begun(self) -> bool:
        """Whether the group of the last division has had a majority. No leader removes a founder before that."""
        slot, dividing = self._machine.stored_groups.awaited_slot, self._raft.configuration.dividing
        row = None if slot is None else self.table.row_at(slot)
        return row is None or any(
            node.node_id in self._moved or node.node_id not in dividing for node in row.founders
        )

    def _row_founded_by(self, node_id: NodeId) -> Group | None:
        """The row of the division that has named a dividing member of this group."""
        us = self._member.identity.cluster_id
        rows = [
            row
            for row in self._neighbours.rows
            if row.group_id != us and any(node.node_id == node_id for node in row.founders)
        ]
        own = self.table.own
        # The node may have founded this group, or an earlier one, before it became a learner here.
        later = [row for row in rows if own is None or row.first_slot > own.first_slot]
        return later[0] if later else None

    # --- the next step -----------------------------------------------------------------------

    def _look(self) -> None:
        if not self._member.replica.is_leading:
            return
        if not self._log.timekeeper.is_leading:
            self._alarm.set_in(_SOON_US * 5)  # invariant 1
            return
        if self._writes or self._is_changing:
            return  # the result brings the next look
        if self._order is not None:
            self._divide_when_marked(self._order)
            return
        dividing = self._raft.configuration.dividing
        if self._neighbours.table is not None or dividing:
            self._alarm.set_in(_ASK_EVERY_US if dividing else _LOOK_EVERY_US)
            self._settle_members(dividing)
            self._write_next()

    def _divide_when_marked(self, order: _Order) -> None:
        """Write the dividing entry when all named nodes have their role: from then on they hold their clients back."""
        raft, table = self._raft, self.table
        members = [m for m in raft.configuration.members if m.name in order.names]
        late = [
            member.name
            for member in members
            if raft.followers_by_id[member.node_id].match_index < raft.configuration_index
        ]
        self._alarm.set_in(_SOON_US)
        if late:
            if self._host.turn.now >= order.give_up_at:
                self._end_order(ErrorReply(f"BUSY {late[0]} has not answered; nothing was changed"))
            return
        nodes = tuple([node for node in map(self._node_of, members) if node is not None])
        earlier = table.row_at(order.first_slot)  # of a cancelled division
        new = Group(
            first_slot=order.first_slot,
            group_id=born_id(self._host.dice),
            born_ms=max(self._log.timekeeper.reader_ms(), earlier.born_ms + 1 if earlier else 0),
            nodes=nodes,
            founders=nodes,
        )
        self._moved.clear()
        last_slot = table.own_slots.stop - 1
        self._host.turn.info(
            "dividing", slots=f"{order.first_slot}-{last_slot}", to=",".join(order.names)
        )
        request = changes.divide(table.us, order.first_slot, (*table.rows, new))
        self.write(request, self._end_order)

    def _end_order(self, reply: Reply) -> None:
        order, self._order = self._order, None
        if order is not None:
            order.answer(reply)

    def _settle_members(self, dividing: Sequence[NodeId]) -> None:
        """Remove the dividing members that have moved, or make them learners again if no entry names them."""
        settled: list[ConfigurationChange] = []
        for node_id in dividing:
            row = self._row_founded_by(node_id)
            if row is None:
                settled.append(ChangeRole(node_id, MemberRole.LEARNER))
            elif node_id in self._moved or row.group_id == NO_GROUP:
                settled.append(RemoveMember(node_id))
            elif all(node.node_id != node_id for node in row.nodes):
                # A majority of the new group has removed the node, or named it in the next division.
                settled.append(RemoveMember(node_id))
            elif self._is_overdue(row) and self._may_give_up(node_id):
                name = next(node.name for node in row.founders if node.node_id == node_id)
                self._host.turn.warn(
                    "giving up a node that has not moved to its new group", node=name
                )
                settled.append(RemoveMember(node_id))
            elif node_id not in self._asking:
                self._ask_whether_moved(node_id, row)
        if settled:
            self._change(settled)

    def _is_overdue(self, row: Group) -> bool:
        """Whether this group has kept its log for long enough, or needs the room on its disk."""
        waited_ms = self._log.timekeeper.reader_ms() - row.born_ms
        return waited_ms >= GIVE_UP_AFTER_MS or not self._host.room.has_room

    def _ask_whether_moved(self, node_id: NodeId, row: Group) -> None:
        """Ask whether a node belongs to the new group, and knows a leader there: then that group has a majority."""
        node = next(node for node in row.nodes if node.node_id == node_id)
        connection = GroupConnection(self._host, node.inner_address, row.group_id)
        self._asking[node_id] = connection
        timeout = Alarm(self._host.timers, lambda: connection.fail("no answer in time"))
        timeout.set_in(_MARKED_WITHIN_US)

        def answered(replies: list[bytes] | Broken) -> None:
            del self._asking[node_id]
            timeout.set(None)
            connection.fail("the node has answered")
            report = report_or_reason(replies)
            # Another node of the new group may have the address now.
            if isinstance(report, Report) and report.leader_id and report.node_id == node_id:
                self._moved[node_id] = None
                self.look_soon()

        connection.ask([tell_request(row.group_id, self._neighbours.rows)], answered)

    def _change(self, members: list[ConfigurationChange]) -> None:
        def answered(outcome: Outcome) -> None:
            self._is_changing = False
            is_done = isinstance(outcome, Committed)
            self._alarm.set_in(0 if is_done else _ASK_EVERY_US)
            if isinstance(outcome, Refused):
                self._end_order(ErrorReply(f"BUSY {outcome.refusal.value}; nothing was changed"))
            elif not is_done:
                self._end_order(errors.CHANGE_UNKNOWN)

        self._is_changing = True
        self._member.replica.request_changes(tuple(members), answered)

    def _write_next(self) -> None:
        """Write news of the groups, or else the next part of the sweep."""
        if self._neighbours.table is None:
            return
        table, machine = self.table, self._machine
        swept = machine.stored_groups.swept_shards
        if machine.groups is None or machine.groups.rows != table.rows:
            self.write(changes.learn(table.us, table.rows))
        elif swept is not None and self._has_new_group_begun:
            count = SHARD_COUNT * _KEYS_PER_SWEEP // max(machine.key_count, 1)
            end = swept + min(max(count, 1), _SHARDS_PER_SWEEP_MAX)
            self.write(changes.sweep(range(swept, min(end, SHARD_COUNT))))
