"""The simulated administrator, which changes the membership and recovers from a lost quorum.

A forced recovery makes a surviving node adopt a configuration without the lost members.

This module has the logic that both simulation levels share. Each level implements how a request
reaches a node: as an event for a Raft core, or as a command for a server.

Invariants:
    1. A single disk is lost or damaged only if a quorum keeps its data without it. Every committed
       entry is on a quorum, and so on some node of any remaining quorum. Any data loss is therefore
       a bug.
    2. To lose a quorum, the operator destroys voters until the rest are not a quorum, and may wait
       until that loses a committed entry. It then polls every survivor and requests a forced
       recovery from the one with the longest log, sometimes with deliberate mistakes. It repeats
       this until a leader has a quorum of the remaining nodes.
    3. A node that is not in a forced configuration never returns with its data.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from itertools import combinations
from typing import Any, Final, Protocol

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, MemberRole
from leto.raft.types import EntryId, Index, Micros, NodeId
from leto_sim.checkers import Checkers
from leto_sim.checkers.machine_state import MachineState
from leto_sim.reports.trace import Journal
from leto_sim.reports.view.recording import Recording
from leto_sim.world.exemptions import Exemption
from leto_sim.world.randomness import stream
from leto_sim.world.scenario import AnyScenario
from leto_sim.world.time import Scheduler

MEMBERS_MAX: Final = 9
_MISTAKE_PROBABILITY: Final = 0.4  # probability that a recovery request is deliberately wrong
_MISTAKES_MAX: Final = 10  # per operator
_WAIT_ROUNDS_MAX: Final = 30  # rounds to wait for a chance to lose a committed entry


class OperatedWorld(Protocol):
    """The interface that the operator needs from a simulated cluster of either level."""

    scheduler: Scheduler
    journal: Journal
    checker_set: Checkers

    @property
    def scenario(self) -> AnyScenario: ...

    def name_of(self, node_id: NodeId) -> str: ...

    def log_event(self, text: str) -> None: ...

    def record(self, recording: Recording) -> None: ...


class OperatedMachine(Protocol):
    """A simulated machine of either level."""

    @property
    def name(self) -> str: ...
    @property
    def node_id(self) -> NodeId | None: ...


class OperatedCluster(OperatedWorld, Protocol):
    """The interface that the nemesis needs from a simulated cluster."""

    network: Any  # its links connect the endpoints that `Nemesis.endpoints_of` returns

    @property
    def leader(self) -> OperatedMachine | None: ...

    @property
    def start(self) -> Callable[[Any], None]: ...

    def log_event(self, text: str, describe: Callable[[], str] | None = None) -> None: ...


@attrs.frozen
class Survivor:
    """The status that a node reports after the loss of a quorum.

    Nodes are identified by the names that recovery requests use.
    """

    name: str
    last_entry: EntryId  # the last entry of its log
    commit_index: Index
    known_members: tuple[str, ...]  # empty if it is not a member itself


class Operator[MachineT: OperatedMachine](ABC):
    """The base class of the simulated administrator, which ignores unsafe requests.

    A machine here is the simulated computer on which a node runs, not a state machine.
    """

    def __init__(self, world: OperatedWorld, *, round_us: Micros) -> None:
        """Create an operator that advances a quorum loss or recovery once every `round_us`.

        It sometimes makes a deliberate mistake in a recovery request, and counts these mistakes.
        The checkers call `_on_configuration_forced` when a node adopts a forced configuration.
        """
        self.has_lost_quorum = False  # True until the survivors have a working quorum again
        self._world = world
        self._mistake_rng = stream(world.scenario.seed, "recovery")
        self._mistake_count = 0
        self._round_us = round_us
        self._victims: Sequence[NodeId] = ()  # voters to destroy, in this order
        self._longest_logs_first = False  # ignore that order, and destroy the longest logs first
        self._rounds_left = 0
        self._is_round_scheduled = False
        world.checker_set.on_configuration_forced = self._on_configuration_forced

    # --- Implemented by each level ---

    @property
    @abstractmethod
    def is_idle(self) -> bool:
        """True if every machine runs a member, no change is pending and a quorum is not at risk."""

    @property
    @abstractmethod
    def has_no_pending_change(self) -> bool:
        """True if no membership change is in flight, not even one with an unknown outcome."""

    @property
    @abstractmethod
    def is_recovering(self) -> bool:
        """True while a quorum is lost, or a recovery request is unanswered."""

    @property
    @abstractmethod
    def stable_configuration(self) -> Configuration | None:
        """The committed configuration, or None while any node may have another one."""

    @abstractmethod
    def machine_state(self, machine: MachineT, /) -> MachineState: ...

    @abstractmethod
    def machine_states(self) -> Sequence[MachineState]:
        """Return the state of every machine that has not been destroyed."""

    @abstractmethod
    def attempt_needless_recovery(self, machine: MachineT, /) -> None:
        """Request a forced recovery while a quorum is alive; the node must refuse it."""

    @abstractmethod
    def _add_blank_node(self) -> None:
        """Start a node with an empty disk, and request that it becomes a member."""

    @abstractmethod
    def _remove(self, machine: MachineT) -> None:
        """Request the removal of the machine's node from the cluster."""

    @abstractmethod
    def _replace_disk(self, machine: MachineT, *, in_one_change: bool) -> None:
        """Wipe the machine's disk and replace its node, in one membership change or in two."""

    @abstractmethod
    def _destroy_node(self, node_id: NodeId) -> None:
        """Stop a node permanently, so that its disk is never used again."""

    @abstractmethod
    def _poll_survivors(self) -> None:
        """Get each survivor's status and call `_start_recovery`, unless a request is pending."""

    @abstractmethod
    def _request_recovery(self, name: str, lost: Sequence[str]) -> None:
        """Request that node `name` forces a configuration without the `lost` members."""

    @abstractmethod
    def _restore_cluster_size(self) -> None:
        """Replace the lost nodes, once the cluster has recovered."""

    # --- Adding and removing nodes ---

    def add_node(self) -> None:
        """Add an empty node, unless the cluster has its maximum size or a change is pending."""
        configuration = self.stable_configuration
        if configuration is not None and self.is_idle and len(configuration.members) < MEMBERS_MAX:
            self._add_blank_node()

    def remove_node(self, machine: MachineT) -> None:
        """Remove a node from the cluster, if that is safe and no change is pending."""
        if self.is_idle and self.may_lose_disk(machine):
            self._remove(machine)

    def lose_disk(self, machine: MachineT, *, in_one_change: bool = False) -> None:
        """Destroy a machine's disk if that is safe, and add an empty node with the same name.

        With `in_one_change`, use one membership change for both steps if the level supports that.
        """
        if self.may_lose_disk(machine):
            self._replace_disk(machine, in_one_change=in_one_change)

    def may_lose_disk(self, machine: MachineT) -> bool:
        """Return whether a quorum of the voters would keep its data without this machine's disk."""
        configuration, node_id = self.stable_configuration, machine.node_id
        if configuration is None or node_id is None or node_id not in self._intact_node_ids:
            return False
        is_member = configuration.member(node_id) is not None
        return is_member and self._can_lead_without(configuration, machine)

    def _can_lead_without(self, configuration: Configuration, machine: MachineT) -> bool:
        """Return whether the other machines with intact disks can elect a leader."""
        other_ids = self._intact_node_ids - {machine.node_id}
        return can_lead(configuration, other_ids.__contains__)

    @property
    def _intact_node_ids(self) -> AbstractSet[NodeId | None]:
        """The IDs of the nodes whose disks are neither lost nor corrupted."""
        return {machine.node_id for machine in self.machine_states() if not machine.is_damaged}

    # --- Losing a quorum ---

    def lose_quorum(self, machines: Sequence[MachineT], *, best_first: bool = False) -> None:
        """Destroy voters until the rest are not a quorum, as soon as no change is pending.

        The victims are `machines` in order, or with `best_first` the nodes with the longest logs.
        """
        self._victims = [machine.node_id for machine in machines if machine.node_id is not None]
        self._longest_logs_first = best_first
        self._rounds_left = _WAIT_ROUNDS_MAX
        self._schedule_recovery_round()

    def cancel_quorum_loss(self) -> None:
        """Spare the victims of an earlier `lose_quorum` that have not been destroyed yet."""
        self.lose_quorum(())

    def _destroy_quorum(self) -> None:
        """Destroy just enough voters to leave no quorum, provided that a survivor could recover.

        This is attempted once per round of the operator's timer. With `_longest_logs_first`, wait
        for up to `_rounds_left` rounds for a moment at which the last committed entry is on no
        survivor's disk, so that the recovery must lose it.
        """
        machines = self.machine_states()
        victims = [
            machine for victim in self._victims for machine in machines if machine.node_id == victim
        ]
        if self._longest_logs_first:
            victims = sorted(machines, key=lambda machine: machine.last_entry, reverse=True)
        survivors = [machine for machine in machines if not machine.is_damaged]
        for victim in victims:
            if _lack_quorum(survivors):
                break
            if victim in survivors and _is_in_configuration(victim, voters_only=True):
                survivors.remove(victim)
        self._rounds_left -= 1
        if not _lack_quorum(survivors) or not any(map(_is_in_configuration, survivors)):
            return
        last_committed = self._world.checker_set.committed_log.last
        committed_survives = any(
            machine.durable_state.contains(last_committed) for machine in survivors
        )
        if self._longest_logs_first and self._rounds_left > 0 and committed_survives:
            return
        self._victims = ()
        if _depend_on_priority_0(survivors):
            self._world.journal.count_exemption(Exemption.PRIORITY_0_WITHHELD)
            return
        self.has_lost_quorum = True
        self._destroy_nodes([machine for machine in machines if machine not in survivors])

    def _destroy_nodes(self, machines: Collection[MachineState]) -> None:
        """Stop these nodes permanently, and log their loss."""
        for machine in machines:
            if machine.node_id is not None:
                self._world.log_event(f"{machine.name} is lost permanently")
                self._destroy_node(machine.node_id)

    # --- Recovering from a lost quorum ---

    def _schedule_recovery_round(self) -> None:
        """Schedule the next periodic attempt to lose or recover a quorum, if none is pending."""
        if not self._is_round_scheduled:
            self._is_round_scheduled = True
            self._world.scheduler.after(self._round_us, self._run_recovery_round)

    def _run_recovery_round(self) -> None:
        """Destroy the requested `_victims`, or make one attempt to recover the lost quorum.

        Repeat this periodically until both are done.
        """
        self._is_round_scheduled = False
        if self._victims and self.is_idle:
            self._destroy_quorum()
        if self.has_lost_quorum and self._has_working_quorum():
            self.has_lost_quorum = False
            self._restore_cluster_size()
        elif self.has_lost_quorum:
            self._poll_survivors()
        if self._victims or self.has_lost_quorum:
            self._schedule_recovery_round()

    def _has_working_quorum(self) -> bool:
        """Return whether a leader has a quorum among the remaining nodes.

        This can happen without a forced recovery, if a joining node has become a voter.
        """
        machines = self.machine_states()
        remaining_ids = {machine.node_id for machine in machines}
        return any(
            status.is_ready
            and status.committed_configuration.has_quorum(remaining_ids.__contains__)
            and status.configuration.has_quorum(remaining_ids.__contains__)
            for status in (machine.status for machine in machines if not machine.is_paused)
            if status is not None and status.role is RoleName.LEADER
        )

    def _start_recovery(self, survivors: Sequence[Survivor]) -> None:
        """Request a forced recovery from the survivor with the longest log.

        Sometimes simulate an operator's mistake instead: send the request to up to two random
        survivors, possibly with a wrong list of lost members. Only a survivor that is itself a
        member is eligible; the others report no `known_members`.
        """
        eligible_survivors = [survivor for survivor in survivors if survivor.known_members]
        if not eligible_survivors or self._has_working_quorum():
            return
        makes_mistake = self._mistake_rng.random() <= _MISTAKE_PROBABILITY
        # Limit the mistakes. A survivor that is contacted by several recovering nodes in turn
        # concludes that a quorum is alive, so endless mistakes would prevent the recovery.
        if not makes_mistake or self._mistake_count >= _MISTAKES_MAX:
            newest = max(eligible_survivors, key=lambda survivor: survivor.last_entry)
            self._request_recovery(newest.name, lost_members(newest, survivors))
            return
        self._mistake_count += 1
        for survivor in self._mistake_rng.sample(
            eligible_survivors, min(2, len(eligible_survivors))
        ):
            # Possibly with one name missing or one too many.
            lost = lost_members(survivor, survivors)
            candidate_lists = (
                lost,
                lost[1:],
                [*lost, self._mistake_rng.choice(survivor.known_members)],
            )
            self._request_recovery(survivor.name, self._mistake_rng.choice(candidate_lists))

    def _on_configuration_forced(self, forced: Configuration) -> None:
        """Destroy the nodes that are not in a forced configuration, so that they cannot return.

        Also resume the recovery rounds: a power cut may still lose the forced entry, and then the
        survivors must be polled again.
        """
        self.has_lost_quorum = True
        members = [member.node_id for member in forced.members]
        self._destroy_nodes(
            [machine for machine in self.machine_states() if machine.node_id not in members]
        )
        self._schedule_recovery_round()


def lost_members(survivor: Survivor, survivors: Sequence[Survivor]) -> list[str]:
    """Return the members that `survivor` must exclude in a forced recovery.

    These are the members that did not respond, and those that have committed entries which
    `survivor` lacks.
    """
    kept_names = [
        responder.name
        for responder in survivors
        if responder is survivor or responder.commit_index <= survivor.last_entry.index
    ]
    return [name for name in survivor.known_members if name not in kept_names]


def _lack_quorum(survivors: Collection[MachineState]) -> bool:
    """Return whether `survivors` are not a quorum of any configuration that they know."""
    ids = {machine.node_id for machine in survivors}
    configurations = (
        configuration for machine in survivors for configuration in machine.configurations()
    )
    return not any(configuration.has_quorum(ids.__contains__) for configuration in configurations)


def _depend_on_priority_0(survivors: Collection[MachineState]) -> bool:
    """Return whether each quorum of the recovered cluster would have a voter with priority 0.

    A single voter does not count, because the recovery raises its priority.
    """
    voters = [machine for machine in survivors if _is_in_configuration(machine, voters_only=True)]
    non_leading_ids = {
        machine.node_id
        for machine in voters
        for configuration in machine.configurations()
        for member in configuration.members
        if member.node_id == machine.node_id and member.priority == 0
    }
    return 1 < len(voters) <= 2 * len(non_leading_ids)


def _is_in_configuration(machine: MachineState, *, voters_only: bool = False) -> bool:
    """Return whether the node is a member of a configuration that it has stored.

    Only a member can force a recovery. With `voters_only`, it must also be a voter. For a running
    node, its status must list it in `possible_members` as well.
    """
    node_id, status = machine.node_id, machine.status
    if node_id is None or (status is not None and node_id not in status.possible_members):
        return False
    return any(
        configuration.is_voter(node_id) if voters_only else configuration.member(node_id)
        for configuration in machine.configurations()
    )


def can_lead(configuration: Configuration, survives: Callable[[NodeId], bool]) -> bool:
    """Return whether the surviving voters with a nonzero priority form a quorum.

    This must hold whichever of the joining members get promoted. Otherwise a voter with priority 0,
    which may not lead, could be the only one whose log can win an election.
    """
    members = configuration.members
    non_leading_ids = {member.node_id for member in members if member.priority == 0}
    joining = [member for member in members if member.role is MemberRole.JOINING]
    for promoted_count in range(len(joining) + 1):
        for promoted in combinations(joining, promoted_count):
            new_members = tuple(
                attrs.evolve(member, role=MemberRole.VOTER) if member in promoted else member
                for member in members
            )
            new_configuration = attrs.evolve(configuration, members=new_members)
            if not new_configuration.has_quorum(
                lambda node_id: node_id not in non_leading_ids and survives(node_id)
            ):
                return False
    return True
