"""Whole servers on simulated machines: the first founds the cluster, the others join it."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import attrs

from leto.control_commands import COMMAND_LEVEL
from leto.raft.actions import RoleName
from leto.raft.types import Micros, NodeId
from leto.resp import OK, Reply, Request
from leto.server import Server, Settings, WriteMode
from leto.server.log.machine import LoggedMachine
from leto.server.program import ObjectMachine
from leto.server.world import DiskSpaceMeasured, Port, Stop
from leto_sim.checkers import Checkers
from leto_sim.server_level.disk import DiskQueue, FreeSpace, InjectedDamage, SimulatedDirectory
from leto_sim.server_level.key_comparison import format_snapshot_diff
from leto_sim.server_level.network import StreamNetwork
from leto_sim.server_level.observer import ServerIncarnation
from leto_sim.server_level.old_versions import CommandLevelChecker, rewrite_hello_level
from leto_sim.server_level.process import FactHandler, HostClock, Process, ProcessObserver
from leto_sim.server_level.redis_client import ClientBehaviour, RedisClient, RequestSupplier
from leto_sim.server_level.reply_checker import ReplyChecker
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.server_log import DurableLog, ReferenceKeyValueMachine
from leto_sim.server_level.trace import EventRecorder, FrameRecorder
from leto_sim.server_level.user_machine import ReferenceUserMachine, UserMachine, commands_in
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.trace import DOWN, Journal, StateLabels, format_state_label
from leto_sim.view.recording import Recording
from leto_sim.world.randomness import stream
from leto_sim.world.time import Scheduler

CLIENT_PORT: Final = 5379
OLD_VERSION_NODE: Final = "id2"  # if one is of an earlier release
_GLOBAL_COMMANDS: Final = frozenset({b"ACL", b"CONFIG", b"FLUSHALL", b"FLUSHDB", b"SWAPDB"})


@attrs.define(eq=False)
class ServerMachine:
    """A simulated computer with its disk and its clock, on which one server runs at a time."""

    name: str
    host: str
    clock: HostClock
    join: str | None  # whom its server is told to join
    directory: SimulatedDirectory
    disk: DurableLog
    peer_port: int = 15379  # where its server listens to others from its next start on
    process: Process | None = None
    incarnation: ServerIncarnation | None = None  # that of the process
    incarnation_count: int = 0
    command_level: int = COMMAND_LEVEL  # of the commands that its latest life says it knows
    may_stop: bool = False  # of itself: it was asked to, or its disk has failed
    lost_id: NodeId | None = None  # who lived here before the disk was lost
    is_gone: bool = False  # its disk is lost, and a quorum with it, or given up: it stays down
    awaits_old_member_removal: bool = False  # that one has not left the cluster yet
    entry_us: Micros = 0  # its work for each entry that it applies, beside the scenario's
    starts_to_fail: int = 0  # so many more lives cannot read the disk
    disk_space: FreeSpace = FreeSpace.ENOUGH  # on the disk, whoever runs
    damages: list[InjectedDamage] = attrs.field(factory=list[InjectedDamage])  # of the disk

    @property
    def is_damaged(self) -> bool:
        return any(wound.is_present_in(self.directory) for wound in self.damages)

    @property
    def client_address(self) -> str:
        return f"{self.host}:{CLIENT_PORT}"

    @property
    def peer_address(self) -> str:
        return f"{self.host}:{self.peer_port}"

    @property
    def is_active(self) -> bool:
        runs = self.process is not None and not self.process.processor.is_paused
        return runs and self.incarnation is not None and self.incarnation.has_started

    @property
    def is_leader(self) -> bool:
        return bool(
            self.incarnation
            and self.incarnation.has_started
            and self.incarnation.status.role is RoleName.LEADER
        )

    @property
    def running(self) -> tuple[Process, ServerIncarnation]:
        assert self.process is not None, "asked only while its server runs"
        assert self.incarnation is not None, "a process has a life"
        return self.process, self.incarnation

    @property
    def entries_behind(self) -> int | None:
        """The committed entries that its node has yet to apply; None before it knows a leader."""
        status = (
            self.incarnation.status if self.incarnation and self.incarnation.has_started else None
        )
        return status.commit_index - status.last_applied if status and status.leader else None

    @property
    def disk_queue(self) -> DiskQueue | None:
        return None if self.process is None else self.process.disk_queue

    @property
    def state_label(self) -> str:
        if self.process is None or self.incarnation is None:
            return DOWN
        status = self.incarnation.status if self.incarnation.has_started else None
        return format_state_label(status, self.node_id, is_paused=self.process.processor.is_paused)

    @property
    def node_id(self) -> NodeId | None:
        return self.disk.node_id


class ServerCluster:
    def __init__(
        self,
        scenario: ServerScenario,
        parts: SystemUnderTest | None = None,
        *,
        traced: bool = False,
        reply_checker: ReplyChecker | None = None,
        new_object: Callable[[], LoggedMachine] | None = None,
    ) -> None:
        self.scenario = scenario
        self._system = parts  # without a user's, keys and values are replicated
        self._new_object = new_object  # or an object whose commands programs call
        self.scheduler = Scheduler()
        self.journal = Journal(self.scheduler, self.state_labels, traced=traced)
        self.log_event = self.journal.log_event
        self.checker_set = Checkers()
        # No two commands of a user's machine are equal, so each is its own token.
        self.reply_checker = reply_checker or (
            ReplyChecker() if parts is None else ReplyChecker(commands_in)
        )
        self.reply_checker.clocks = self._clock_readings
        if parts is None:
            fold = partial(ReferenceKeyValueMachine, self.reply_checker.scripts)
            self.checker_set.safety.set_reference(fold, format_diff=format_snapshot_diff)
        else:
            self.checker_set.safety.set_reference(partial(ReferenceUserMachine, parts))
        self.network = StreamNetwork(self.scheduler, scenario.seed, scenario.weather)
        self.disk_timing = scenario.disk
        self.on_stop: Callable[[ServerMachine, Stop], None] = lambda _machine, _stop: None
        self.on_reply: Callable[[Reply], None] = lambda _: None  # that a node sends a client
        self.last_admin_commands: dict[
            Request, tuple[int, Request]
        ] = {}  # with their events, for reports
        self.clients: dict[str, Process] = {}
        self.event_recorder = EventRecorder(self.journal)
        self.latest_unix_ms = 0  # that the log has known: it may go back
        self.machines: list[ServerMachine] = []  # those that are in use
        self.removed: list[ServerMachine] = []  # whose nodes have left, and are to learn it
        self.addresses: list[str] = []  # where clients find the servers, or found those of before
        self._by_name: dict[str, ServerMachine] = {}  # all that have ever been in use
        self._name_by_host: dict[str, str] = {}  # the same ones', by host
        self.command_level_checker = CommandLevelChecker(
            self.machines, self.checker_set.configurations.last_committed
        )
        self.cluster_id: int | None = None  # of all nodes
        self._older_level = scenario.older_level
        all_nodes = ",".join(_address(number) for number in range(1, scenario.nodes + 1))
        for number in range(1, scenario.nodes + 1):
            self._new_machine(
                all_nodes if scenario.joins_all else _address(1) * (number > 1) or None
            )
        for machine in self.machines:
            if scenario.older_level and machine.name == OLD_VERSION_NODE:
                self.scheduler.after(scenario.older_at_us, self.start, machine)
            else:
                self.start(machine)

    def record_reply(self, request: Request, reply: Reply) -> None:
        self.on_reply(reply)
        if reply == OK and request and request[0] in _GLOBAL_COMMANDS:
            self.last_admin_commands[request[:3]] = self.journal.events + 1, request

    def record(self, recording: Recording) -> None:
        self.event_recorder.frame_recorder = FrameRecorder(
            recording, self.journal, self._name_by_host
        )
        clients = {process.sockets.host: name for name, process in self.clients.items()}

        def name_at(host: str) -> str:
            return self._name_by_host.get(host) or clients.get(host, host)

        self.network.on_cut = lambda links: recording.on_links_cut(
            [(name_at(source), name_at(target)) for source, target in links]
        )
        self.network.on_reset = lambda one, other: recording.on_reset(name_at(one), name_at(other))

    @property
    def runs_user_machine(self) -> bool:
        return self._system is not None or self._new_object is not None

    @property
    def leader(self) -> ServerIncarnation | None:
        return leader_among(self.machines)

    def has_shard(self, cluster_id: int) -> bool:
        return cluster_id == self.cluster_id

    def is_leader_at(self, client_address: str) -> bool:
        """Whether the server that clients find there is the leader."""
        leader = self.leader
        return leader is not None and self.machine_of(leader).client_address == client_address

    def _clock_readings(self) -> Sequence[Micros]:
        now = self.scheduler.now
        return [machine.clock.now(now) for machine in self._by_name.values()]

    def node_at(self, client_address: str) -> NodeId | None:
        """Which node clients find there."""
        found = (one.node_id for one in self.machines if one.client_address == client_address)
        return next(found, None)

    def log_times_ms(self) -> Sequence[int]:
        """What time it is by the log, where each node is in it: then keys expire there."""
        lives = [
            machine.incarnation for machine in self.machines if machine.incarnation is not None
        ]
        machines = [life.server.status.machine for life in lives]
        return [machine.stamp_ms + machine.correction_ms for machine in machines]

    def latest_time_ms(self) -> int:
        return max(self.log_times_ms(), default=0)

    @property
    def is_fully_formed(self) -> bool:
        """Whether every machine's server is a voter, found where it is, and nothing is changing."""
        leader = self.leader
        if leader is None or not leader.status.is_ready:
            return False
        committed = leader.status.committed_configuration
        voters = {
            (m.node_id, m.address.rpartition(":")[2]) for m in committed.members if m.is_voter
        }
        everybody = {(machine.node_id, str(machine.peer_port)) for machine in self.machines}
        return committed == leader.status.configuration and voters == everybody

    def name_of(self, node_id: NodeId) -> str:
        names = (one.name for one in self._by_name.values() if one.node_id == node_id)
        return next(names, str(node_id))

    def machine_at(self, host: str) -> ServerMachine | None:
        return self._by_name.get(self._name_by_host.get(host, ""))

    def machine_of(self, life: ServerIncarnation) -> ServerMachine:
        return self._by_name[life.name]

    @property
    def incarnation_count(self) -> int:
        return sum(machine.incarnation_count for machine in self._by_name.values())

    def add_machine(self, join: str) -> ServerMachine:
        machine = self._new_machine(join)
        if self.scenario.joins_all:  # the operator adds it to the one file with the settings
            join = f"{self.machines[0].join},{machine.client_address}"
            for one in self.machines:
                one.join = join
        self.start(machine)
        return machine

    def retire(self, machine: ServerMachine) -> None:
        self.cut_power(machine)
        self.machines.remove(machine)

    def mark_removed(self, machine: ServerMachine) -> None:
        """The machine is not a member any more. Its node runs until it learns that."""
        self.machines.remove(machine)
        self.removed.append(machine)

    def start(self, machine: ServerMachine) -> None:
        if machine.process is not None or machine.is_gone:
            return
        self.network.restore_power(machine.host)
        machine.incarnation_count += 1
        is_old = (
            self._older_level
            and machine.name == OLD_VERSION_NODE
            and machine.incarnation_count == 1
        )
        machine.command_level = self._older_level if is_old else COMMAND_LEVEL
        machine.may_stop = machine.starts_to_fail > 0
        own_machine = None
        if self._system is not None:
            own_machine = UserMachine(machine.name, self._system, self.journal)
        life = self._new_incarnation(machine, own_machine)
        names = (machine.name, machine.incarnation_count)
        rng = stream(self.scenario.seed, "server", *names)
        program = None if own_machine is None else ObjectMachine(own_machine, undoes_errors=False)
        life.server = server = Server(
            self._settings(machine),
            rng,
            life.on_apply,
            program if self._new_object is None else self._new_object(),
            show_answer=None if own_machine else life.reply_comparer.record,
        )
        process = self._new_process(machine.name, machine.host, server, machine.clock, life)
        process.handle_all, process.round_us = server.handle_all, self.scenario.round_us
        rng = stream(self.scenario.seed, "disk", *names)
        process.disk_queue = lane = DiskQueue(
            machine.directory, self.scheduler, rng, self.disk_timing, process.deliver
        )
        lane.cannot_read = machine.starts_to_fail > 0
        machine.starts_to_fail = max(0, machine.starts_to_fail - 1)
        if machine.command_level < COMMAND_LEVEL:
            process.rewrite_output = partial(rewrite_hello_level, machine.command_level)
        self.network.listen(process.sockets, Port.CLIENT, machine.client_address)
        self.network.listen(process.sockets, Port.PEER, machine.peer_address)
        machine.process, machine.incarnation = process, life
        self.log_event(f"{machine.name} starts")
        process.start(machine.directory.listing())
        if machine.disk_space is not FreeSpace.ENOUGH:
            self.set_disk_space(machine, machine.disk_space)

    def upgrade(self) -> None:
        """Restart the node of an earlier release, if there is one, with this release."""
        self._older_level = 0  # that node may not have started yet
        for machine in self.machines:
            if machine.command_level < COMMAND_LEVEL:
                self.kill(machine)
                self.start(machine)

    def kill(self, machine: ServerMachine) -> None:
        process = self._end_incarnation(machine)
        if process is not None:
            process.kill()
            self.log_event(f"{machine.name} is killed")

    def cut_power(self, machine: ServerMachine) -> None:
        process = self._end_incarnation(machine)
        if process is None:
            self.network.cut_power(None, machine.host)
        else:
            process.lose_power()
        machine.directory.cut_power(
            stream(self.scenario.seed, "cut", machine.name, machine.incarnation_count)
        )
        self.log_event(f"{machine.name} loses its power")

    def wipe(self, machine: ServerMachine, join: str) -> None:
        self.cut_power(machine)
        machine.lost_id = machine.node_id
        machine.directory = SimulatedDirectory()
        machine.disk = DurableLog(machine.name, machine.directory)
        machine.damages.clear()
        machine.disk_space = FreeSpace.ENOUGH
        if not self.scenario.joins_all:
            machine.join = join
        self.log_event(f"{machine.name} loses its disk")

    def destroy(self, machine: ServerMachine) -> None:
        """Its disk is never used again. With an empty one it may start, as it was set up at first."""
        self.cut_power(machine)
        if self.scenario.joins_all:
            self.wipe(machine, "")
            self.start(machine)
        machine.is_gone = True

    def replace_destroyed(self, machine: ServerMachine, join: str) -> None:
        self.wipe(machine, join)
        machine.is_gone = False
        self.start(machine)

    def set_disk_space(self, machine: ServerMachine, room: FreeSpace) -> None:
        machine.disk_space = room
        if machine.process is not None and machine.disk_queue is not None:
            machine.disk_queue.free_space = machine.disk_space
            mark = machine.disk.durable_state.snapshot
            snapshot_bytes = 0 if mark is None else mark.size_bytes
            free_bytes = {
                FreeSpace.ENOUGH: 1 << 40,
                # A byte less than what would let it take commands.
                FreeSpace.RESERVE: self.scenario.limits.disk_reserve_bytes + snapshot_bytes - 1,
                FreeSpace.NONE: 0,
            }
            machine.process.deliver(DiskSpaceMeasured(free_bytes[machine.disk_space]))

    def change_peer_port(self, machine: ServerMachine) -> None:
        machine.peer_port += 1
        self.log_event(f"{machine.name} is to be at {machine.peer_address}")

    def run_client(
        self,
        name: str,
        addresses: Sequence[str],
        questions: RequestSupplier,
        manners: ClientBehaviour,
    ) -> RedisClient:
        rng = stream(self.scenario.seed, "client", name)
        client = RedisClient(addresses, questions, rng, manners)
        host = f"10.0.1.{len(self.clients) + 1}"
        self.clients[name] = self._new_process(name, host, client, HostClock(), self.event_recorder)
        self.clients[name].start()
        return client

    def state_labels(self) -> StateLabels:
        return tuple((machine.name, machine.state_label) for machine in self.machines)

    def _new_machine(self, join: str | None) -> ServerMachine:
        number = len(self._by_name)
        name, host = f"id{number + 1}", _host(number + 1)
        clocks = self.scenario.clocks
        clock = attrs.evolve(clocks[number]) if number < len(clocks) else HostClock()
        directory = SimulatedDirectory()
        machine = ServerMachine(name, host, clock, join, directory, DurableLog(name, directory))
        self.machines.append(machine)
        self.addresses.append(machine.client_address)
        self._by_name[name], self._name_by_host[host] = machine, name
        return machine

    def _new_incarnation(
        self, machine: ServerMachine, own_machine: UserMachine | None
    ) -> ServerIncarnation:
        return ServerIncarnation(self, machine, own_machine)

    def _settings(self, machine: ServerMachine) -> Settings:
        host = machine.host if self.scenario.names_hosts else ""
        is_old = (
            machine.command_level < COMMAND_LEVEL
        )  # in what it says, so it must pass nothing on
        return Settings(
            name=machine.name,
            listen=f"{host}:{CLIENT_PORT}",
            peer_bind=f"{host}:{machine.peer_port}",
            join=machine.join,
            reads=self.scenario.reads,
            writes=WriteMode.REFUSE if is_old else self.scenario.writes,
            limits=self.scenario.limits,
            raft=self.scenario.config,
            secret=self.scenario.secret,
        )

    def _new_process(
        self, name: str, host: str, program: FactHandler, clock: HostClock, witness: ProcessObserver
    ) -> Process:
        rng = stream(self.scenario.seed, "process", name)
        return Process(name, host, program, clock, self.scheduler, self.network, witness, rng)

    def on_server_stopped(self, machine: ServerMachine, stop: Stop) -> None:
        self._end_incarnation(machine)
        self.on_stop(machine, stop)

    def _end_incarnation(self, machine: ServerMachine) -> Process | None:
        process, life = machine.process, machine.incarnation
        machine.process = machine.incarnation = None
        if life is not None:
            life.on_ended()
        return process


def leader_among(machines: Sequence[ServerMachine]) -> ServerIncarnation | None:
    leading = [
        one.incarnation for one in machines if one.incarnation and one.is_leader and one.is_active
    ]
    return max(leading, key=lambda life: life.status.current_term, default=None)


def _host(number: int) -> str:
    return f"10.0.0.{number}"


def _address(number: int) -> str:
    return f"{_host(number)}:{CLIENT_PORT}"
