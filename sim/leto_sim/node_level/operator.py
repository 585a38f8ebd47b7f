"""The operator of a cluster of cores: it asks the leader for changes of the configuration.

A change is asked for again until the committed configuration shows it. What may be lost, and how
a quorum is given up, is `leto_sim.nemesis.operator`.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, TypeAlias

import attrs

from leto.raft.actions import Outcome, Refusal, Refused
from leto.raft.configuration import (
    AddMember,
    ChangeAddress,
    ChangeLease,
    ChangePriority,
    ChangeRole,
    Configuration,
    ConfigurationChange,
    Member,
    MemberRole,
    RemoveMember,
)
from leto.raft.events import ChangeRequested, ConfigurationForced, ReadRequested
from leto.raft.leases import LEASE_MAX_US
from leto.raft.types import Micros, NodeId
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.faults import Impossible, Victim
from leto_sim.nemesis.operator import MEMBERS_MAX, MachineState, Operator, Survivor, can_lead
from leto_sim.node_level.cluster import Cluster, Host, make_member
from leto_sim.node_level.faults import Reshape
from leto_sim.result import PropertyViolated

IMPOSSIBLE_REFUSED: Final = "what cannot be is refused"
PROMOTED_ONLY_ON_REQUEST: Final = "a learner gets a vote only when the operator orders it"
VOTERS_MIN: Final = 3  # there are again after a quorum was lost
_ROUNDS_AFTER_REMOVAL: Final = 10  # a removed node runs on, and might disturb (§4.2.3)

Changes: TypeAlias = tuple[ConfigurationChange, ...]
"""To be made at once; of more than one voter, that is a joint change (§4.3)."""
VictimResolver: TypeAlias = Callable[[Victim], Host | None]


class NodeOperator(Operator[Host]):
    def __init__(self, cluster: Cluster) -> None:
        self._round_us: Micros = cluster.scenario.config.election_timeout_min_us // 2
        super().__init__(cluster, round_us=self._round_us)
        self._cluster = cluster
        self._queue: deque[Changes] = deque()
        self._replacements = 0  # of the last ones in the queue: of nodes whose disks are lost
        self._pending_changes: Changes = ()  # not answered yet
        self._pending_recoveries = 0  # to go on without a quorum
        self._address_change_count = 0
        self._learners: list[Member] = []  # to which the last changes give no vote
        cluster.on_start_refused = self._replace_corrupt
        cluster.scheduler.after(self._round_us, self._run_change_round)

    @property
    def is_idle(self) -> bool:
        return not (self.has_lost_quorum or self._queue)

    @property
    def has_no_pending_change(self) -> bool:
        return self.is_idle and not self._pending_changes

    @property
    def is_recovering(self) -> bool:
        return self.has_lost_quorum or self._pending_recoveries > 0

    @property
    def stable_configuration(self) -> Configuration | None:
        leader = self._cluster.leader
        if leader is None or not leader.status.is_ready:
            return None
        configuration = leader.status.committed_configuration
        is_latest = configuration == self._cluster.checker_set.configurations.latest
        return configuration if is_latest and not configuration.is_joint else None

    def machine_state(self, machine: Host) -> MachineState:
        process = machine.live_process
        return MachineState(
            name=machine.name,
            node_id=machine.node_id,
            durable_state=machine.durable_state,
            node=process,
            is_up=process is not None,
            is_paused=process is not None and process.processor.is_paused,
            is_damaged=machine.is_gone or machine.is_corrupt,
            incarnation_count=machine.incarnation,
            machine=None if process is None else process.machine,
        )

    def machine_states(self) -> Sequence[MachineState]:
        return [self.machine_state(host) for host in self._cluster.hosts if not host.is_gone]

    def may_lose(self, machine: Host) -> bool:
        """Also while other lost disks are being replaced."""
        only_replaces = self._replacements == len(self._queue)
        return only_replaces and not self.has_lost_quorum and super().may_lose(machine)

    def corrupt_disk(self, host: Host) -> None:
        if self.may_lose(host):
            host.is_corrupt = True
            self._cluster.log_event(f"{host.name}'s disk is damaged")

    def reshape(self, fault: Reshape, pick: VictimResolver) -> None:
        """Makes those of these changes at once that leave as it is a voter that may lead."""
        settled = self.stable_configuration
        if settled is None or not self.is_idle or set(settled.voters) - self._intact_node_ids:
            return
        after, changes, touched = settled, list[ConfigurationChange](), set[NodeId]()
        for node_id, change in self._candidate_changes(fault, pick, settled):
            changed = after.with_change(change)
            if node_id not in touched and can_lead(changed, settled.is_voter):
                touched.add(node_id)  # a second change would hide that the first was made
                changes.append(change)
                after = changed
        room = MEMBERS_MAX - len(settled.members)
        for number in range(min(room, fault.joining + fault.learning)):
            role = MemberRole.VOTER if number < fault.joining else MemberRole.LEARNER
            changes.append(self._new_member(role))
        if changes:
            self._queue.append(tuple(changes))
            named = {one.node_id for one in changes if isinstance(one, ChangeRole)}
            others = [one for one in settled.members if one.node_id not in named]
            self._learners = [one for one in others if one.role is MemberRole.LEARNER]

    def request_invalid_change(self, impossible: Impossible) -> None:
        """Ask the leader for invalid changes of members, and check that the leader refuses each."""
        leader = self._cluster.leader
        if leader is not None and leader.status.configuration.members:
            for changes in _impossible_changes(leader.status.configuration, impossible):
                request_id = self._cluster.new_request_id()
                leader.request(ChangeRequested(request_id, changes), {request_id: _expect_refusal})

    def set_lease(self, lease_us: Micros) -> None:
        if self.is_idle:
            self._queue.append((ChangeLease(lease_us),))

    def attempt_needless_recovery(self, host: Host) -> None:
        process, name = host.live_process, str(host.node_id)
        if process is None or process.processor.is_deferring or host.is_corrupt:
            return  # it may lose its leader before it is told, and be all that is left
        if process.status.leader is not None:
            self._request_recovery(name, [one for one in _survivor_of(host).members if one != name])

    # --- changes -------------------------------------------------------------------------

    def _add_blank_node(self) -> None:
        self._queue.append((self._new_member(MemberRole.JOINING),))

    def _remove(self, machine: Host) -> None:
        self._queue.append((RemoveMember(machine.node_id),))

    def _replace_disk(self, machine: Host, *, at_once: bool) -> None:
        self._cluster.wipe(machine)
        role = MemberRole.VOTER if at_once else MemberRole.JOINING
        leaves, joins = RemoveMember(machine.node_id), self._new_member(role, machine.name)
        replacement: list[Changes] = [(leaves, joins)] if at_once else [(leaves,), (joins,)]
        self._queue += replacement
        self._replacements += len(replacement)

    def _replace_corrupt(self, host: Host) -> None:
        if self.has_lost_quorum:
            self._cluster.wipe(host)
        else:
            self._replace_disk(host, at_once=False)

    def _new_member(self, role: MemberRole, name: str | None = None) -> AddMember:
        host = self._cluster.add_blank_host(name)
        return AddMember(make_member(host.node_id, host.name, role))

    def _candidate_changes(
        self, fault: Reshape, pick: VictimResolver, settled: Configuration
    ) -> Iterator[tuple[NodeId, ConfigurationChange]]:
        def members(victims: Iterable[Victim]) -> Iterator[Member]:
            hosts = [host for victim in victims if (host := pick(victim)) is not None]
            return filter(None, (settled.member(host.node_id) for host in hosts))

        for each in members(fault.leaving):
            yield each.node_id, RemoveMember(each.node_id)
        for each in members(fault.demoted):
            if each.role is MemberRole.JOINING:
                continue  # it has a vote once it has caught up, and no sooner
            role = MemberRole.LEARNER if each.is_voter else MemberRole.VOTER
            yield each.node_id, ChangeRole(each.node_id, role)
        for victim, priority in fault.priorities:
            for each in members([victim]):
                yield each.node_id, ChangePriority(each.node_id, priority)
        for each in members(fault.moving):
            self._address_change_count += 1
            address = f"elsewhere:{each.node_id}:{self._address_change_count}"
            yield each.node_id, ChangeAddress(each.node_id, address)

    def _run_change_round(self) -> None:
        self._cluster.scheduler.after(self._round_us, self._run_change_round)
        leader = self._cluster.leader
        if not self._queue or leader is None or self.has_lost_quorum:
            return
        changes, committed = self._queue[0], leader.status.committed_configuration
        # Until a joint configuration is left, those that are to leave have a vote (§4.3).
        is_left = leader.status.is_ready and not committed.is_joint
        if is_left and all(_reflects_change(committed, change) for change in changes):
            self._queue.popleft()
            self._on_changes_committed(changes, committed)
        elif not self._pending_changes:
            request_id, self._pending_changes = self._cluster.new_request_id(), changes
            leader.request(
                ChangeRequested(request_id, changes), {request_id: self._on_change_outcome}
            )
            read_id = self._cluster.new_request_id()  # a change is brief: few clients would meet it
            leader.request(ReadRequested(read_id), {read_id: lambda _: None})

    def _on_change_outcome(self, _: Outcome | None) -> None:
        self._pending_changes = ()

    def _on_changes_committed(self, changes: Changes, committed: Configuration) -> None:
        while self._learners:
            if committed.is_voter((learner := self._learners.pop()).node_id):
                raise PropertyViolated(
                    PROMOTED_ONLY_ON_REQUEST, f"{learner.name} has a vote after {changes}"
                )
        self._replacements = min(self._replacements, len(self._queue))
        for change in changes:
            if isinstance(change, RemoveMember):
                self._retire_later(change.node_id)

    def _retire_later(self, node_id: NodeId) -> None:
        later_us = _ROUNDS_AFTER_REMOVAL * self._round_us
        self._cluster.scheduler.after(later_us, self._retire, node_id)

    def _retire(self, node_id: NodeId) -> None:
        """Unless it is a member again: a survivor that lacks its removal may be all there is."""
        leader, host = self._cluster.leader, self._cluster.host_of(node_id)
        if leader is None or leader.status.configuration.member(node_id) is not None:
            self._retire_later(node_id)
        elif host is not None and not host.is_gone:
            self._cluster.retire(host)

    # --- a quorum that is lost -----------------------------------------------------------

    def _destroy_node(self, node_id: NodeId) -> None:
        self._queue.clear()  # it is about members that may be gone
        self._replacements, self._learners = 0, []
        host = self._cluster.host_of(node_id)
        assert host is not None, "every node has a host"
        self._cluster.retire(host)
        self._cluster.muted_nodes.add(node_id)

    def _poll_survivors(self) -> None:
        if not self._pending_recoveries:
            self._start_recovery(
                [_survivor_of(host) for host in self._cluster.hosts if not host.is_gone]
            )

    def _request_recovery(self, name: str, lost: Sequence[str]) -> None:
        process = self._cluster.process_of(NodeId(int(name)))
        if process is None:
            return
        # As `RAFT RECOVER` does.
        asked = {process.node_id, *(m.node_id for m in process.status.configuration.everyone)}
        possible = process.status.possible_members
        survivors = tuple(each for each in possible if each in asked and str(each) not in lost)
        request_id = self._cluster.new_request_id()
        self._pending_recoveries += 1
        process.request(
            ConfigurationForced(request_id, survivors), {request_id: self._on_recovery_outcome}
        )

    def _on_recovery_outcome(self, outcome: Outcome | None) -> None:
        self._pending_recoveries -= 1
        if isinstance(outcome, Refused) and outcome.refusal is Refusal.QUORUM_ALIVE:
            self._cluster.checker_set.coverage.record(CoveragePoint.FORCING_REFUSED)

    def _restore_cluster_size(self) -> None:
        """Members that are gone are removed: perhaps nothing was forced. Others join."""
        leader = self._cluster.leader
        members = () if leader is None else leader.status.configuration.members
        gone = [each.node_id for each in members if each.node_id not in self._intact_node_ids]
        for node_id in gone:
            self._queue.append((RemoveMember(node_id),))
        for _ in range(len(members) - len(gone), VOTERS_MIN):
            self._add_blank_node()


def _impossible_changes(now: Configuration, impossible: Impossible) -> Sequence[Changes]:
    first, last, nobody = now.members[0], now.members[-1], NodeId(0)
    match impossible:
        case Impossible.NO_VOTERS:
            return [tuple(RemoveMember(voter) for voter in now.voters)]
        case Impossible.NOBODY_TO_LEAD:
            return [tuple(ChangePriority(voter, 0) for voter in now.voters)]
        case Impossible.NAME_TAKEN:
            return [(AddMember(make_member(nobody, first.name)),)]
        case Impossible.NO_SUCH_MEMBER:
            return [(RemoveMember(nobody),), (ChangeRole(nobody, MemberRole.LEARNER),)]
        case Impossible.ADDRESS_TAKEN:
            newcomer = attrs.evolve(make_member(nobody, "nobody"), address=last.address)
            return [(AddMember(newcomer),)]
        case Impossible.LEASE_TOO_LONG:
            return [(ChangeLease(LEASE_MAX_US + 1),)]


def _expect_refusal(outcome: Outcome | None) -> None:
    if outcome is not None and not isinstance(outcome, Refused):
        raise PropertyViolated(IMPOSSIBLE_REFUSED, f"what cannot be is answered by {outcome}")


def _survivor_of(host: Host) -> Survivor:
    """What the operator can learn of it. Its members are those that it knows, if it may be one."""
    process, name = host.live_process, str(host.node_id)
    if process is None:
        return Survivor(name, host.durable_state.last, 0, ())
    status = process.status
    known = {name, *(str(each.node_id) for each in status.configuration.everyone)}
    members = sorted(known) if host.node_id in status.possible_members else ()
    return Survivor(name, process.memory_log.last, status.commit_index, tuple(members))


def _reflects_change(committed: Configuration, change: ConfigurationChange) -> bool:
    if isinstance(change, AddMember):
        return committed.member(change.member.node_id) is not None
    changed = committed.with_change(change)
    return (changed.members, changed.lease_us) == (committed.members, committed.lease_us)
