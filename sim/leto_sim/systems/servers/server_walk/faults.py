"""The faults and operator commands of the walks over servers."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final, TypeVar

from leto_sim import faults
from leto_sim.runs.cluster_system import SlowChecks
from leto_sim.runs.cluster_walk import HEARTBEAT_US, ClusterWalk
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import action
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.server_walk.bootstrap import bootstrap_without_last_node
from leto_sim.systems.servers.server_walk.operator import RecklessOperator
from leto_sim.systems.servers.server_walk.stray_server import draw_stray_settings
from leto_sim.systems.servers.server_walk.turns import TurnRecorder
from leto_sim.systems.servers.system import ServerSystem
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND

_EVENTS_PER_STEP_MAX: Final = 30
_MACHINES_MAX: Final = 5
_PROGRESS_TIMEOUT_US: Final = 30 * SECOND  # a hundred election timeouts
SystemT = TypeVar("SystemT", bound=ServerSystem)


def create_servers(
    kind: Callable[..., SystemT],
    settings: ServerScenario,
    walk: WalkScenario,
    under_test: SystemUnderTest,
    *,
    traced: bool,
) -> SystemT:
    """Create a system for a walk: with a reckless operator, and mostly without the slow checks."""
    waits_for_memory = bool(walk.option("waits_for_memory"))
    system = kind(
        settings,
        under_test,
        traced=traced,
        slow_checks=SlowChecks(busy_memory=False, healthy_cluster=waits_for_memory),
        operator_kind=RecklessOperator,
    )
    system.progress_timeout_us = _PROGRESS_TIMEOUT_US
    return system


class ServerClusterWalk(ClusterWalk):
    """The base class of the walks over servers, with the operator's actions and the faults.

    The seed selects a mode: a calm walk has no faults; one that loses data destroys disks, and
    changes the membership only when that is safe; a reckless one changes it at any time.
    """

    system: ServerSystem
    turns_per_step_max = _EVENTS_PER_STEP_MAX
    stop_chances = (0.1, 0.5)
    duration_heartbeats = (1, 5, 15, 30)
    node_counts = (1, 2, *[3] * 9, 4)
    step_counts = (40, 80, 120)
    favourite_counts = (0, 1, 2, 3)

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        """Attach to the simulated cluster of `run`, and read the walk's mode from the scenario.

        A calm walk has no faults. One that loses data destroys disks. A reckless one changes the
        membership at any time; it is the default unless a node runs an older release
        (`older_level`) or shard splits are planned.
        """
        super().__init__(scenario, system, traced=traced)
        run = self.system
        assert isinstance(run.server_operator, RecklessOperator), "see `create_servers`"
        self._cluster, self._operator = run.cluster, run.server_operator
        self._turn_recorder = self._cluster.event_recorder = TurnRecorder(self.journal)
        self._has_had_outage = False
        self._may_destroy_disks = bool(scenario.option("loses_data"))
        # No node may join or leave while only a quorum is healed, which needs a careful operator.
        # Newer commands are rightly rejected until an upgraded node is back.
        run.heals_quorum_first = (
            self._may_destroy_disks
            and not run.scenario.older_level
            and bool(stream(scenario.seed, "quorum first").randrange(2))
        )
        # A node of an older release and a new shard need a membership that the simulator controls.
        needs_stable_members = (
            run.cluster.scenario.older_level or run.cluster.scenario.planned_splits
        )
        self._may_change_members_freely = not (
            self._is_fault_free or self._may_destroy_disks or needs_stable_members
        )

    def start(self) -> None:
        """Wait until all nodes have joined, and enable leader leases if the scenario has them.

        With the option `starts_unformed`, a walk that may change the membership at any time (a
        reckless one) skips the wait, so that faults hit the cluster while it forms.
        """
        if self.scenario.option("bootstraps_without_last"):
            bootstrap_without_last_node(self.system, self._operator)
        if not (self.scenario.option("starts_unformed") and self._may_change_members_freely):
            self.system.form_cluster()
        if lease_us := self.scenario.option("lease_us"):
            for leader in self.system.leaders():
                self._operator.send(leader, f"RAFT LEASE {lease_us // MS}")

    def _run_next_turn(self) -> frozenset[object]:
        event_count_before = self.journal.events
        for _ in range(_EVENTS_PER_STEP_MAX):  # many calls are timers that were postponed
            self.scheduler.step()
            if self.journal.events != event_count_before:
                break
        return self._turn_recorder.last_signature

    # --- Choosing machines ---

    def _choose_victim(self, rng: Random) -> ServerMachine:
        """Choose the machine that was active last, a leader, or any machine."""
        machines = self._cluster.machines
        last_active = [
            machine for machine in machines if machine.name == self._turn_recorder.last_process
        ]
        return rng.choice(
            rng.choice((last_active, last_active, self.system.leaders(), machines)) or machines
        )

    def _choose_victim_index(self, rng: Random) -> int:
        return self._cluster.machines.index(self._choose_victim(rng))

    def _choose_server(self, rng: Random) -> ServerMachine:
        """Choose a machine for a request: a leader, or any that runs."""
        machines = self._cluster.machines
        running = [machine for machine in machines if machine.process is not None]
        return rng.choice(rng.choice((self.system.leaders(), running, running)) or machines)

    # --- The operator ---

    def _send_admin_command(self, rng: Random, command: str) -> None:
        """Send an administrative command to a random server, unless the walk has no faults."""
        if not self._is_fault_free:
            self._operator.send(self._choose_server(rng), command)

    @action(share=0.25)
    def send_mistaken_command(self, rng: Random) -> None:
        """Send an administrative command with a wrong name, id or address. It must be rejected."""
        self._operator.send_mistake(rng, self._choose_server(rng), self._choose_victim(rng))

    @action(share=0.3)
    def monitor(self, rng: Random) -> None:
        """Ask a server for its state, as monitoring does, preferably one that needs a repair."""
        damaged_machines = [machine for machine in self._cluster.machines if machine.needs_repair]
        machine = rng.choice(damaged_machines or [self._choose_victim(rng)])
        self._operator.send(machine, rng.choice(("INFO", "INFO health", "INFO raft")))

    @action(share=0.3)
    def snapshot(self, rng: Random) -> None:
        """Tell a random server to take a snapshot."""
        self._operator.send(self._choose_victim(rng), "SNAPSHOT")

    @action(share=0.4, weight=1.5)
    def transfer(self, rng: Random) -> None:
        """Request a leadership transfer to a random node, or to one that the leader chooses.

        Half of the time, the leadership is then transferred back, as after maintenance.
        """
        if self._is_fault_free:
            return
        former_leaders = self.system.leaders() if rng.randrange(2) else ()

        def transfer_back(_replies: object) -> None:
            for former_leader in former_leaders:
                for leader in self.system.leaders():
                    self._operator.send(leader, f"RAFT TRANSFER {former_leader.name}")

        target = rng.choice((self._choose_victim(rng).name, ""))
        self._operator.send(
            self._choose_server(rng), f"RAFT TRANSFER {target}", on_replies=transfer_back
        )

    @action(share=0.2)
    def change_role(self, rng: Random) -> None:
        """Make a random node a voter or a learner, or change its election priority.

        Do so only in a walk that may change the membership at any time (a reckless one).

        The priority is never 0. The manual warns that this can leave two voters without a leader
        for ever, and later steps may remove or demote all other nodes.
        """
        name, priority = self._choose_victim(rng).name, rng.randint(1, 3)
        changes = (f"ROLE {name} VOTER", f"ROLE {name} LEARNER", f"PRIORITY {name} {priority}")
        if self._may_change_members_freely:
            self._send_admin_command(rng, f"RAFT {rng.choice(changes)}")

    @action(share=0.25, weight=0.5)
    def remove_node(self, rng: Random) -> None:
        """Remove a random node from the cluster, if the walk's mode allows membership changes.

        A walk that may lose data injects a safe removal or the loss of a disk. A reckless walk
        sends LEAVE at once, without regard to the quorum.
        """
        if self._may_destroy_disks:
            self._inject_at_victim(rng, rng.choice((faults.RemoveNode, faults.LoseDisk)))
        elif self._may_change_members_freely:
            self._operator.remove(self._choose_victim(rng), self._choose_server(rng))

    @action(share=0.15, weight=0.5)
    def add_node(self, rng: Random) -> None:
        """Start a new node that joins the cluster, if the walk's mode allows membership changes."""
        if self._may_destroy_disks:
            self._inject_fault(faults.AddNode())
        elif len(self._cluster.machines) < _MACHINES_MAX and self._may_change_members_freely:
            addresses = self._cluster.addresses
            self._cluster.add_machine(",".join(rng.sample(addresses, len(addresses))))

    @action(share=0.4, weight=0.5)
    def move_node(self, rng: Random) -> None:
        """Restart a random server at a new address, in walks that may lose data."""
        if self._may_destroy_disks:
            self._inject_at_victim(rng, faults.MoveServer, self._draw_downtime_us(rng))

    @action(share=0.5)
    def move_to_new_host(self, rng: Random) -> None:
        """Restart a random server at a new IP address without JOIN, in walks that may lose data."""
        if self._may_destroy_disks and not self._is_fault_free:
            self._operator.move_to_new_host(self._choose_victim(rng))

    @action(share=0.2)
    def start_stray_server(self, rng: Random) -> None:
        """Crash a random server, and run a misconfigured one at its address until it restarts.

        Not with shards: `disaster-walk` covers other clusters next to them.
        """
        victim, cluster = self._choose_victim(rng), self._cluster
        if self._is_fault_free or victim.process is None or cluster.scenario.planned_splits:
            return
        self._inject_fault(faults.Kill(cluster.machines.index(victim), self._draw_duration_us(rng)))
        self._turn_recorder.expected_errors += ("TWO CLUSTERS",)
        cluster.start_stray_server(victim, draw_stray_settings(rng, cluster, victim))
        self.wait(rng)

    @action(share=0.5, weight=0.5)
    def lose_quorum(self, rng: Random) -> None:
        """Destroy a quorum permanently, in walks that may lose data.

        The operator then sends RAFT RECOVER to the survivors. A node of an older release must not
        be the only one: it runs the current code, and would raise the log's command level.
        """
        count = len(self._cluster.machines)
        if self._may_destroy_disks and not self._cluster.scenario.older_level:
            victims = tuple(rng.sample(range(count), count))
            self._inject_fault(faults.LoseQuorum(victims, best_first=bool(rng.randrange(2))))

    @action(share=0.1, weight=0.5)
    def recover_needlessly(self, rng: Random) -> None:
        """Send RAFT RECOVER to a node that still has a leader, and so must reject it."""
        if self._may_destroy_disks:
            self._inject_at_victim(rng, faults.AttemptNeedlessRecovery)

    # --- Faults ---

    @action(share=0.4)
    def isolate(self, rng: Random) -> None:
        """Cut one machine off and reset its links, as after a long outage.

        What was under way is lost, so the node may need a snapshot while it still has its clients.
        """
        victim = self._cluster.machines.index(self._choose_victim(rng))
        self._inject_fault(
            faults.Isolate(victim, faults.Direction.BOTH, self._draw_duration_us(rng))
        )
        self._inject_fault(faults.ResetConnections(victim))

    @action(share=0.4)
    def outlast_timeouts(self, rng: Random) -> None:
        """Cut a busy machine off or stall its disk, and wait for longer than requests may take.

        Other faults end before most timeouts do. This takes many turns, so a walk does it only
        once, and only with a short reply timeout. It heals the cluster first, so that the requests
        get under way.
        """
        reply_timeout_us = self.scenario.option("server.reply_within_us")
        if self._is_fault_free or self._has_had_outage or not reply_timeout_us:
            return
        self._has_had_outage = True
        self.heal(rng)
        self.system.run_for(rng.choice((1, 8)) * HEARTBEAT_US)
        victim = rng.choice(self._cluster.machines)
        for_us = reply_timeout_us + rng.choice((12, 26)) * HEARTBEAT_US
        index = self._cluster.machines.index(victim)
        outages: Sequence[faults.ServerFault] = (
            faults.Isolate(index, faults.Direction.BOTH, for_us),
            faults.Isolate(index, faults.Direction.FROM_IT, for_us),
            faults.StallDisk(index, for_us),
        )
        self._keep_busy(rng, victim)
        self.system.run_for(rng.randrange(5 * MS))
        self._inject_fault(rng.choices(outages, weights=(2, 1, 1))[0])
        self.system.run_for(for_us - MS)
        if rng.randrange(2):
            self._inject_fault(faults.ResetConnections(index))
        self._keep_busy(rng, victim)

    def _keep_busy(self, rng: Random, machine: ServerMachine) -> None:
        """Make sure that `machine` gets requests for a while. Programs send theirs all the time."""

    @action(share=0.15)
    def slow_machine(self, rng: Random) -> None:
        """Let a random server take a long time to apply each entry."""
        entry_us = rng.choice((MS, 10 * MS))
        self._inject_at_victim(rng, faults.SlowMachine, entry_us, self._draw_duration_us(rng))

    @action(share=0.4, weight=2)
    def reset_connections(self, rng: Random) -> None:
        """Reset the connections between a random server and the others."""
        self._inject_at_victim(rng, faults.ResetConnections)

    @action(share=0.15, weight=0.7)
    def shut_down(self, rng: Random) -> None:
        """Stop a random server gracefully, and restart it at once (after a downtime of 0)."""
        self._inject_at_victim(rng, faults.StopServer, 0)

    @action(share=0.4, weight=1.5)
    def delete_file(self, rng: Random) -> None:
        """Delete a segment or the snapshot of a random server, in walks with automatic repair."""
        if self._cluster.scenario.repairs and not self._is_fault_free:
            self._operator.delete_file(self._choose_victim(rng), self._draw_duration_us(rng))

    @action(share=0.5, weight=1.5)
    def disturb_repair(self, rng: Random) -> None:
        """Crash a server whose data is damaged or being repaired, or hang or damage its disk."""
        machines = self._cluster.machines
        victims = [index for index, machine in enumerate(machines) if machine.needs_repair]
        if victims and self._cluster.scenario.repairs:
            victim = rng.choice(victims)
            disturbances: Sequence[faults.ServerFault] = (
                faults.Kill(victim, 1),
                faults.CutPower(victim, 1),
                faults.CutPowerWhileSaving(victim, 1),
                faults.StallDisk(victim, self._draw_duration_us(rng)),
                faults.DamageDisk(victim, faults.DiskDamage.FLIPPED, dies=False),
            )
            self._inject_fault(rng.choices(disturbances, weights=(2, 2, 2, 2, 1))[0])

    @action(share=0.8, weight=2)
    def damage_disk(self, rng: Random) -> None:
        """Corrupt the stored data of a random server, in walks that may lose data."""
        if self._may_destroy_disks:
            damage = rng.choice([*faults.DiskDamage])
            self._inject_at_victim(rng, faults.DamageDisk, damage, bool(rng.randrange(2)))

    @action(share=1)
    def set_clock(self, rng: Random) -> None:
        """Make the wall clock of one machine or of all of them jump, if the walk allows it."""
        if self.scenario.option("has_bad_clocks"):
            by_ms = rng.choice((-1, 1)) * rng.choice((100, 5_000, 60_000))
            if rng.randrange(3):
                self._inject_at_victim(rng, faults.JumpClock, by_ms)
            else:  # their common time server was wrong
                for index in range(len(self._cluster.machines)):
                    self._inject_fault(faults.JumpClock(index, by_ms))

    @action(share=0.6, weight=1.5)
    def heal(self, _rng: Random) -> None:
        """End all faults now. Under load, too little time passes for them to end by themselves."""
        self.journal.log_event("all faults end")
        self._nemesis.heal()
