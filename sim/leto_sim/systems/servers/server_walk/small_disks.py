"""The ending in which the servers' own files fill their disks, and the walk frees no space.

A client writes until a disk is full, and later deletes what it has written. That must be enough for
every node to get its space back. Either one disk is much smaller than the others, so that its node
falls far behind, or so many are equally small that the whole cluster rejects writes.
"""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Final

from leto.resp import OK, Reply, Request
from leto_sim.runs.cluster_walk import HEARTBEAT_US
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.world.result import PropertyViolated

RESERVE_IS_KEPT: Final = "a node keeps disk space for its term and vote"
_VALUES_PER_RESERVE: Final = 32
_WRITES_MAX: Final = 60
_REJECTIONS_MAX: Final = 4  # in a row, after which the client gives up
_VOTE_BYTES: Final = 200
_VOTERS_TO_LOSE_ONE: Final = 3


class SmallDisks:
    """The disks of a healthy cluster, and the client that fills them."""

    def __init__(self, system: KeyValueSystem, rng: Random) -> None:
        self._system, self._cluster, self._rng = system, system.cluster, rng
        self._reserve_bytes = system.scenario.limits.disk_reserve_bytes
        self._keys: list[bytes] = []
        self._dead_machine: ServerMachine | None = None

    def fill_and_delete(self) -> None:
        """Fill the disks, delete the data, and require service. Faults come at each stage."""
        rng, system = self._rng, self._system
        machines, leader = self._cluster.machines, self._await_leader()
        followers = [machine for machine in machines if machine is not leader] or machines
        small_machines = rng.choice(([rng.choice(machines)], followers, followers, machines))
        self._limit_capacities(small_machines)
        self._measure_periodically()
        self._fill()
        # A node that is far behind can help to commit only when the data has shrunk.
        if len(small_machines) > 1 and rng.randrange(3):
            self._kill(rng.choice(machines))
        if rng.randrange(3):
            self._restart_all()
        system.execute((b"EXISTS", *self._keys))
        system.execute((b"DEL", *self._keys))
        system.run_until(self._have_all_recovered, "deleting the data does not free all disks")
        self._kill(self._await_leader())
        system.await_progress()

    def _limit_capacities(self, small_machines: Sequence[ServerMachine]) -> None:
        """Leave space for the reserve, the next snapshot, and some more data."""
        rng, machines, reserve_bytes = self._rng, self._cluster.machines, self._reserve_bytes
        used_bytes = max(machine.directory.used_bytes for machine in machines)
        capacity_bytes = 2 * used_bytes + rng.randint(3 * reserve_bytes // 2, 2 * reserve_bytes)
        for machine in small_machines:
            extra_bytes = rng.choice((0, 0, rng.randrange(reserve_bytes // 8)))
            machine.directory.capacity_bytes = capacity_bytes + extra_bytes
            self._cluster.log_event(
                f"the disk of {machine.name} holds {machine.directory.capacity_bytes} bytes"
            )

    def _measure_periodically(self) -> None:
        """Tell the servers their free space, as the runtime does, and check that some is left."""
        self._cluster.measure_disks()
        self._cluster.scheduler.after(HEARTBEAT_US, self._measure_periodically)
        for machine in self._cluster.machines:
            capacity_bytes = machine.directory.capacity_bytes
            if capacity_bytes and machine.directory.used_bytes + _VOTE_BYTES > capacity_bytes:
                explanation = f"{machine.name} has used up its disk of {capacity_bytes} bytes"
                raise PropertyViolated(RESERVE_IS_KEPT, explanation, node=machine.name)

    def _fill(self) -> None:
        """Write new keys until the cluster keeps rejecting them, or there are very many."""
        value, rejection_count = bytes(self._reserve_bytes // _VALUES_PER_RESERVE), 0
        while len(self._keys) < _WRITES_MAX and rejection_count < _REJECTIONS_MAX:
            self._keys.append(b"filler%d" % len(self._keys))
            if self._ask_leader((b"SET", self._keys[-1], value)) == OK:
                rejection_count = 0
                self._cluster.measure_disks()
            else:
                rejection_count += 1
                self._system.run_for(self._rng.randrange(4 * HEARTBEAT_US))

    def _ask_leader(self, request: Request) -> Reply:
        leader = self._await_leader()
        send = partial(self._system.command, request, leader.name)
        return self._system.await_reply(send, f"{leader.name} does not answer")

    def _await_leader(self) -> ServerMachine:
        self._system.run_until(lambda: bool(self._system.leaders()), "no leader is elected")
        return self._system.leaders()[0]

    def _kill(self, machine: ServerMachine) -> None:
        """Kill a server permanently, unless the others might then be unable to elect a leader."""
        configuration = self._system.checkers.configurations.last_committed()
        assert configuration is not None, "the cluster has formed"
        voters = [member for member in configuration.members if member.is_voter]
        can_lose_one = len(voters) >= _VOTERS_TO_LOSE_ONE and all(v.priority for v in voters)
        if can_lose_one and self._dead_machine is None:
            self._dead_machine = machine
            self._cluster.kill(machine)

    def _restart_all(self) -> None:
        for machine in self._living_machines:
            self._cluster.kill(machine)
        for machine in self._living_machines:
            self._cluster.start(machine)

    @property
    def _living_machines(self) -> list[ServerMachine]:
        return [machine for machine in self._cluster.machines if machine is not self._dead_machine]

    def _have_all_recovered(self) -> bool:
        """Return whether all living nodes have applied the log, and have space for more."""
        return self._system.are_nodes_caught_up and all(
            machine.incarnation is not None and machine.incarnation.status.has_disk_space
            for machine in self._living_machines
        )
