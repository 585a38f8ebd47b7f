"""The leader divides its group, and finishes what follows from a division.

    1. An operator names learners. The leader gives them the role `DIVIDING`, and waits until each has that configuration.
    2. The leader commits the dividing entry. The named nodes apply it, and become the new group (`leto.raft.split`).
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

from leto.control_commands import SHARDING_LEVEL, level_command
from leto.kv import KeyValueMachine
from leto.kv.sharding import changes
from leto.kv.sharding.shard_map import NO_SHARD, Shard, ShardMap, ShardNode
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.raft.actions import Committed, Outcome, Refused
from leto.raft.configuration import ChangeRole, ConfigurationChange, MemberRole, RemoveMember
from leto.raft.configuration import Member as RaftMember
from leto.raft.types import Micros, NodeId
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.host.host import Host
from leto.server.host.randomness import generate_id
from leto.server.host.secret import SECRET_REMEDY
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.member import LocalMember
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.sharding.connection import ConnectionFailure, ShardConnection
from leto.server.sharding.gossip import ShardGossip, gossip_request, parse_gossip_response
from leto.server.sharding.gossip_report import GossipReport

ReplyCallback: TypeAlias = Callable[[Reply], None]

GIVE_UP_AFTER_MS: Final = 3_600_000
"""How long the group keeps its log for a dividing member that is away, once the new group has a majority."""

# Clients of the moving slots wait until the learners have applied this many entries.
_LAG_MAX: Final = 1000
_ROLE_CHANGE_TIMEOUT_US: Final = 2_000_000  # less than dividing members hold their clients back
_SHORT_DELAY_US: Final = 2_000
_PROBE_INTERVAL_US: Final = 100_000
_POLL_INTERVAL_US: Final = 1_000_000
_KEYS_PER_SWEEP: Final = 1_000  # some 3 ms of each node
_BUCKETS_PER_SWEEP_MAX: Final = 2_048


@attrs.define
class _SplitRequest:
    """An operator's RAFT DIVIDE, until its entry is applied."""

    first_slot: int
    names: list[str]
    on_reply: ReplyCallback
    deadline: Micros


def admin_error(reason: str) -> ErrorReply:
    """The answer to an order that is wrong."""
    return ErrorReply(f"ERR {reason}; nothing was changed")


class Split:
    """Does one step at a time, while this node leads."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        machine: KeyValueMachine,
        member: LocalMember,
        gossip: ShardGossip,
    ) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self._member = member
        self._raft = member.raft_driver.status
        self._gossip = gossip
        self._request: _SplitRequest | None = None
        self._is_membership_change_pending = False  # the core has a change of members from here
        self._pending_writes: list[PendingWrite] = []  # without a result
        self._probes: dict[int, ShardConnection] = {}  # dividing members, by id
        self._moved_node_ids: dict[int, None] = {}  # those that have answered for the new group
        self._timer = Timer(host.timers, self._poll)
        member.membership.may_remove_splitting_member = self._may_remove_splitting_member

    def schedule_poll(self) -> None:
        """The groups, the members or the leader have changed."""
        if self._gossip.shard_map is not None or self._raft.configuration.splitting:
            self._timer.set_in(0)

    def on_role_change(self) -> None:
        """Give up what this node has begun as a leader: invariant 1."""
        for slot in list(self._pending_writes):
            slot.reject(errors.CHANGE_UNKNOWN)
            self._log.batches.drop_abandoned()
        self._finish_request(errors.CHANGE_UNKNOWN)
        self.schedule_poll()

    def propose(self, request: Request, answer: ReplyCallback = lambda _reply: None) -> None:
        """Put a request about groups into the log, in this term only."""
        requests = [level_command(SHARDING_LEVEL), request]
        slot = PendingWrite(InternalRequester(), requests, self._host.turn.now)
        replies: list[Reply] = []

        def answered(reply: Reply) -> Reply:
            replies.append(reply)
            if len(replies) == len(requests):
                self._pending_writes.remove(slot)
                self._timer.set_in(_SHORT_DELAY_US if reply == OK else _PROBE_INTERVAL_US)
                answer(reply)
            return reply

        slot.transform = answered
        self._pending_writes.append(slot)
        self._log.batches.add_first(slot)

    @property
    def shard_map(self) -> ShardMap:
        """All groups, with today's nodes in the row of this one; a table of one row if there is one group."""
        us, known = self._member.identity.cluster_id, self._gossip.shard_map
        if known is not None and known.own_shard is None:
            return known
        own = Shard(first_slot=0, shard_id=us) if known is None else known.own_shard
        assert own is not None, "that case has returned"
        nodes = self._current_nodes(own)
        if nodes != own.nodes:
            own = attrs.evolve(own, nodes=nodes, revision=own.revision + 1)
        return ShardMap((*self._gossip.rows, own), us)

    def _current_nodes(self, own: Shard) -> tuple[ShardNode, ...]:
        """The members that stay in this group. One that this process has not heard yet keeps its addresses."""
        known = {node.node_id: node for node in own.nodes}
        members = self._raft.committed_configuration.members
        nodes = [
            self._to_shard_node(member) or known.get(member.node_id)
            for member in members
            if member.role is not MemberRole.SPLITTING
        ]
        return tuple([node for node in nodes if node is not None])

    def _to_shard_node(self, member: RaftMember) -> ShardNode | None:
        identity, addresses = self._member.identity, self._member.links.client_addresses
        address, inner = (
            addresses.public_address(member.node_id),
            addresses.internal_address(member.node_id),
        )
        if member.node_id == identity.node_id and identity.client_address.has_specific_host:
            address, inner = str(identity.announced_address), str(identity.client_address)
        return ShardNode(member.node_id, member.name, address, inner) if address and inner else None

    # --- orders of operators -------------------------------------------------------------

    def start(self, first_slot: int, names: list[str], answer: ReplyCallback) -> None:
        """RAFT DIVIDE: give the slots from `first_slot` on to these learners. A repeated order is answered OK."""
        row = self.shard_map.row_at(first_slot)
        founders = (
            [node.name for node in row.initial_nodes] if row and row.shard_id != NO_SHARD else []
        )
        if sorted(founders) == sorted(names):
            answer(OK)
            return
        rejection = self._check_can_split() or self._check_split_arguments(first_slot, names)
        if rejection is not None:
            answer(rejection)
            return
        order = _SplitRequest(
            first_slot, names, answer, self._host.turn.now + _ROLE_CHANGE_TIMEOUT_US
        )
        self._request = order
        members = [m for m in self._raft.configuration.members if m.name in names]
        self._change_members(
            [ChangeRole(member.node_id, MemberRole.SPLITTING) for member in members]
        )

    def _check_can_split(self) -> ErrorReply | None:
        """Why this group cannot divide now, or None."""
        if (
            self._request
            or self._is_membership_change_pending
            or self._raft.configuration.splitting
        ):
            return ErrorReply("BUSY another division has not ended; nothing was changed")
        if self._machine.stored_shard_map.swept_bucket_count is not None:
            return ErrorReply(
                "BUSY the keys of the last division are still being deleted; nothing was changed"
            )
        return self.check_can_write_shard_map()

    def check_can_write_shard_map(self) -> ErrorReply | None:
        """Why this node cannot write a table of groups now, or None."""
        consensus, machine = self._member.cluster_view, self._machine
        if not self._log.log_clock.is_leading:
            return errors.LOADING
        lagging = consensus.members_below(SHARDING_LEVEL)
        if lagging and machine.command_level < SHARDING_LEVEL:
            return admin_error(
                f"not all members know divisions: upgrade or start {', '.join(lagging)}"
            )
        if consensus.target_level(machine, machine.command_level) < SHARDING_LEVEL:
            return errors.needs_raft_upgrade("raft divide")
        default_user = machine.users[b"default"]
        is_open = (
            default_user is not None and default_user.allows_anonymous and default_user.allows_all
        )
        if not (is_open or self._host.cluster_secret.is_set):
            return admin_error(
                f"groups ask each other at their client ports, which need a login: {SECRET_REMEDY}"
            )
        return None

    def _check_split_arguments(self, first_slot: int, names: list[str]) -> ErrorReply | None:
        """Why these slots cannot go to these nodes, or None."""
        slots, raft = self.shard_map.own_slots, self._raft
        if not slots.start < first_slot < slots.stop:
            return admin_error(
                f"this group has the slots {slots.start} to {slots.stop - 1}, and keeps its first one:"
                f" it cannot give away the slots from {first_slot} on"
            )
        for name in names:
            member = raft.configuration.named(name)
            if member is None or names.count(name) > 1:
                return admin_error(
                    f"'{name}' is named twice" if member else f"no such member '{name}'"
                )
            if member.role is not MemberRole.LEARNER:
                return admin_error(f"{name} is not a learner: send RAFT ROLE {name} LEARNER")
            if member.node_id == self._member.identity.node_id:
                return ErrorReply(f"BUSY {name} is a learner, but still leads; nothing was changed")
            lag = raft.commit_index - raft.followers_by_id[member.node_id].match_index
            is_up = (
                self._member.links.is_up(member.node_id) and self._to_shard_node(member) is not None
            )
            if not is_up or lag > _LAG_MAX:
                why = f"is {lag} entries behind" if is_up else "has no link to the leader"
                return ErrorReply(f"BUSY {name} {why}; nothing was changed")
        return None

    def cancel(self, answer: ReplyCallback) -> None:
        """RAFT DIVIDE CANCEL: take the slots back from a new group whose nodes are all lost for good."""
        table, slot = self.shard_map, self._machine.stored_shard_map.pending_split_slot
        row = None if slot is None else table.row_at(slot)
        if row is None or self._has_new_shard_started or self._pending_writes:
            answer(admin_error("no division waits for its new group"))
            return
        links = self._member.links
        alive = [node.name for node in row.initial_nodes if links.is_alive(NodeId(node.node_id))]
        if alive:
            answer(
                admin_error(
                    f"{alive[0]} is alive. If the other new nodes are lost for good, wait until it has moved to"
                    " the new group, and send RAFT RECOVER LOST with their names to it"
                )
            )
            return
        self._host.turn.error("RAFT DIVIDE CANCEL: the new group is said to be lost for good")
        cancelled = attrs.evolve(
            row, shard_id=NO_SHARD, created_at_ms=row.created_at_ms + 1, nodes=()
        )
        self.propose(
            changes.merge_rows_command(table.own_shard_id, (*table.rows, cancelled)), answer
        )

    def _may_remove_splitting_member(self, node_id: NodeId) -> bool:
        """Whether a dividing member may be removed: invariant 2."""
        row = self._shard_bootstrapped_by(node_id)
        is_dividing = node_id in self._raft.configuration.splitting
        return is_dividing and row is not None and self._has_new_shard_started

    @property
    def _has_new_shard_started(self) -> bool:
        """Whether the group of the last division has had a majority. No leader removes a founder before that."""
        slot, dividing = (
            self._machine.stored_shard_map.pending_split_slot,
            self._raft.configuration.splitting,
        )
        row = None if slot is None else self.shard_map.row_at(slot)
        return row is None or any(
            node.node_id in self._moved_node_ids or node.node_id not in dividing
            for node in row.initial_nodes
        )

    def _shard_bootstrapped_by(self, node_id: NodeId) -> Shard | None:
        """The row of the division that has named a dividing member of this group."""
        us = self._member.identity.cluster_id
        rows = [
            row
            for row in self._gossip.rows
            if row.shard_id != us and any(node.node_id == node_id for node in row.initial_nodes)
        ]
        own = self.shard_map.own_shard
        # The node may have founded this group, or an earlier one, before it became a learner here.
        later = [row for row in rows if own is None or row.first_slot > own.first_slot]
        return later[0] if later else None

    # --- the next step -----------------------------------------------------------------------

    def _poll(self) -> None:
        if not self._member.raft_driver.is_leading:
            return
        if not self._log.log_clock.is_leading:
            self._timer.set_in(_SHORT_DELAY_US * 5)  # invariant 1
            return
        if self._pending_writes or self._is_membership_change_pending:
            return  # the result brings the next look
        if self._request is not None:
            self._propose_split_if_ready(self._request)
            return
        dividing = self._raft.configuration.splitting
        if self._gossip.shard_map is not None or dividing:
            self._timer.set_in(_PROBE_INTERVAL_US if dividing else _POLL_INTERVAL_US)
            self._resolve_splitting_members(dividing)
            self._propose_update_or_sweep()

    def _propose_split_if_ready(self, order: _SplitRequest) -> None:
        """Write the dividing entry when all named nodes have their role: from then on they hold their clients back."""
        raft, table = self._raft, self.shard_map
        members = [m for m in raft.configuration.members if m.name in order.names]
        late = [
            member.name
            for member in members
            if raft.followers_by_id[member.node_id].match_index < raft.configuration_index
        ]
        self._timer.set_in(_SHORT_DELAY_US)
        if late:
            if self._host.turn.now >= order.deadline:
                self._finish_request(
                    ErrorReply(f"BUSY {late[0]} has not answered; nothing was changed")
                )
            return
        nodes = tuple([node for node in map(self._to_shard_node, members) if node is not None])
        earlier = table.row_at(order.first_slot)  # of a cancelled division
        new = Shard(
            first_slot=order.first_slot,
            shard_id=generate_id(self._host.rng),
            created_at_ms=max(
                self._log.log_clock.unix_time_ms(), earlier.created_at_ms + 1 if earlier else 0
            ),
            nodes=nodes,
            initial_nodes=nodes,
        )
        self._moved_node_ids.clear()
        last_slot = table.own_slots.stop - 1
        self._host.turn.info(
            "dividing", slots=f"{order.first_slot}-{last_slot}", to=",".join(order.names)
        )
        request = changes.split_command(table.own_shard_id, order.first_slot, (*table.rows, new))
        self.propose(request, self._finish_request)

    def _finish_request(self, reply: Reply) -> None:
        order, self._request = self._request, None
        if order is not None:
            order.on_reply(reply)

    def _resolve_splitting_members(self, dividing: Sequence[NodeId]) -> None:
        """Remove the dividing members that have moved, or make them learners again if no entry names them."""
        settled: list[ConfigurationChange] = []
        for node_id in dividing:
            row = self._shard_bootstrapped_by(node_id)
            if row is None:
                settled.append(ChangeRole(node_id, MemberRole.LEARNER))
            elif node_id in self._moved_node_ids or row.shard_id == NO_SHARD:
                settled.append(RemoveMember(node_id))
            elif all(node.node_id != node_id for node in row.nodes):
                # A majority of the new group has removed the node, or named it in the next division.
                settled.append(RemoveMember(node_id))
            elif self._is_overdue(row) and self._may_remove_splitting_member(node_id):
                name = next(node.name for node in row.initial_nodes if node.node_id == node_id)
                self._host.turn.warn(
                    "giving up a node that has not moved to its new group", node=name
                )
                settled.append(RemoveMember(node_id))
            elif node_id not in self._probes:
                self._probe_whether_moved(node_id, row)
        if settled:
            self._change_members(settled)

    def _is_overdue(self, row: Shard) -> bool:
        """Whether this group has kept its log for long enough, or needs the room on its disk."""
        waited_ms = self._log.log_clock.unix_time_ms() - row.created_at_ms
        return waited_ms >= GIVE_UP_AFTER_MS or not self._host.disk_space.has_space

    def _probe_whether_moved(self, node_id: NodeId, row: Shard) -> None:
        """Ask whether a node belongs to the new group, and knows a leader there: then that group has a majority."""
        node = next(node for node in row.nodes if node.node_id == node_id)
        connection = ShardConnection(self._host, node.inner_address, row.shard_id)
        self._probes[node_id] = connection
        timeout = Timer(self._host.timers, lambda: connection.fail("no answer in time"))
        timeout.set_in(_ROLE_CHANGE_TIMEOUT_US)

        def answered(replies: list[bytes] | ConnectionFailure) -> None:
            del self._probes[node_id]
            timeout.set(None)
            connection.fail("the node has answered")
            report = parse_gossip_response(replies)
            # Another node of the new group may have the address now.
            if isinstance(report, GossipReport) and report.leader_id and report.node_id == node_id:
                self._moved_node_ids[node_id] = None
                self.schedule_poll()

        connection.send_requests([gossip_request(row.shard_id, self._gossip.rows)], answered)

    def _change_members(self, members: list[ConfigurationChange]) -> None:
        def answered(outcome: Outcome) -> None:
            self._is_membership_change_pending = False
            is_done = isinstance(outcome, Committed)
            self._timer.set_in(0 if is_done else _PROBE_INTERVAL_US)
            if isinstance(outcome, Refused):
                self._finish_request(
                    ErrorReply(f"BUSY {outcome.refusal.value}; nothing was changed")
                )
            elif not is_done:
                self._finish_request(errors.CHANGE_UNKNOWN)

        self._is_membership_change_pending = True
        self._member.raft_driver.request_changes(tuple(members), answered)

    def _propose_update_or_sweep(self) -> None:
        """Write news of the groups, or else the next part of the sweep."""
        if self._gossip.shard_map is None:
            return
        table, machine = self.shard_map, self._machine
        swept = machine.stored_shard_map.swept_bucket_count
        if machine.shard_map is None or machine.shard_map.rows != table.rows:
            self.propose(changes.merge_rows_command(table.own_shard_id, table.rows))
        elif swept is not None and self._has_new_shard_started:
            count = BUCKET_COUNT * _KEYS_PER_SWEEP // max(machine.key_count, 1)
            end = swept + min(max(count, 1), _BUCKETS_PER_SWEEP_MAX)
            self.propose(changes.sweep_command(range(swept, min(end, BUCKET_COUNT))))
