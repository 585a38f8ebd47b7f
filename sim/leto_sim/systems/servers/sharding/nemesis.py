"""The nemesis that requests shard splits, and injects faults at specific phases of each.

The extra machines are those that the splits move to new shards.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from re import compile as pattern
from typing import Final

from leto.resp import OK, ErrorReply, Reply
from leto.server.world import Stop
from leto_sim import faults as f
from leto_sim.systems.servers.clients.redis_client import CONNECTION_LOST, ClientBehaviour
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.nemesis import ServerNemesis
from leto_sim.systems.servers.operator import REMOVED_MESSAGE, ServerOperator, confirms_leave
from leto_sim.systems.servers.sharding.cluster import ShardedCluster
from leto_sim.systems.servers.sharding.ownership import Shard
from leto_sim.systems.servers.sharding.scenario import with_victim
from leto_sim.systems.servers.sharding.splits import PhaseFaults, PlannedSplit, SplitPhase
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS

SPLIT_REMOVES_NO_NODE: Final = "a split removes no node from the cluster"
_NO_REDIRECTS: Final = ClientBehaviour(follows=False, retry_us=30 * MS)
_RETRY_US: Final = 30 * MS
_REQUEST_TIMEOUT_US: Final = 700 * MS
_SUGGESTED_COMMAND_PATTERN: Final = pattern(r"send (RAFT ROLE \S+ LEARNER);")


class SplitNemesis(ServerNemesis):
    """A server nemesis that also performs the scenario's splits, and replaces removed nodes."""

    cluster: ShardedCluster

    def __init__(self, cluster: ShardedCluster, operator: ServerOperator) -> None:
        """Set up the planned splits, and subscribe to split phases and exits.

        `_phase_faults` has the faults of the current split, and `_phase_counts` how often each of
        its phases has been reached. `_may_be_removed` names the nodes whose removal a fault would
        explain.
        """
        super().__init__(cluster, operator)
        self.pending_splits = list(cluster.scenario.planned_splits)
        self.to_replace: dict[str, None] = {}  # machines that exited after being removed
        self._phase_faults: Sequence[PhaseFaults] = ()
        self._phase_counts = Counter[SplitPhase]()
        self._may_be_removed: set[str] = set()
        self._previous_on_stop = cluster.on_stop
        cluster.on_split_phase, cluster.on_stop = self._on_split_phase, self._on_stop

    def _schedule_plan(self, plan: Iterable[f.PlannedFault | f.PlannedServerFault]) -> None:
        """Do nothing: `start_plan` schedules the faults later, once all nodes have joined."""

    def start_plan(self) -> None:
        """Start the fault plan and the splits. Call this once all nodes have joined."""
        super()._schedule_plan(self.cluster.scenario.plan)
        self._schedule_next_split()

    def inject(self, fault: object) -> None:
        """Inject a fault. An administrative command goes straight to the first shard's leader."""
        match fault:
            case f.SendCommand(args):
                # Send it directly to the leader, or it would arrive after the split phase has
                # ended.
                self._may_be_removed.update(args[1:] if args[:1] == ("LEAVE",) else ())
                self.send_to_leader(self.cluster.first_shard, args, lambda _: None)
            case _:
                super().inject(fault)

    def set_disk_full(self, name: str, *, is_full: bool, including_reserve: bool) -> None:
        """Fill a disk, and allow the extra machines to be removed from now on.

        A leader that needs disk space drops the splitting members that are unreachable.
        """
        self._may_be_removed.update(
            machine.name for machine in self.cluster.extra_machines if is_full
        )
        super().set_disk_full(name, is_full=is_full, including_reserve=including_reserve)

    def send_to_leader(
        self, shard: Shard, args: Sequence[str], on_result: Callable[[Reply], None]
    ) -> None:
        """Send a command once to a shard's leader, as soon as there is one.

        `on_result` gets the reply, or `CONNECTION_LOST` after a timeout.
        """
        leader, scheduler, pending_callbacks = (
            self.cluster.leader_of(shard),
            self.cluster.scheduler,
            [on_result],
        )
        if leader is None:
            scheduler.after(_RETRY_US, self.send_to_leader, shard, args, on_result)
            return

        def on_reply(reply: Reply) -> None:
            """Call `on_result` with the first reply or timeout, and ignore any later one."""
            if pending_callbacks:
                pending_callbacks.pop()(reply)

        def give_up() -> None:
            """Cancel the command, and report a lost connection as its reply."""
            disconnect()
            on_reply(CONNECTION_LOST)

        address, request = self.machine(leader.name).client_address, map(str.encode, args)
        disconnect = self.operator.send_command(
            [address], tuple(request), lambda _: True, on_reply, _NO_REDIRECTS
        )
        scheduler.after(_REQUEST_TIMEOUT_US, lambda: give_up() if pending_callbacks else None)

    # --- Splits ---

    def _schedule_next_split(self) -> None:
        """Schedule the request for the next planned split, if one is left."""
        if self.pending_splits:
            self.cluster.scheduler.after(
                self.pending_splits[0].after_us, self._request_split, self.pending_splits[0]
            )

    def _request_split(self, split: PlannedSplit) -> None:
        """Request a split, and retry until it succeeds.

        The split's `cues` are the faults that its phases trigger. If an error reply suggests a
        command that makes a node a learner, send that first.
        """
        if self._phase_faults is not split.cues:
            self._phase_faults, self._phase_counts = split.cues, Counter()
        machines = [self.cluster.extra_machines[index] for index in split.nodes]
        shard = self.cluster.shard_of(machines[0])

        def on_reply(reply: Reply) -> None:
            """Go on to the next split after OK; else follow any advice in the error, and retry."""
            advice = (
                _SUGGESTED_COMMAND_PATTERN.search(reply.message)
                if isinstance(reply, ErrorReply)
                else None
            )
            retry = partial(self.cluster.scheduler.after, _RETRY_US, self._request_split, split)
            if reply == OK:
                del self.pending_splits[0]
                self._schedule_next_split()
            elif advice:
                self.send_to_leader(shard, advice[1].split(), lambda _: retry())
            else:
                retry()

        args = ("RAFT", "DIVIDE", str(split.first_slot), *[machine.name for machine in machines])
        self.send_to_leader(shard, args, on_reply)

    def _on_split_phase(self, phase: SplitPhase, machine: ServerMachine) -> None:
        """Schedule the faults that were planned for this occurrence of a split phase.

        A group of faults is triggered the `nth` time that any node reaches the phase `moment`. With
        `hits_that_node`, their victim is that node's `machine`.
        """
        self._phase_counts[phase] += 1
        for phase_faults in self._phase_faults:
            for planned in (
                phase_faults.faults
                if (phase_faults.moment, phase_faults.nth) == (phase, self._phase_counts[phase])
                else ()
            ):
                fault = planned.fault
                if phase_faults.hits_that_node and hasattr(fault, "victim"):
                    fault = with_victim(fault, self.machines.index(machine))
                self.after(planned.at_us, self.log_and_inject, fault)

    # --- Removed nodes ---

    def _on_stop(self, machine: ServerMachine, stop: Stop) -> None:
        """Restart a server that has exited, or replace it if it was removed from the cluster.

        Fail the run if no injected fault explains the removal.
        """
        is_expected = machine.needs_repair or self.operator.is_removing(machine)
        if is_expected or REMOVED_MESSAGE not in stop.message:
            self._previous_on_stop(machine, stop)
        elif machine.name in self._may_be_removed:
            self.to_replace[machine.name], machine.is_gone = None, True
            self._replace(machine, self.cluster.shards)
        else:
            message = f"{machine.name} exits: {stop.message}"
            raise PropertyViolated(SPLIT_REMOVES_NO_NODE, message, node=machine.name)

    def _replace(self, machine: ServerMachine, shards: Sequence[Shard]) -> None:
        """Send LEAVE for the node to each of `shards` in turn, then restart its machine empty."""

        def on_reply(reply: Reply) -> None:
            """Continue with the next shard if this one has confirmed the LEAVE; else repeat it."""
            remaining_shards = shards[1:] if confirms_leave(reply) else shards
            self.cluster.scheduler.after(_RETRY_US, self._replace, machine, remaining_shards)

        if shards:
            self.send_to_leader(shards[0], ("LEAVE", machine.name), on_reply)
        else:
            del self.to_replace[machine.name]
            self.cluster.replace_destroyed(machine, self.cluster.addresses[0])
