"""A cluster as its users see it: nodes by their names, to look at and to do things to.

For invariants, faults, tests, and Leto's own `nemesis`, at either level. It lets no time pass:
that is the run's, or `simulated_cluster`'s.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from leto.machine import StateMachine
from leto.raft.actions import RoleName
from leto.raft.configuration import MemberRole
from leto.raft.status import Status
from leto.raft.types import Index, Micros, Term

if TYPE_CHECKING:
    from leto_sim.nemesis.nemesis import Nemesis
    from leto_sim.nemesis.operator import MachineState

MachineT = TypeVar("MachineT", bound=StateMachine)
Link: TypeAlias = tuple[str, str]  # from one node to another, by their names


class NodeDown(Exception):
    """The node does not run: it has neither a role nor a machine."""


class NodeView:
    """One node. What it says of itself can be asked only while it runs."""

    def __init__(self, name: str, now: "Callable[[], MachineState]") -> None:
        self._name = name
        self._get_state = now

    def __repr__(self) -> str:
        return f"<{self.name}: {self.role.value if self.is_running else 'down'}>"

    @property
    def name(self) -> str:
        """What people call it."""
        return self._name

    @property
    def is_running(self) -> bool:
        """Whether its process lives, paused or not, and has begun to take part."""
        return self._get_state().node is not None

    @property
    def is_paused(self) -> bool:
        """Whether it lives and gets no processor."""
        return self._get_state().is_paused

    @property
    def lives(self) -> int:
        """How often it was started."""
        return self._get_state().incarnation_count

    @property
    def role(self) -> RoleName:
        """Its role (figure 3.3)."""
        return self._status.role

    @property
    def current_term(self) -> Term:
        """The latest term it has seen."""
        return self._status.current_term

    @property
    def commit_index(self) -> Index:
        """The highest entry that it knows to be committed."""
        return self._status.commit_index

    @property
    def last_applied(self) -> Index:
        """The highest entry that its machine has applied."""
        return self._status.last_applied

    @property
    def last_log_index(self) -> Index:
        """Where its log ends."""
        return self._status.last_log.index

    @property
    def members(self) -> Sequence[str]:
        """The names of the members, by the latest configuration in its log (§4.1)."""
        return [member.name for member in self._status.configuration.members]

    @property
    def joining(self) -> Sequence[str]:
        """The names of members that are to become voters, by its committed configuration."""
        members = self._status.committed_configuration.members
        return [member.name for member in members if member.role is MemberRole.JOINING]

    @property
    def machine(self) -> StateMachine:
        """Its state machine. Look at it, do not change it."""
        _ = self._status  # or raises `NodeDown`
        machine = self._get_state().machine
        assert machine is not None, "without a machine of yours there are only keys and values"
        return machine

    def machine_as(self, kind: type[MachineT]) -> MachineT:
        """Its state machine, of which you know the class."""
        machine = self.machine
        assert isinstance(machine, kind), f"{self.name} has a {machine!r}, not a {kind.__name__}"
        return machine

    @property
    def _status(self) -> Status:
        status = self._get_state().status
        if status is None:
            raise NodeDown(f"{self.name} does not run")
        return status


class ClusterView:
    """All nodes, the links between them, and what may be done to both."""

    def __init__(self, level: "Nemesis[Any]") -> None:
        self._nemesis = level

    @property
    def now_us(self) -> Micros:
        """Virtual time since the beginning."""
        return self._nemesis.cluster.scheduler.now

    @property
    def events(self) -> int:
        """How many events have happened."""
        return self._nemesis.cluster.journal.events

    @property
    def nodes(self) -> Sequence[NodeView]:
        """Every node that is not gone for good, running or not."""
        return [self.node(machine.name) for machine in self._nemesis.machines]

    @property
    def running(self) -> Sequence[NodeView]:
        """The nodes that run, paused or not."""
        return [node for node in self.nodes if node.is_running]

    @property
    def leader(self) -> NodeView | None:
        """The leader of the latest term that has one."""
        leader = self._nemesis.cluster.leader
        return None if leader is None else self.node(leader.name)

    @property
    def commits(self) -> int:
        """How many entries are committed."""
        return self._nemesis.cluster.checker_set.commits

    def node(self, name: str) -> NodeView:
        """The node of that name; a `KeyError` if there is none, or it is gone for good."""
        return self._nemesis.node(name)

    # --- processes ----------------------------------------------------------------------

    def crash(self, name: str, *, with_power: bool = True) -> None:
        """Cuts its power: what its disk has not synced may be lost. Or ends its process alone."""
        self._nemesis.crash(name, with_power=with_power)

    def start(self, name: str) -> None:
        """Starts it from its disk, unless it runs."""
        self._nemesis.cluster.start(self._nemesis.machine(name))

    def pause(self, name: str) -> None:
        """The node gets no processor; its events wait until it is resumed."""
        if process := self._nemesis.process(name):
            process.pause()

    def resume(self, name: str) -> None:
        """A paused node continues, and handles its events late."""
        if process := self._nemesis.process(name):
            process.resume()

    def slow_down(self, name: str, event_us: Micros) -> None:
        """To handle one event takes it so long from now on; 0 is as before."""
        if process := self._nemesis.process(name):
            process.slow_down(event_us)

    def run_clock(self, name: str, rate: int) -> None:
        """Its monotonic clock runs at so many millionths of true time from now on."""
        self._nemesis.run_clock(name, rate)

    def take_snapshot(self, name: str) -> None:
        """Asks it for a snapshot."""
        self._nemesis.take_snapshot(name)

    # --- disks --------------------------------------------------------------------------

    def fail_disk(self, name: str) -> None:
        """Its next sync fails, and silences it: `start` it again."""
        self._nemesis.fail_disk(name)

    def fail_reads(self, name: str, starts: int) -> None:
        """Its disk cannot be read, for so many more starts."""
        self._nemesis.fail_reads(name, starts)

    def stall_disk(self, name: str, for_us: Micros) -> None:
        """Its disk syncs nothing for a while."""
        self._nemesis.stall_disk(name, for_us)

    def fill_disk(self, name: str, *, is_full: bool = True, to_the_brim: bool = False) -> None:
        """Its disk is full, but for a reserve unless `to_the_brim`; or it has room again."""
        self._nemesis.fill_disk(name, is_full=is_full, to_the_brim=to_the_brim)

    # --- links --------------------------------------------------------------------------

    def cut(self, source: str, target: str, *, one_way: bool = False) -> None:
        """Nothing arrives that the one sends to the other, nor back unless `one_way`."""
        self._cut([(source, target)] if one_way else [(source, target), (target, source)])

    def isolate(self, name: str) -> None:
        """Cuts it off from all others; clients still reach it."""
        self.partition([name], [node.name for node in self.nodes if node.name != name])

    def partition(self, *groups: Iterable[str]) -> None:
        """Nothing arrives between different groups. A node that is in none talks to all."""
        sides = [list(group) for group in groups]
        apart = [(side, other) for side in sides for other in sides if side is not other]
        self._cut([(one, another) for side, other in apart for one in side for another in other])

    def heal_links(self) -> None:
        """Undoes every `cut`, `isolate` and `partition`."""
        while self._nemesis.link_healers:
            self._nemesis.link_healers.pop()()

    def _cut(self, links: Sequence[Link]) -> None:
        self._nemesis.link_healers.append(self.sever(links))
        shown = ", ".join(f"{source}>{target}" for source, target in links)
        self._nemesis.cluster.log_event(f"cut: {shown}")

    def sever(self, links: Iterable[Link]) -> Callable[[], None]:
        """Lets nothing pass on these links, until what it returns is called."""
        network, ends = self._nemesis.cluster.network, self._nemesis.endpoints_of(links)
        network.cut(ends)
        return partial(network.restore, ends)

    def clog(self, source: str, target: str, for_us: Micros) -> None:
        """What the one sends to the other arrives after that time, all at once."""
        (link,) = self._nemesis.endpoints_of([(source, target)])
        self._nemesis.cluster.network.clog(link, self.now_us + for_us)

    def slow_links(self, links: Iterable[Link], factor: int) -> Callable[[], None]:
        """Everything takes so many times longer on these links, until what it returns is called."""
        network, ends = self._nemesis.cluster.network, self._nemesis.endpoints_of(links)
        network.slow_down(ends, factor)
        return partial(network.slow_down, ends, 1)

    # --- healing ------------------------------------------------------------------------

    def heal(self) -> None:
        """Mends links and disks, resumes nodes that are paused, starts those that are down."""
        self.clear_links()
        for node in self.nodes:
            self.heal_node(node.name)

    def clear_links(self) -> None:
        """No link is cut, clogged or slow any more, whatever it was that did it."""
        self._nemesis.cluster.network.heal()

    def heal_node(self, name: str) -> None:
        """Start or resume the node, and repair its processor, clock and disk."""
        self._nemesis.heal_node(name)

    # --- members ------------------------------------------------------------------------

    @property
    def is_changing(self) -> bool:
        """Whether a membership change is under way."""
        return not self._nemesis.operator.is_idle

    def add_node(self) -> None:
        """Has a blank node join, unless there is no leader or another change is under way."""
        self._nemesis.operator.add_node()

    def remove_node(self, name: str) -> None:
        """Removes it, unless too few voters would be left, or another change is under way."""
        self._nemesis.operator.remove_node(self._nemesis.machine(name))

    def lose_disk(self, name: str, *, at_once: bool = False) -> None:
        """Destroys its data if nothing acknowledged can be lost; a blank node takes its name."""
        self._nemesis.operator.lose_disk(self._nemesis.machine(name), at_once=at_once)

    def transfer_leadership(self, to: str | None = None) -> None:
        """Asks the leader, if there is one, to hand over: to a name, or to whom it chooses."""
        self._nemesis.transfer_leadership(to)

    def lose_quorum(self, names: Sequence[str], *, best_first: bool = False) -> None:
        """Destroys voters for good until no quorum is left; an operator forces the others on.

        In this order, or those with the longest logs first; as soon as no change is under way.
        """
        machines = [self._nemesis.machine(name) for name in names]
        self._nemesis.operator.lose_quorum(machines, best_first=best_first)

    def attempt_needless_recovery(self, name: str) -> None:
        """Tells it to go on without the others while a quorum is alive: it must refuse."""
        self._nemesis.operator.attempt_needless_recovery(self._nemesis.machine(name))

    # Names from earlier releases.
    force_in_vain = attempt_needless_recovery
    mend_links = heal_links
