"""Fault injection and healing for a cluster of complete servers.

See `leto_sim.nemesis`.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias, assert_never

from leto.kv import KeyValueMachine
from leto.raft.leases import DRIFT_TOLERANCE
from leto.raft.types import Micros
from leto.resp import Reply
from leto.server import ReadMode
from leto.server.world import StopRequested
from leto_sim import faults as f
from leto_sim.faults import ServerFault
from leto_sim.nemesis.interpreter import Link, Undo
from leto_sim.nemesis.nemesis import Nemesis
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine
from leto_sim.systems.servers.disk import DiskQueue, DiskTiming, FreeSpace
from leto_sim.systems.servers.network import StreamConditions
from leto_sim.systems.servers.operator import ServerOperator, is_acknowledged, is_not_rejected
from leto_sim.systems.servers.process import MachineClock, SansIoProcess
from leto_sim.world.time import MS, TRUE_RATE

_ServerOnlyFault: TypeAlias = (
    f.StopServer | f.MoveServer | f.DamageDisk | f.CorruptKey | f.CorruptResults | f.SlowMachine
)
CORRUPTED_KEY: Final = b"changed"
"""The key that the `CorruptKey` fault corrupts on one node."""
_SEVERAL_CHUNKS: Final = 3  # the last chunk may be torn, and the first is always sent
# The drift that leases tolerate even if one clock is fast while another is slow.
_TOLERATED_DRIFT_PPM: Final = int(TRUE_RATE * DRIFT_TOLERANCE / 3)


def corrupt_key_in(store: KeyValueMachine) -> None:
    """Make the change of the `CorruptKey` fault."""
    store.apply((b"HSET", CORRUPTED_KEY, b"field", b"wrong"), store.stamp_ms)


class ServerNemesis(Nemesis[ServerMachine]):
    """The nemesis of server-level runs, which adds faults of disks, processes and connections."""

    def __init__(self, cluster: ServerCluster, operator: ServerOperator) -> None:
        """Schedule the faults of the scenario's plan. `operator` sends administrative commands."""
        super().__init__()
        self.cluster: ServerCluster = cluster
        self.operator: ServerOperator = operator
        self._schedule_plan(cluster.scenario.plan)

    def inject(self, fault: object) -> None:
        """Inject a fault now, or as soon as its victim exists.

        `AdvanceAllClocks` sets every wall clock `by_ms` ahead of the log's time, and then restarts
        the leader.
        """
        if not isinstance(fault, ServerFault):
            raise f.UnsupportedFault(fault, 'level="server"')
        match fault:
            case f.SendCommand(args):
                self._send_command(self.cluster.addresses, *args)
            case f.AdvanceAllClocks(by_ms):
                log_time_ms = self.cluster.reply_checker.latest_timestamp_ms
                # Until an entry is applied the log's time is 0, so use at least the true time.
                unix_ms = max(log_time_ms, MachineClock().unix_ms(self.now_us))
                for machine in self.machines:
                    clock = machine.clock
                    clock.unix_offset_ms += unix_ms + by_ms - clock.unix_ms(self.now_us)
                self.inject(f.StopServer(f.LEADER, 0))
            case f.RemoveNode(victim):  # the machine rejoins as a new node
                self._with_victim(
                    victim, lambda name: self.operator.replace_node(self.machine(name))
                )
            case _:
                if isinstance(fault, _ServerOnlyFault):
                    self._with_victim(fault.victim, partial(self._inject_on_machine, fault))
                else:
                    self._inject_common(fault)

    def _inject_on_machine(self, fault: _ServerOnlyFault, name: str) -> None:
        """Inject a server-level fault into the named machine.

        Setting `may_stop` marks the server's exit as expected. `MoveServer` restarts it with a new
        peer port. `DamageDisk` is retried until the cluster can afford to lose this disk.
        """
        machine = self.machine(name)
        match fault:
            case f.StopServer(_, down_us):
                machine.may_stop, machine.down_us = True, down_us
                if machine.process is not None:
                    machine.process.deliver(StopRequested("the operator wants it"))
            case f.MoveServer(_, down_us):
                if self.operator.move_server(machine):
                    self._crash_and_restart(name, down_us)
            case f.DamageDisk(_, damage, also_crashes):
                if not self.operator.damage_disk(machine, damage):
                    self.after(20 * MS, self.inject, fault)
                elif also_crashes:
                    self._crash_and_restart(name, 0)
            case f.CorruptKey():
                corrupt_key = partial(self._corrupt_key, name)
                args = (b"HSETNX", CORRUPTED_KEY, b"field", b"right")
                self.operator.send_command(
                    self.cluster.addresses, args, is_acknowledged, corrupt_key
                )
            case f.CorruptResults():
                if machine.incarnation and machine.incarnation.user_state_machine:
                    machine.incarnation.user_state_machine.returns_wrong_results = True
                    machine.may_stop = True
            case f.SlowMachine(_, entry_us, for_us):
                machine.entry_us = entry_us
                self.after(for_us, setattr, machine, "entry_us", 0)
            case _:
                assert_never(fault)

    def _throttle_links(self, links: Sequence[Link], bytes_per_second: int) -> Undo:
        hosts = [(self._endpoint(source), self._endpoint(target)) for source, target in links]
        self.cluster.network.throttle(hosts, bytes_per_second)
        return partial(self.cluster.network.throttle, hosts, 0)

    def _reset_connections(self, name: str) -> None:
        for peer in self.endpoint_names:
            self.cluster.network.reset(self.machine(name).host, self._endpoint(peer))

    def _jump_wall_clock(self, name: str, by_ms: int) -> None:
        self.machine(name).clock.unix_offset_ms += by_ms

    def _slow_disk_for(self, name: str, delay_us: Micros, for_us: Micros) -> None:
        if disk_queue := self.machine(name).disk_queue:
            disk_queue.sync_delay_us = delay_us
            self.after(for_us, setattr, disk_queue, "sync_delay_us", 0)

    def _fail_disk_for(self, name: str, down_us: Micros) -> None:
        self.fail_disk(name)
        self.machine(name).down_us = down_us

    def _when_saving(self, name: str, action: Callable[[], None]) -> None:
        if disk_queue := self.machine(name).disk_queue:
            disk_queue.on_rename_or_delete = action

    def _corrupt_key(self, name: str, reply: Reply) -> None:
        """Change `CORRUPTED_KEY` in one node's memory, bypassing the log, once the node has it.

        This is the reply callback of the write that created the key; `reply` is not examined.
        Setting `may_differ` makes the checkers tolerate the divergence.
        """
        if self._has_fault_phase_ended or name not in self._node_names:
            return
        incarnation = self.machine(name).incarnation
        store = incarnation and incarnation.server.status.machine
        if isinstance(store, KeyValueMachine) and store.type_of(0, CORRUPTED_KEY).text == "hash":
            self.cluster.checker_set.safety.may_differ = True
            corrupt_key_in(store)
        else:  # the node does not have the key yet
            self.after(20 * MS, self._corrupt_key, name, reply)

    def resolve_victim(self, victim: f.Victim) -> str | None:
        """Return the victim's name, also for the receiver or sender of a snapshot in transfer."""
        if victim not in {f.RECEIVER, f.SENDER}:
            return super().resolve_victim(victim)
        incarnations = [machine.incarnation for machine in self.machines]
        receivers = [
            incarnation.name
            for incarnation in incarnations
            if incarnation and incarnation.chunks_received >= _SEVERAL_CHUNKS
        ]
        if not receivers:
            return None
        return receivers[0] if victim == f.RECEIVER else super().resolve_victim(f.LEADER)

    def _reserve_clock_fault_if_safe(self, rate: int) -> bool:
        """Return whether a clock may run at `rate`; lease reads tolerate only a small drift."""
        reads_by_lease = self.cluster.scenario.reads is ReadMode.LEASE
        return not reads_by_lease or abs(rate - TRUE_RATE) <= _TOLERATED_DRIFT_PPM

    def stop_faults(self) -> None:
        """Stop injecting faults, and make the network and the disks fast.

        With the slowest disks, every leader might step down because of a hanging write.
        """
        super().stop_faults()
        self.set_speeds(StreamConditions(), DiskTiming())

    def set_speeds(self, conditions: StreamConditions, disk: DiskTiming) -> None:
        """Set the speed of the network, and of all current and future disks."""
        self.cluster.network.conditions, self.cluster.disk_timing = conditions, disk
        for machine in self.machines:
            if machine.disk_queue:
                machine.disk_queue.timing = disk

    @property
    def machines(self) -> Sequence[ServerMachine]:
        return self.cluster.machines

    def process(self, name: str) -> SansIoProcess | None:
        """Return the named node's server process, or None if it is down."""
        return self.machine(name).process

    @property
    def endpoint_names(self) -> Sequence[str]:
        """The names of all nodes and clients, between which links can be cut."""
        return [*super().endpoint_names, *self.cluster.clients]

    def crash(self, name: str, *, with_power: bool = True) -> None:
        """End the named node's process, by a power cut or by killing it, unless it is down."""
        if self.process(name):
            (self.cluster.cut_power if with_power else self.cluster.kill)(self.machine(name))

    def set_clock_rate(self, name: str, rate: int) -> None:
        """Set the speed of the node's monotonic clock; a `rate` of `TRUE_RATE` is true time."""
        machine = self.machine(name)
        machine.clock.set_drift(rate - TRUE_RATE, self.now_us)
        if machine.process:
            machine.process.on_clock_changed()

    def take_snapshot(self, name: str) -> None:
        """Send the named node the command that makes it take a snapshot."""
        self._send_command([self.machine(name).client_address], "SNAPSHOT")

    def fail_disk(self, name: str) -> None:
        """Make the named node's next disk job fail, and allow its server to exit."""
        if disk_queue := self._prepare_disk_failure(name):
            disk_queue.fail()

    def fail_reads(self, name: str, starts: int) -> None:
        """Make the node's disk unreadable now, and for its next `starts` attempts to start."""
        self.machine(name).failing_startup_count += starts
        if disk_queue := self._prepare_disk_failure(name):  # reads of snapshots to send fail too
            disk_queue.cannot_read = True

    def stall_disk(self, name: str, for_us: Micros) -> None:
        """Delay the named node's queued disk jobs by `for_us`."""
        if disk_queue := self.machine(name).disk_queue:
            disk_queue.stall(for_us)

    def set_disk_full(self, name: str, *, is_full: bool, including_reserve: bool) -> None:
        """Fill or free the named node's disk. The server's reserve stays free unless included."""
        free_space = FreeSpace.NONE if including_reserve else FreeSpace.RESERVE
        self.cluster.set_disk_space(self.machine(name), free_space if is_full else FreeSpace.ENOUGH)

    def _prepare_disk_failure(self, name: str) -> DiskQueue | None:
        """Allow the named server to exit, and return its disk queue, or None if it is down."""
        machine = self.machine(name)
        if machine.disk_queue:
            machine.may_stop = True
        return machine.disk_queue

    def _endpoint(self, name: str) -> str:
        """Return the IP address of the named node or client."""
        client = self.cluster.clients.get(name)
        return self.machine(name).host if client is None else client.sockets.host

    def heal_node(self, name: str) -> None:
        """Undo all faults of the named node, and start it if it is down."""
        machine = self.machine(name)
        machine.failing_startup_count = machine.entry_us = machine.down_us = 0
        if machine.disk_queue:
            machine.disk_queue.cannot_read, machine.disk_queue.on_rename_or_delete = False, None
            machine.disk_queue.sync_delay_us = 0
        self.set_clock_rate(name, TRUE_RATE)
        self.slow_down(name, 0)
        self.resume(name)
        self.fill_disk(name, is_full=False)
        # Start it last: it may have exited just now, on learning that its disk had failed.
        if not machine.awaits_old_member_removal:  # otherwise the operator starts it
            self.start(name)

    def transfer_leadership(self, to: str | None = None) -> None:
        """Send RAFT TRANSFER, to pass the leadership to the node `to` or to any follower."""
        self._send_command(
            self.cluster.addresses, "RAFT", "TRANSFER", *(() if to is None else (to,))
        )

    def _send_command(self, addresses: Sequence[str], *args: str) -> None:
        """Send an administrative command until it is not rejected, and ignore the reply."""
        encoded_args = tuple(arg.encode() for arg in args)
        self.operator.send_command(addresses, encoded_args, is_not_rejected, lambda _: None)
