"""The simulated machines of the disaster walk, each of which runs one server.

A restored server continues no other server's log, so the Raft checkers do not observe these.
"""

from collections.abc import Callable, Sequence
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.kv.sharding.changes import HeldSlots
from leto.kv.sharding.shard_map import ShardMap
from leto.raft import Config
from leto.raft.types import Micros
from leto.resp import ErrorReply, Reply, encode_request
from leto.server import Server, Settings, WriteMode, world
from leto.server.log.cluster_view import ClusterView
from leto.server.sharding.restored_log import RestoredLog
from leto_sim.reports.trace import Journal
from leto_sim.systems.servers.disk import DiskQueue, DiskTiming, SimulatedDirectory
from leto_sim.systems.servers.model.connection import (
    Endpoint,
    RawConnection,
    describe_replies,
    words,
)
from leto_sim.systems.servers.network import StreamConditions, StreamNetwork
from leto_sim.systems.servers.process import MachineClock, SansIoProcess
from leto_sim.systems.servers.trace import EventRecorder
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND, Scheduler

NO_REPLY: Final = ErrorReply("UNKNOWN no reply")
_REPLY_TIMEOUT_US: Final = 5 * SECOND
_RAFT_CONFIG: Final = Config(
    heartbeat_interval_us=200 * MS,
    election_timeout_min_us=500 * MS,
    election_timeout_max_us=1_000 * MS,
)


@attrs.frozen(kw_only=True)
class Snapshot:
    """The state of one shard, as `leto backup` would save it."""

    content: bytes
    index: int
    command_level: int
    store_id: int


@attrs.define(eq=False)
class DatacenterMachine:
    """A host with a disk. It remembers the shard of its disk while its server is down."""

    name: str
    host: str
    join: str | None = None
    directory: SimulatedDirectory = attrs.field(factory=SimulatedDirectory)
    process: SansIoProcess | None = None
    server: Server | None = None
    _stopped_shard_id: int = 0

    @property
    def address(self) -> str:
        """The address of the client port."""
        return f"{self.host}:5379"

    @property
    def settings(self) -> Settings:
        """The settings with which the server starts."""
        return Settings(
            name=self.name,
            listen=self.address,
            peer_bind=f"{self.host}:15379",
            join=self.join,
            writes=WriteMode.MOVED,
            protected_mode=False,
            raft=_RAFT_CONFIG,
        )

    @property
    def view(self) -> ClusterView | None:
        """The server's view of its Raft group; None unless it runs and has booted."""
        return None if self.server is None else self.server.status.cluster_view

    @property
    def store(self) -> KeyValueMachine | None:
        """The server's state machine; None unless it runs."""
        return None if self.server is None else self.server.status.store

    @property
    def shard_map(self) -> ShardMap | None:
        """The shard map that the running server has applied, if any."""
        return None if self.store is None else self.store.shard_map

    @property
    def shard_id(self) -> int:
        """The id of the Raft group whose data is on the disk, or 0 if there is none."""
        if self.view is None:
            return self._stopped_shard_id
        return 0 if self.view.own_membership.is_blank else self.view.identity.cluster_id

    @property
    def is_leader(self) -> bool:
        """True if the server leads, and has committed an entry of its term."""
        return self.view is not None and self.view.raft.is_ready

    @property
    def is_answering(self) -> bool:
        """True if the server has read the log of a shard, and is not paused."""
        is_paused = self.process is not None and self.process.processor.is_paused
        return self.view is not None and self.shard_id != 0 and not is_paused

    def stop(self) -> None:
        """Kill the server, if it runs."""
        self._stopped_shard_id = self.shard_id
        if self.process is not None and not self.process.has_ended:
            self.process.kill()
        self.process = self.server = None

    def wipe(self) -> None:
        """Kill the server, and replace its disk with an empty one."""
        self.stop()
        self.directory, self._stopped_shard_id = SimulatedDirectory(), 0


class Datacenter(EventRecorder):
    """All machines and their network. It observes the processes, and records their events."""

    def __init__(self, seed: int, scheduler: Scheduler, journal: Journal) -> None:
        """Create the simulated network, without any machines yet."""
        super().__init__(journal)
        self.machines: list[DatacenterMachine] = []
        self.journal = journal
        self._seed = seed
        self.scheduler = scheduler
        self.network = StreamNetwork(scheduler, seed, StreamConditions())
        self._start_count = 0

    @property
    def running(self) -> Sequence[DatacenterMachine]:
        """The machines whose servers run."""
        return [machine for machine in self.machines if machine.server is not None]

    def machines_of(self, shard_id: int) -> Sequence[DatacenterMachine]:
        """Return the machines, running or not, whose disks belong to a shard."""
        return [machine for machine in self.machines if machine.shard_id == shard_id]

    def add_machine(self, join: str | None = None) -> DatacenterMachine:
        """Add a machine with an empty disk, without starting it."""
        number = len(self.machines) + 1
        self.machines.append(DatacenterMachine(f"id{number}", f"10.0.0.{number}", join))
        return self.machines[-1]

    def start(self, machine: DatacenterMachine) -> None:
        """Start a server process on the machine, with its disk and its ports, unless one runs."""
        if machine.server is not None:
            return
        self.journal.log_event(f"{machine.name} starts")
        self._start_count += 1
        start_rng, network = stream(self._seed, "start", self._start_count), self.network
        settings, scheduler = machine.settings, self.scheduler
        machine.server = server = Server(settings, start_rng)
        machine.process = process = SansIoProcess(
            machine.name, machine.host, server, MachineClock(), scheduler, network, self, start_rng
        )
        process.disk_queue = DiskQueue(
            machine.directory, scheduler, start_rng, DiskTiming(), process.deliver
        )
        network.listen(process.sockets, world.Port.CLIENT, machine.address)
        network.listen(process.sockets, world.Port.PEER, str(settings.peer_bind_address))
        process.start(machine.directory.listing())

    def on_stop(self, process: SansIoProcess, _stop: world.Stop) -> None:
        """Note that a server has exited by itself, for example because it was removed."""
        super().on_stop(process, _stop)
        next(machine for machine in self.machines if machine.process is process).stop()

    def restore(
        self, machine: DatacenterMachine, snapshot: Snapshot, held_slots: HeldSlots | None
    ) -> None:
        """Do what `leto restore` does to the machine's disk, and start its server.

        `held_slots` are the hash slots that the node serves only after RAFT MEET or RAFT SERVE;
        with None, it serves those of the snapshot at once.
        """
        machine.wipe()
        machine.join = None
        log = RestoredLog(
            index=snapshot.index,
            command_level=snapshot.command_level,
            held=held_slots,
            store_id=snapshot.store_id,
        )
        self.journal.log_event(f"{machine.name} is restored: entry {snapshot.index}, {held_slots}")
        rng = stream(self._seed, "restore", self._start_count)
        unix_ms = MachineClock().unix_ms(self.scheduler.now)
        for operation in log.create([snapshot.content], machine.settings, rng, unix_ms):
            machine.directory.perform(operation)
        self.start(machine)

    def cut_links(self, side: Sequence[DatacenterMachine], for_us: Micros, *, resets: bool) -> None:
        """Separate some machines from the others for a while, and perhaps end connections."""
        names = ", ".join(machine.name for machine in side)
        self.journal.log_event(f"the links of {names} are cut{' and reset' * resets}")
        others = [machine for machine in self.machines if machine not in side]
        pairs = [(inside.host, outside.host) for inside in side for outside in others]
        links = [*pairs, *[pair[::-1] for pair in pairs]]
        self.network.cut(links)
        self.scheduler.after(for_us, self.network.restore, links)
        for pair in pairs if resets else ():
            self.network.reset(*pair)

    def run_until(self, is_done: Callable[[], object], timeout_us: Micros) -> bool:
        """Run the simulation until `is_done()` or the timeout; return whether it is done."""
        deadline = self.scheduler.now + timeout_us
        self.scheduler.at(deadline, lambda: None)
        while not is_done() and self.scheduler.now < deadline:
            self.scheduler.step()
        return bool(is_done())

    def run_for(self, duration_us: Micros) -> None:
        """Run the simulation for a while."""
        self.run_until(lambda: False, duration_us)

    def execute(
        self, address: str, command: str, *, give_up_if: Callable[[], object] = lambda: False
    ) -> Reply:
        """Send a command over a new connection, and wait for its reply; or return `NO_REPLY`."""
        replies, request = list[Reply](), words(command)
        connection = RawConnection(self, Endpoint(address, address), replies.append)
        connection.write(encode_request(request))
        show_result = connection.show([request])
        self.run_until(lambda: replies or connection.is_closed or give_up_if(), _REPLY_TIMEOUT_US)
        connection.close(abort=True)
        show_result(describe_replies(replies) if replies else None)
        reply = replies[0] if replies else NO_REPLY
        self.journal.log_event(f"to {address}: {command}: {reply!r}")
        return reply
