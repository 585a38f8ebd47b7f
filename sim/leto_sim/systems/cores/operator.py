"""The operator of a cluster of bare Raft nodes, who requests membership changes from the leader.

Each change is retried until the committed configuration reflects it. See
`leto_sim.nemesis.operator` for which disks may be lost, and for forced recovery.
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
from leto_sim.checkers.machine_state import MachineState
from leto_sim.faults import ChangeMembers, InvalidChange, Victim
from leto_sim.nemesis.operator import MEMBERS_MAX, Operator, Survivor, can_lead
from leto_sim.systems.cores.cluster import CoreCluster, CoreHost, make_member
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated

IMPOSSIBLE_REFUSED: Final = "invalid membership changes are rejected"
PROMOTED_ONLY_ON_REQUEST: Final = "a learner is promoted only on request"
VOTERS_MIN: Final = 3  # the cluster grows back to this size after losing a quorum
_ROUNDS_AFTER_REMOVAL: Final = 10  # a removed node keeps running, and may be disruptive (§4.2.3)

Changes: TypeAlias = tuple[ConfigurationChange, ...]
"""Changes to make atomically. Changing more than one voter needs joint consensus (§4.3)."""
type VictimResolver = Callable[[Victim], CoreHost | None]


class NodeOperator(Operator[CoreHost]):
    """An operator that keeps a queue of membership changes and makes them one at a time.

    A `machine` here is a simulated host, not a state machine.
    """

    def __init__(self, cluster: CoreCluster) -> None:
        """Create the operator, and start its periodic attempts to make the queued changes."""
        self._round_us: Micros = cluster.scenario.config.election_timeout_min_us // 2
        super().__init__(cluster, round_us=self._round_us)
        self._cluster = cluster
        self._learners_rng = stream(cluster.seed, "learners of a recovery")
        self._queue: deque[Changes] = deque()
        # How many items at the end of the queue replace lost disks.
        self._queued_replacement_count = 0
        self._pending_changes: Changes = ()  # requested, and without an outcome yet
        self._pending_recoveries = 0  # forced recoveries without an outcome yet
        self._address_change_count = 0
        self._learners: list[Member] = []  # must still be learners after the queued changes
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
        """The leader's committed configuration; None without a ready leader or during a change."""
        leader = self._cluster.leader
        if leader is None or not leader.status.is_ready:
            return None
        configuration = leader.status.committed_configuration
        is_latest = configuration == self._cluster.checker_set.configurations.latest
        return configuration if is_latest and not configuration.is_joint else None

    def machine_state(self, machine: CoreHost) -> MachineState:
        """Return a host's current state, in the form that both simulation levels share."""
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
            state_machine=None if process is None else process.machine,
        )

    def machine_states(self) -> Sequence[MachineState]:
        return [self.machine_state(host) for host in self._cluster.hosts if not host.is_gone]

    def may_lose_disk(self, machine: CoreHost) -> bool:
        """Return whether it is safe to destroy this host's disk.

        No membership change may be queued, except those that replace other lost disks.
        """
        has_only_replacements = self._queued_replacement_count == len(self._queue)
        return has_only_replacements and not self.has_lost_quorum and super().may_lose_disk(machine)

    def corrupt_disk(self, host: CoreHost) -> None:
        """Mark a host's disk as corrupt, if the cluster can afford to lose its data."""
        if self.may_lose_disk(host):
            host.is_corrupt = True
            self._cluster.log_event(f"{host.name}'s disk is damaged")

    def change_members(self, fault: ChangeMembers, resolve_victim: VictimResolver) -> None:
        """Queue the fault's membership changes as one atomic change.

        Skip a change of an existing member if the current voters that may lead would no longer be a
        quorum afterwards. The fault's `joining` and `learning` are the numbers of new voters and
        new learners. Remember in `_learners` who must still be a learner once the change is
        committed.
        """
        configuration = self.stable_configuration
        if (
            configuration is None
            or not self.is_idle
            or set(configuration.voters) - self._intact_node_ids
        ):
            return
        planned_configuration, changes, changed_ids = (
            configuration,
            list[ConfigurationChange](),
            set[NodeId](),
        )
        for node_id, change in self._candidate_changes(fault, resolve_victim, configuration):
            candidate_configuration = planned_configuration.with_change(change)
            if node_id not in changed_ids and can_lead(
                candidate_configuration, configuration.is_voter
            ):
                changed_ids.add(node_id)  # a second change could hide the effect of the first
                changes.append(change)
                planned_configuration = candidate_configuration
        additions_max = MEMBERS_MAX - len(configuration.members)
        for index in range(min(additions_max, fault.joining + fault.learning)):
            role = MemberRole.VOTER if index < fault.joining else MemberRole.LEARNER
            changes.append(self._start_new_member(role))
        if changes:
            self._queue.append(tuple(changes))
            role_changed_ids = {item.node_id for item in changes if isinstance(item, ChangeRole)}
            members_keeping_role = [
                item for item in configuration.members if item.node_id not in role_changed_ids
            ]
            self._learners = [
                item for item in members_keeping_role if item.role is MemberRole.LEARNER
            ]

    def request_invalid_change(self, invalid_change: InvalidChange) -> None:
        """Request invalid membership changes, and check that the leader refuses each of them."""
        leader = self._cluster.leader
        if leader is not None and leader.status.configuration.members:
            for changes in _invalid_changes(leader.status.configuration, invalid_change):
                request_id = self._cluster.new_request_id()
                leader.request(ChangeRequested(request_id, changes), {request_id: _expect_refusal})

    def set_lease(self, lease_us: Micros) -> None:
        if self.is_idle:
            self._queue.append((ChangeLease(lease_us),))

    def attempt_needless_recovery(self, host: CoreHost) -> None:
        """Request a forced recovery from a node that still has a leader, and so must refuse it."""
        process, node_id_text = host.live_process, str(host.node_id)
        if process is None or process.processor.is_deferring or host.is_corrupt:
            return  # it might lose its leader before handling the request, and be the only survivor
        if process.status.leader is not None:
            self._request_recovery(
                node_id_text,
                [member for member in _survivor_of(host).known_members if member != node_id_text],
            )

    # --- Membership changes ---

    def _add_blank_node(self) -> None:
        self._queue.append((self._start_new_member(MemberRole.JOINING),))

    def _remove(self, machine: CoreHost) -> None:
        self._queue.append((RemoveMember(machine.node_id),))

    def _replace_disk(self, machine: CoreHost, *, in_one_change: bool) -> None:
        """Wipe a host, and queue the changes that replace its node with an empty one."""
        self._cluster.wipe(machine)
        role = MemberRole.VOTER if in_one_change else MemberRole.JOINING
        removal, addition = (
            RemoveMember(machine.node_id),
            self._start_new_member(role, machine.name),
        )
        replacement: list[Changes] = (
            [(removal, addition)] if in_one_change else [(removal,), (addition,)]
        )
        self._queue += replacement
        self._queued_replacement_count += len(replacement)

    def _replace_corrupt(self, host: CoreHost) -> None:
        """Wipe a host whose disk is corrupt, and replace its node unless the quorum is lost."""
        if self.has_lost_quorum:
            self._cluster.wipe(host)
        else:
            self._replace_disk(host, in_one_change=False)

    def _start_new_member(self, role: MemberRole, name: str | None = None) -> AddMember:
        """Start an empty host, and return the change that adds it to the cluster."""
        host = self._cluster.add_blank_host(name)
        return AddMember(make_member(host.node_id, host.name, role))

    def _candidate_changes(
        self, fault: ChangeMembers, resolve_victim: VictimResolver, configuration: Configuration
    ) -> Iterator[tuple[NodeId, ConfigurationChange]]:
        """Yield each change that `fault` makes to an existing member, with that member's ID.

        The fault names its victims by index or role, and `resolve_victim` finds their hosts. Those
        in `leaving` are removed, those in `demoted` switch between voter and learner, and those in
        `moving` get a new address.
        """

        def members_of(victims: Iterable[Victim]) -> Iterator[Member]:
            hosts = [host for victim in victims if (host := resolve_victim(victim)) is not None]
            return filter(None, (configuration.member(host.node_id) for host in hosts))

        for member in members_of(fault.leaving):
            yield member.node_id, RemoveMember(member.node_id)
        for member in members_of(fault.demoted):
            if member.role is MemberRole.JOINING:
                continue  # it may only become a voter by catching up
            role = MemberRole.LEARNER if member.is_voter else MemberRole.VOTER
            yield member.node_id, ChangeRole(member.node_id, role)
        for victim, priority in fault.priorities:
            for member in members_of([victim]):
                yield member.node_id, ChangePriority(member.node_id, priority)
        for member in members_of(fault.moving):
            self._address_change_count += 1
            address = f"elsewhere:{member.node_id}:{self._address_change_count}"
            yield member.node_id, ChangeAddress(member.node_id, address)

    def _run_change_round(self) -> None:
        """Finish the oldest queued change if it is committed; otherwise request it again."""
        self._cluster.scheduler.after(self._round_us, self._run_change_round)
        if not self._queue or (leader := self._cluster.leader) is None or self.has_lost_quorum:
            return
        changes, committed = self._queue[0], leader.status.committed_configuration
        # The members being removed still vote until the joint configuration ends (§4.3).
        is_stable = leader.status.is_ready and not committed.is_joint
        if is_stable and all(_reflects_change(committed, change) for change in changes):
            self._queue.popleft()
            self._on_changes_committed(changes, committed)
        elif not self._pending_changes:
            request_id, self._pending_changes = self._cluster.new_request_id(), changes
            leader.request(
                ChangeRequested(request_id, changes), {request_id: self._on_change_outcome}
            )
            # Also send a read: changes are brief, so the clients' own reads rarely overlap one.
            read_id = self._cluster.new_request_id()
            leader.request(ReadRequested(read_id), {read_id: lambda _: None})

    def _on_change_outcome(self, _: Outcome | None) -> None:
        """Allow another request. The outcome is ignored: the committed configuration decides."""
        self._pending_changes = ()

    def _on_changes_committed(self, changes: Changes, committed: Configuration) -> None:
        """Check that no learner was promoted by accident, and schedule removed nodes to stop.

        `_learners` has the members that must still be learners after `changes`.
        `_queued_replacement_count` counts the queued changes that replace lost disks.
        """
        while self._learners:
            if committed.is_voter((learner := self._learners.pop()).node_id):
                raise PropertyViolated(
                    PROMOTED_ONLY_ON_REQUEST,
                    f"the learner {learner.name} became a voter, although only {changes} was requested",
                )
        self._queued_replacement_count = min(self._queued_replacement_count, len(self._queue))
        for change in changes:
            if isinstance(change, RemoveMember):
                self._retire_later(change.node_id)

    def _retire_later(self, node_id: NodeId) -> None:
        later_us = _ROUNDS_AFTER_REMOVAL * self._round_us
        self._cluster.scheduler.after(later_us, self._retire, node_id)

    def _retire(self, node_id: NodeId) -> None:
        """Stop a removed node permanently, or try later if it may be a member again.

        It can be a member again after a forced recovery by a survivor that lacked the removal.
        """
        leader, host = self._cluster.leader, self._cluster.host_of(node_id)
        if leader is None or leader.status.configuration.member(node_id) is not None:
            self._retire_later(node_id)
        elif host is not None and not host.is_gone:
            self._cluster.retire(host)

    # --- Recovering from a lost quorum ---

    def _destroy_node(self, node_id: NodeId) -> None:
        """Stop a node permanently, drop its messages, and cancel all queued membership changes."""
        self._queue.clear()  # the queued changes may refer to destroyed members
        self._queued_replacement_count, self._learners = 0, []
        host = self._cluster.host_of(node_id)
        assert host is not None, "every node has a host"
        self._cluster.retire(host)
        self._cluster.muted_nodes.add(node_id)

    def _poll_survivors(self) -> None:
        """Start a forced recovery from the survivors' statuses, unless one is pending."""
        if not self._pending_recoveries:
            self._start_recovery(
                [_survivor_of(host) for host in self._cluster.hosts if not host.is_gone]
            )

    def _request_recovery(self, name: str, lost: Sequence[str]) -> None:
        """Make a node force a configuration without the `lost` members.

        At this level, `name` and the items of `lost` are node IDs as decimal strings.
        """
        process = self._cluster.process_of(NodeId(int(name)))
        if process is None:
            return
        # Choose the survivors in the same way as `RAFT RECOVER`.
        known_ids = {
            process.node_id,
            *(member.node_id for member in process.status.configuration.everyone),
        }
        possible_member_ids = process.status.possible_members
        survivors = tuple(
            node_id
            for node_id in possible_member_ids
            if node_id in known_ids and str(node_id) not in lost
        )
        request_id = self._cluster.new_request_id()
        # Half of the requests give the other learners no vote, as a server does for jobs.
        learners = tuple(
            member.node_id
            for member in process.status.configuration.members
            if member.role is MemberRole.LEARNER
            and member.node_id in {*survivors} - {process.node_id}
        )
        learners = self._learners_rng.choice((learners, ()))
        event = ConfigurationForced(request_id, survivors, learners=learners)
        self._pending_recoveries += 1
        process.request(event, {request_id: self._on_recovery_outcome})

    def _on_recovery_outcome(self, outcome: Outcome | None) -> None:
        """Count a recovery request as answered, and record coverage if a live quorum blocked it."""
        self._pending_recoveries -= 1
        if isinstance(outcome, Refused) and outcome.refusal is Refusal.QUORUM_ALIVE:
            self._cluster.checker_set.coverage.record(CoveragePoint.FORCING_REFUSED)

    def _restore_cluster_size(self) -> None:
        """Remove destroyed members, and add empty nodes up to `VOTERS_MIN`.

        Destroyed nodes are still members if the cluster recovered without a forced configuration.
        """
        leader = self._cluster.leader
        members = () if leader is None else leader.status.configuration.members
        destroyed_ids = [
            member.node_id for member in members if member.node_id not in self._intact_node_ids
        ]
        for node_id in destroyed_ids:
            self._queue.append((RemoveMember(node_id),))
        for _ in range(len(members) - len(destroyed_ids), VOTERS_MIN):
            self._add_blank_node()


def _invalid_changes(
    configuration: Configuration, invalid_change: InvalidChange
) -> Sequence[Changes]:
    """Return changes to `configuration` that are invalid in the way that `invalid_change` names."""
    first_member, last_member, unknown_id = (
        configuration.members[0],
        configuration.members[-1],
        NodeId(0),
    )
    match invalid_change:
        case InvalidChange.NO_VOTERS:
            return [tuple(RemoveMember(voter) for voter in configuration.voters)]
        case InvalidChange.NOBODY_TO_LEAD:
            return [tuple(ChangePriority(voter, 0) for voter in configuration.voters)]
        case InvalidChange.NAME_TAKEN:
            return [(AddMember(make_member(unknown_id, first_member.name)),)]
        case InvalidChange.NO_SUCH_MEMBER:
            return [(RemoveMember(unknown_id),), (ChangeRole(unknown_id, MemberRole.LEARNER),)]
        case InvalidChange.ADDRESS_TAKEN:
            newcomer = attrs.evolve(make_member(unknown_id, "nobody"), address=last_member.address)
            return [(AddMember(newcomer),)]
        case InvalidChange.LEASE_TOO_LONG:
            return [(ChangeLease(LEASE_MAX_US + 1),)]


def _expect_refusal(outcome: Outcome | None) -> None:
    """Fail the run if an invalid membership change was not refused."""
    if outcome is not None and not isinstance(outcome, Refused):
        raise PropertyViolated(IMPOSSIBLE_REFUSED, f"an invalid change was not refused: {outcome}")


def _survivor_of(host: CoreHost) -> Survivor:
    """Return what a host reports to the operator after the loss of a quorum.

    That is its node ID as a string, its last entry, its commit index and the members that it knows.
    A host that is down reports commit index 0. If it is down or not a member, it lists no members.
    """
    process, name = host.live_process, str(host.node_id)
    if process is None:
        return Survivor(name, host.durable_state.last, 0, ())
    status = process.status
    known = {name, *(str(member.node_id) for member in status.configuration.everyone)}
    members = sorted(known) if host.node_id in status.possible_members else ()
    return Survivor(name, process.memory_log.last, status.commit_index, tuple(members))


def _reflects_change(committed: Configuration, change: ConfigurationChange) -> bool:
    """Return whether the `committed` configuration already includes `change`."""
    if isinstance(change, AddMember):
        return committed.member(change.member.node_id) is not None
    changed = committed.with_change(change)
    return (changed.members, changed.lease_us) == (committed.members, committed.lease_us)
