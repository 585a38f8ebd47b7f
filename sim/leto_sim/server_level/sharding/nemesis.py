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
from leto_sim.server_level.nemesis import ServerNemesis
from leto_sim.server_level.operator import REMOVED_MESSAGE, ServerOperator, has_left
from leto_sim.server_level.redis_client import CONNECTION_LOST, ClientBehaviour
from leto_sim.server_level.sharding.cluster import ShardedCluster
from leto_sim.server_level.sharding.ownership import Shard
from leto_sim.server_level.sharding.scenario import with_victim
from leto_sim.server_level.sharding.splits import PhaseFaults, PlannedSplit, SplitPhase
from leto_sim.world.time import MS

SPLIT_REMOVES_NO_NODE: Final = "a division removes no node from the cluster"
_NO_REDIRECTS: Final = ClientBehaviour(follows=False, retry_us=30 * MS)
_RETRY_US: Final = 30 * MS
_REQUEST_TIMEOUT_US: Final = 700 * MS
_ADVICE: Final = pattern(r"send (RAFT ROLE \S+ LEARNER);")


class SplitNemesis(ServerNemesis):
    cluster: ShardedCluster

    def __init__(self, cluster: ShardedCluster, operator: ServerOperator) -> None:
        super().__init__(cluster, operator)
        self.pending_splits = list(cluster.scenario.divisions)
        self.to_replace: dict[str, None] = {}  # machines whose nodes know that they were removed
        self._phase_faults: Sequence[PhaseFaults] = ()
        self._phase_counts = Counter[SplitPhase]()
        self._may_be_removed: set[str] = set()
        self._restart = cluster.on_stop
        cluster.on_split_phase, cluster.on_stop = self._on_split_phase, self._on_stop

    def _schedule_plan(self, plan: Iterable[f.PlannedFault | f.PlannedServerFault]) -> None:
        """The times of the plan count from `start_plan`."""

    def start_plan(self) -> None:
        """The cluster has all its nodes: the storm begins."""
        super()._schedule_plan(self.cluster.scenario.plan)
        self._schedule_next_split()

    def inject(self, fault: f.ServerFault) -> None:
        match fault:
            case f.TypeCommand(words):
                # At once, and at a leader: the moment of a division would be over otherwise.
                self._may_be_removed.update(words[1:] if words[:1] == ("LEAVE",) else ())
                self.send_to_leader(self.cluster.first_shard, words, lambda _: None)
            case _:
                super().inject(fault)

    def fill_disk(self, name: str, *, is_full: bool = True, to_the_brim: bool = False) -> None:
        """A leader that needs the room gives up the dividing members that are away."""
        self._may_be_removed.update(one.name for one in self.cluster.extra_machines if is_full)
        super().fill_disk(name, is_full=is_full, to_the_brim=to_the_brim)

    def send_to_leader(
        self, group: Shard, words: Sequence[str], then: Callable[[Reply], None]
    ) -> None:
        """Send a command once to the leader of a group, as soon as there is one."""
        leader, scheduler, waiting = self.cluster.leader_of(group), self.cluster.scheduler, [then]
        if leader is None:
            scheduler.after(_RETRY_US, self.send_to_leader, group, words, then)
            return

        def heard(reply: Reply) -> None:
            if waiting:
                waiting.pop()(reply)

        def give_up() -> None:
            disconnect()
            heard(CONNECTION_LOST)

        address, request = self.machine(leader.name).client_address, map(str.encode, words)
        disconnect = self.operator.send_command(
            [address], tuple(request), lambda _: True, heard, _NO_REDIRECTS
        )
        scheduler.after(_REQUEST_TIMEOUT_US, lambda: give_up() if waiting else None)

    # --- divisions ------------------------------------------------------------------------

    def _schedule_next_split(self) -> None:
        if self.pending_splits:
            self.cluster.scheduler.after(
                self.pending_splits[0].after_us, self._request_split, self.pending_splits[0]
            )

    def _request_split(self, division: PlannedSplit) -> None:
        if self._phase_faults is not division.cues:
            self._phase_faults, self._phase_counts = division.cues, Counter()
        named = [self.cluster.extra_machines[number] for number in division.nodes]
        group = self.cluster.shard_of(named[0])

        def heard(reply: Reply) -> None:
            advice = _ADVICE.search(reply.message) if isinstance(reply, ErrorReply) else None
            again = partial(self.cluster.scheduler.after, _RETRY_US, self._request_split, division)
            if reply == OK:
                del self.pending_splits[0]
                self._schedule_next_split()
            elif advice:
                self.send_to_leader(group, advice[1].split(), lambda _: again())
            else:
                again()

        words = ("RAFT", "DIVIDE", str(division.first_slot), *[one.name for one in named])
        self.send_to_leader(group, words, heard)

    def _on_split_phase(self, moment: SplitPhase, machine: ServerMachine) -> None:
        self._phase_counts[moment] += 1
        for cue in self._phase_faults:
            for planned in (
                cue.faults if (cue.moment, cue.nth) == (moment, self._phase_counts[moment]) else ()
            ):
                fault = planned.fault
                if cue.hits_that_node and hasattr(fault, "victim"):
                    fault = with_victim(fault, self.machines.index(machine))
                self.after(planned.at_us, self._log_and_inject, fault)

    # --- nodes that were removed -----------------------------------------------------------

    def _on_stop(self, machine: ServerMachine, stop: Stop) -> None:
        if REMOVED_MESSAGE not in stop.message:
            self._restart(machine, stop)
        elif machine.name in self._may_be_removed:
            self.to_replace[machine.name], machine.is_gone = None, True
            self._replace(machine, self.cluster.shards)
        else:
            what = f"{machine.name} exits: {stop.message}"
            raise PropertyViolated(SPLIT_REMOVES_NO_NODE, what, node=machine.name)

    def _replace(self, machine: ServerMachine, groups: Sequence[Shard]) -> None:
        """The node leaves each group. Then its machine starts empty, with the -join that it had."""

        def heard(reply: Reply) -> None:
            left = groups[1:] if has_left(reply) else groups
            self.cluster.scheduler.after(_RETRY_US, self._replace, machine, left)

        if groups:
            self.send_to_leader(groups[0], ("LEAVE", machine.name), heard)
        else:
            del self.to_replace[machine.name]
            self.cluster.replace_destroyed(machine, self.cluster.addresses[0])
