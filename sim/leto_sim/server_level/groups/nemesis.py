"""The operator who divides the cluster, and the faults that wait for the moments of a division."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from re import compile as pattern
from typing import Final

from leto.resp import OK, ErrorReply, Reply
from leto.server.world import Stop
from leto_sim import faults as f
from leto_sim.result import PropertyViolated
from leto_sim.server_level.cluster import ServerMachine
from leto_sim.server_level.groups.cluster import DividingCluster
from leto_sim.server_level.groups.divisions import Cue, Division, Moment
from leto_sim.server_level.groups.owners import Group
from leto_sim.server_level.groups.scenario import against
from leto_sim.server_level.nemesis import ServerNemesis
from leto_sim.server_level.operator import IS_REMOVED, ServerOperator, has_left
from leto_sim.server_level.redis_client import LOST, Manners
from leto_sim.world.time import MS

HEALTHY_MEMBER: Final = "a division removes no node from the cluster"
_STAYS: Final = Manners(follows=False, retry_us=30 * MS)
_AGAIN_US: Final = 30 * MS
_PATIENCE_US: Final = 700 * MS
_ADVICE: Final = pattern(r"send (RAFT ROLE \S+ LEARNER);")


class DividingNemesis(ServerNemesis):
    cluster: DividingCluster

    def __init__(self, cluster: DividingCluster, operator: ServerOperator) -> None:
        super().__init__(cluster, operator)
        self.to_divide = list(cluster.scenario.divisions)
        self.to_replace: dict[str, None] = {}  # machines whose nodes know that they were removed
        self._cues: Sequence[Cue] = ()
        self._moments = Counter[Moment]()
        self._may_be_removed: set[str] = set()
        self._restart = cluster.on_stop
        cluster.on_moment, cluster.on_stop = self._reached, self._stopped

    def _plan(self, plan: Iterable[f.PlannedFault | f.PlannedServerFault]) -> None:
        """The times of the plan count from `begin`."""

    def begin(self) -> None:
        """The cluster has all its nodes: the storm begins."""
        super()._plan(self.cluster.scenario.plan)
        self._begin_division()

    def perform(self, fault: f.ServerFault) -> None:
        match fault:
            case f.TypeCommand(words):
                # At once, and at a leader: the moment of a division would be over otherwise.
                self._may_be_removed.update(words[1:] if words[:1] == ("LEAVE",) else ())
                self.tell(self.cluster.first_group, words, lambda _: None)
            case _:
                super().perform(fault)

    def fill_disk(self, name: str, *, is_full: bool = True, to_the_brim: bool = False) -> None:
        """A leader that needs the room gives up the dividing members that are away."""
        self._may_be_removed.update(one.name for one in self.cluster.further if is_full)
        super().fill_disk(name, is_full=is_full, to_the_brim=to_the_brim)

    def tell(self, group: Group, words: Sequence[str], then: Callable[[Reply], None]) -> None:
        """Send a command once to the leader of a group, as soon as there is one."""
        leader, scheduler, waiting = self.cluster.leader_of(group), self.cluster.scheduler, [then]
        if leader is None:
            scheduler.after(_AGAIN_US, self.tell, group, words, then)
            return

        def heard(reply: Reply) -> None:
            if waiting:
                waiting.pop()(reply)

        def give_up() -> None:
            hang_up()
            heard(LOST)

        address, request = self.machine(leader.name).client_address, map(str.encode, words)
        hang_up = self.operator.ask([address], tuple(request), lambda _: True, heard, _STAYS)
        scheduler.after(_PATIENCE_US, lambda: give_up() if waiting else None)

    # --- divisions ------------------------------------------------------------------------

    def _begin_division(self) -> None:
        if self.to_divide:
            self.cluster.scheduler.after(
                self.to_divide[0].after_us, self._divide, self.to_divide[0]
            )

    def _divide(self, division: Division) -> None:
        if self._cues is not division.cues:
            self._cues, self._moments = division.cues, Counter()
        named = [self.cluster.further[number] for number in division.nodes]
        group = self.cluster.group_of(named[0])

        def heard(reply: Reply) -> None:
            advice = _ADVICE.search(reply.message) if isinstance(reply, ErrorReply) else None
            again = partial(self.cluster.scheduler.after, _AGAIN_US, self._divide, division)
            if reply == OK:
                del self.to_divide[0]
                self._begin_division()
            elif advice:
                self.tell(group, advice[1].split(), lambda _: again())
            else:
                again()

        words = ("RAFT", "DIVIDE", str(division.first_slot), *[one.name for one in named])
        self.tell(group, words, heard)

    def _reached(self, moment: Moment, machine: ServerMachine) -> None:
        self._moments[moment] += 1
        for cue in self._cues:
            for planned in (
                cue.faults if (cue.moment, cue.nth) == (moment, self._moments[moment]) else ()
            ):
                fault = planned.fault
                if cue.hits_that_node and hasattr(fault, "victim"):
                    fault = against(fault, self.machines.index(machine))
                self.after(planned.at_us, self._say_and_perform, fault)

    # --- nodes that were removed -----------------------------------------------------------

    def _stopped(self, machine: ServerMachine, stop: Stop) -> None:
        if IS_REMOVED not in stop.message:
            self._restart(machine, stop)
        elif machine.name in self._may_be_removed:
            self.to_replace[machine.name], machine.is_gone = None, True
            self._replace(machine, self.cluster.groups)
        else:
            what = f"{machine.name} exits: {stop.message}"
            raise PropertyViolated(HEALTHY_MEMBER, what, node=machine.name)

    def _replace(self, machine: ServerMachine, groups: Sequence[Group]) -> None:
        """The node leaves each group. Then its machine starts empty, with the -join that it had."""

        def heard(reply: Reply) -> None:
            left = groups[1:] if has_left(reply) else groups
            self.cluster.scheduler.after(_AGAIN_US, self._replace, machine, left)

        if groups:
            self.tell(groups[0], ("LEAVE", machine.name), heard)
        else:
            del self.to_replace[machine.name]
            self.cluster.replace_gone(machine, self.cluster.addresses[0])
