"""The operator: adds, removes and replaces nodes, and goes on when a quorum is lost for good.

Responsible for what both levels share of that; how a node is asked or told something (an event to
a core, a command typed at a server) is each level's own.

    1. A disk is lost or damaged only where a quorum keeps its data without it: whatever is lost
       then is a bug. Each committed entry is on a quorum, so on a node of any quorum that is left.
    2. A quorum is lost by destroying voters until the others are none, perhaps not before something
       committed is lost with them. Then every survivor is asked how it stands, and the one with the
       longest log is told to go on without the lost ones, sometimes in a wrong way, until a leader
       has a quorum of the nodes that are left.
    3. A node that a forced configuration does not name never comes back with its data.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from collections.abc import Set as AbstractSet
from itertools import combinations
from typing import Final, Generic, Protocol, TypeVar

import attrs

from leto.machine import StateMachine
from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, MemberRole
from leto.raft.status import Status
from leto.raft.types import EntryId, Index, Micros, NodeId
from leto_sim.checkers import Checkers
from leto_sim.checkers.observed_node import ObservedNode
from leto_sim.scenario import AnyScenario
from leto_sim.trace import Journal
from leto_sim.view.recording import Recording
from leto_sim.world.durable_log import DurableState, LogImage
from leto_sim.world.randomness import stream
from leto_sim.world.time import Scheduler

MEMBERS_MAX: Final = 9
_SHARE_OF_MISTAKES: Final = 0.4  # of the orders to go on
_MISTAKES_MAX: Final = 10  # of an operator
_WAIT_ROUNDS_MAX: Final = 30  # for a moment in which something committed will be lost


class World(Protocol):
    """A simulated cluster of either level."""

    scheduler: Scheduler
    journal: Journal
    checker_set: Checkers

    @property
    def scenario(self) -> AnyScenario: ...

    def name_of(self, node_id: NodeId) -> str: ...

    def log_event(self, text: str) -> None: ...

    def record(self, recording: Recording) -> None: ...


class Machine(Protocol):
    """A simulated machine, at either level."""

    @property
    def name(self) -> str: ...
    @property
    def node_id(self) -> NodeId | None: ...


MachineT = TypeVar("MachineT", bound=Machine)


@attrs.frozen(kw_only=True, eq=False)
class MachineState:
    name: str
    node_id: NodeId | None  # None: its node is not born yet
    durable_state: DurableState
    node: ObservedNode | None  # that runs and takes part
    is_up: bool
    is_paused: bool
    is_damaged: bool  # its disk has lost something that was synced
    incarnation_count: int = 0  # how often it was started
    machine: StateMachine | None = None  # of its process, unless that has but keys and values

    @property
    def status(self) -> Status | None:
        return None if self.node is None else self.node.status

    @property
    def memory_log(self) -> LogImage | None:
        return None if self.node is None else self.node.memory_log

    @property
    def last_entry(self) -> EntryId:
        return self.durable_state.last if self.memory_log is None else self.memory_log.last

    def configurations(self) -> Iterator[Configuration]:
        """All that its node may act by: now, or after a restart or a truncation."""
        for log in (self.durable_state.log, self.memory_log):
            for entry in () if log is None else log.entries:
                if isinstance(entry.payload, Configuration):
                    yield entry.payload
        if self.durable_state.snapshot is not None:
            yield self.durable_state.snapshot.configuration
        if self.status is not None:
            yield self.status.configuration


@attrs.frozen
class Survivor:
    """What a survivor says of itself. Nodes bear the names by which orders call them."""

    name: str
    last_entry: EntryId  # the end of its log
    commit_index: Index
    members: tuple[str, ...]  # that it knows; none if it is not a member itself


class Operator(ABC, Generic[MachineT]):
    """What the operators of both levels do. A request that cannot be borne is ignored."""

    def __init__(self, world: World, *, round_us: Micros) -> None:
        self.has_lost_quorum = False  # and the survivors do not go on yet
        self._world = world
        self._mistake_rng = stream(world.scenario.seed, "recovery")
        self._mistake_count = 0
        self._round_us = round_us
        self._victims: Sequence[NodeId] = ()  # voters that are to be destroyed, in this order
        self._best_first = False  # or rather those with the longest logs
        self._rounds_left = 0
        self._is_round_scheduled = False  # for its next round
        world.checker_set.on_forced = self._on_forced

    # --- what each level knows, and how it does things --------------------------------------

    @property
    @abstractmethod
    def is_idle(self) -> bool:
        """Whether every machine runs a member, nothing is changing, and a quorum lives and will."""

    @property
    @abstractmethod
    def has_no_pending_change(
        self,
    ) -> bool: ...  # no change is under way, whatever its outcome may be

    @property
    @abstractmethod
    def is_recovering(self) -> bool: ...  # a quorum is lost, or an order to go on is not answered

    @property
    @abstractmethod
    def stable_configuration(
        self,
    ) -> Configuration | None: ...  # it is committed, and the only one anywhere

    @abstractmethod
    def machine_state(self, machine: MachineT, /) -> MachineState: ...

    @abstractmethod
    def machine_states(self) -> Sequence[MachineState]: ...  # all that are not given up

    @abstractmethod
    def attempt_needless_recovery(self, machine: MachineT, /) -> None:
        """Tells a node to go on without the others while a quorum is alive: it must refuse."""

    @abstractmethod
    def _add_blank_node(self) -> None: ...

    @abstractmethod
    def _remove(self, machine: MachineT) -> None: ...

    @abstractmethod
    def _replace_disk(self, machine: MachineT, *, at_once: bool) -> None: ...

    @abstractmethod
    def _destroy_node(self, node_id: NodeId) -> None: ...  # its disk must never be used again

    @abstractmethod
    def _poll_survivors(
        self,
    ) -> None: ...  # how they stand, unless answers are due; then `_start_recovery`

    @abstractmethod
    def _request_recovery(
        self, name: str, lost: Sequence[str]
    ) -> None: ...  # to go on without these

    @abstractmethod
    def _restore_cluster_size(self) -> None: ...  # it goes on, and is to have its full size again

    # --- nodes that come and go -------------------------------------------------------------

    def add_node(self) -> None:
        """Has a blank node join, unless there are many already, or something is changing."""
        settled = self.stable_configuration
        if settled is not None and self.is_idle and len(settled.members) < MEMBERS_MAX:
            self._add_blank_node()

    def remove_node(self, machine: MachineT) -> None:
        if self.is_idle and self.may_lose(machine):
            self._remove(machine)

    def lose_disk(self, machine: MachineT, *, at_once: bool = False) -> None:
        """Destroys a disk; a blank node of the same name joins, `at_once` if that can be done."""
        if self.may_lose(machine):
            self._replace_disk(machine, at_once=at_once)

    def may_lose(self, machine: MachineT) -> bool:
        """Whether a quorum of the voters keeps its data without this one's disk."""
        settled, whole, node_id = self.stable_configuration, self._intact_node_ids, machine.node_id
        if settled is None or node_id is None or node_id not in whole:
            return False
        is_member = settled.member(node_id) is not None
        return is_member and can_lead(settled, lambda one: one != node_id and one in whole)

    @property
    def _intact_node_ids(self) -> AbstractSet[NodeId | None]:
        return {machine.node_id for machine in self.machine_states() if not machine.is_damaged}

    # --- how a quorum is lost ---------------------------------------------------------------

    def lose_quorum(self, machines: Sequence[MachineT], *, best_first: bool = False) -> None:
        """Destroys voters until the others are not a quorum, as soon as nothing is changing.

        Without machines, none is to be destroyed any more.
        """
        self._victims = [machine.node_id for machine in machines if machine.node_id is not None]
        self._best_first = best_first
        self._rounds_left = _WAIT_ROUNDS_MAX
        self._schedule_recovery_round()

    def _destroy_quorum(self) -> None:
        """Destroys as few voters as leave no quorum, if one of the others could go on."""
        machines = self.machine_states()
        victims = [m for victim in self._victims for m in machines if m.node_id == victim]
        if self._best_first:
            victims = sorted(machines, key=lambda machine: machine.last_entry, reverse=True)
        left = [machine for machine in machines if not machine.is_damaged]
        for victim in victims:
            if _lack_quorum(left):
                break
            if victim in left and _is_in_configuration(victim, voters_only=True):
                left.remove(victim)
        self._rounds_left -= 1
        if not _lack_quorum(left) or not any(map(_is_in_configuration, left)):
            return
        committed = self._world.checker_set.ledger.last
        is_harmless = any(machine.durable_state.contains(committed) for machine in left)
        if self._best_first and self._rounds_left > 0 and is_harmless:
            return
        self._victims = ()
        self.has_lost_quorum = True
        self._destroy_nodes([machine for machine in machines if machine not in left])

    def _destroy_nodes(self, machines: Collection[MachineState]) -> None:
        for machine in machines:
            if machine.node_id is not None:
                self._world.log_event(f"{machine.name} is lost for good")
                self._destroy_node(machine.node_id)

    # --- how the others go on ---------------------------------------------------------------

    def _schedule_recovery_round(self) -> None:
        if not self._is_round_scheduled:
            self._is_round_scheduled = True
            self._world.scheduler.after(self._round_us, self._run_recovery_round)

    def _run_recovery_round(self) -> None:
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
        """Whether a leader has a quorum of the nodes that are left.

        Perhaps without any forcing: a node that was joining may have become a voter meanwhile.
        """
        machines = self.machine_states()
        left = {machine.node_id for machine in machines}
        return any(
            status.is_ready
            and status.committed_configuration.has_quorum(left.__contains__)
            and status.configuration.has_quorum(left.__contains__)
            for status in (machine.status for machine in machines if not machine.is_paused)
            if status is not None and status.role is RoleName.LEADER
        )

    def _start_recovery(self, survivors: Sequence[Survivor]) -> None:
        """All have answered: one is told to go on, or two if the operator is confused."""
        members = [survivor for survivor in survivors if survivor.members]
        if not members or self._has_working_quorum():
            return
        errs = self._mistake_rng.random() <= _SHARE_OF_MISTAKES
        # Survivors that are asked by one after the other take that for a sign of a living quorum: an
        # operator who never learns would keep them from going on.
        if not errs or self._mistake_count >= _MISTAKES_MAX:
            newest = max(members, key=lambda survivor: survivor.last_entry)
            self._request_recovery(newest.name, lost_members(newest, survivors))
            return
        self._mistake_count += 1
        for survivor in self._mistake_rng.sample(members, min(2, len(members))):
            lost = lost_members(survivor, survivors)  # but for one, or with one too many
            wrong = (lost, lost[1:], [*lost, self._mistake_rng.choice(survivor.members)])
            self._request_recovery(survivor.name, self._mistake_rng.choice(wrong))

    def _on_forced(self, forced: Configuration) -> None:
        """A node forces a configuration: those that it does not name must not come back.

        A power cut may yet take the forced entry back: then the others must be asked again.
        """
        self.has_lost_quorum = True
        members = [member.node_id for member in forced.members]
        self._destroy_nodes([one for one in self.machine_states() if one.node_id not in members])
        self._schedule_recovery_round()


def lost_members(survivor: Survivor, survivors: Sequence[Survivor]) -> list[str]:
    """The members that no longer answer, or have committed what this survivor lacks."""
    left = [
        other.name
        for other in survivors
        if other is survivor or other.commit_index <= survivor.last_entry.index
    ]
    return [name for name in survivor.members if name not in left]


def _lack_quorum(left: Collection[MachineState]) -> bool:
    ids = {machine.node_id for machine in left}
    known = (configuration for machine in left for configuration in machine.configurations())
    return not any(configuration.has_quorum(ids.__contains__) for configuration in known)


def _is_in_configuration(machine: MachineState, *, voters_only: bool = False) -> bool:
    """Whether a configuration names it that it may act by: else it could not go on."""
    node_id, status = machine.node_id, machine.status
    if node_id is None or (status is not None and node_id not in status.possible_members):
        return False
    return any(
        configuration.is_voter(node_id) if voters_only else configuration.member(node_id)
        for configuration in machine.configurations()
    )


def can_lead(configuration: Configuration, is_left: Callable[[NodeId], bool]) -> bool:
    """Whether a quorum is left of voters that may lead, whichever members that join vote by then.

    With fewer, a voter that may not lead could be the only one whose log wins an election.
    """
    members = configuration.members
    idle = {member.node_id for member in members if member.priority == 0}
    joining = [member for member in members if member.role is MemberRole.JOINING]
    for count in range(len(joining) + 1):
        for promoted in combinations(joining, count):
            after = tuple(
                attrs.evolve(member, role=MemberRole.VOTER) if member in promoted else member
                for member in members
            )
            voting = attrs.evolve(configuration, members=after)
            if not voting.has_quorum(lambda node_id: node_id not in idle and is_left(node_id)):
                return False
    return True
