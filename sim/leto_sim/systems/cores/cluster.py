"""A cluster of bare Raft nodes, each on a host that can start, crash and lose its disk.

A trap is a fault that waits for a node to send a certain type of message.
"""

import zlib
from collections.abc import Callable, Sequence
from itertools import count

import attrs

from leto.raft.actions import Action, RoleName
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import SnapshotMark
from leto.raft.events import Event, PeerGone
from leto.raft.messages import Message
from leto.raft.types import NodeId, RequestId
from leto_sim.checkers import Checkers
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.reports.trace import DOWN, Journal, StateLabels, format_state_label
from leto_sim.reports.view.recording import Recording
from leto_sim.runs.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.systems.cores.network import DatagramNetwork, MessageRecorder
from leto_sim.systems.cores.process import CoreProcess, Trap
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.world.durable_log import DurableState
from leto_sim.world.randomness import stream
from leto_sim.world.time import Scheduler

_LEADER = RoleName.LEADER  # an alias, to avoid an enum lookup on a hot path
_NODE_ID_BITS = 64
_NO_TRAP: Trap = ("", lambda: None)
RESTART_DELAY_US = 50_000  # how long a supervisor takes to restart a process


@attrs.define(eq=False)
class CoreHost:
    """A simulated machine: a node's identity, its durable state and its current process."""

    name: str
    node_id: NodeId
    durable_state: DurableState
    process: CoreProcess | None = None
    incarnation: int = 0
    is_gone: bool = False  # wiped or retired: the host never starts again
    is_corrupt: bool = False  # synced data on its disk is damaged
    failing_startup_count: int = 0  # how many more starts fail with a read error

    @property
    def live_process(self) -> CoreProcess | None:
        """The host's process, or None if it has ended (for example after a disk failure)."""
        return None if self.process is None or self.process.has_ended else self.process

    @property
    def state_label(self) -> str:
        """The node's role and term, or that it is down, as a short label for traces."""
        if self.live_process is None:
            return DOWN
        return format_state_label(
            self.live_process.status, self.node_id, is_paused=self.live_process.processor.is_paused
        )


class CoreCluster:
    """The hosts of a node-level run, with their scheduler, network and checkers."""

    def __init__(
        self, scenario: Scenario, parts: SystemUnderTest = REGISTERS, *, traced: bool = False
    ) -> None:
        """Create and start the scenario's nodes.

        `parts` has their state machine and workload, and `traced` enables a readable trace of
        events. If the scenario `breaks_clock_bound`, clocks err more than leases allow, so the
        checkers tolerate stale lease reads.
        """
        self.scenario = scenario
        self.system = parts
        self.seed = scenario.seed
        self.scheduler = Scheduler()
        self.journal = Journal(self.scheduler, self.state_labels, traced=traced)
        self.log_event = self.journal.log_event
        self.checker_set = Checkers(
            trusts_clocks=not scenario.breaks_clock_bound, config=scenario.config
        )
        self.checker_set.safety.set_reference(
            parts.new_machine, parts.workload.header_bytes, parts.notation.states
        )
        self.network = DatagramNetwork(
            self.scheduler, self.seed, scenario.network_conditions, self._deliver
        )
        self.hosts: list[CoreHost] = []
        self.disk_speed = scenario.disk
        self.on_elected: Callable[[CoreProcess], None] = lambda _: None
        self.on_start_refused: Callable[[CoreHost], None] = lambda _: None
        # The last event that any node has handled, with the node and the actions that it returned.
        self.last_turn: tuple[CoreProcess, Event, Sequence[Action]] | None = None
        self._hosts_by_id: dict[NodeId, CoreHost] = {}
        self.muted_nodes: set[NodeId] = set()  # all messages from these nodes are dropped
        # Unlike a cut link, these also lose the messages that are already on their way.
        self.muted_links: set[tuple[NodeId, NodeId]] = set()
        self.traps: dict[NodeId, Trap] = {}
        self.new_request_id: Callable[[], RequestId] = count(1).__next__
        self._node_id_rng = stream(self.seed, "node ids")
        self._bootstrap()

    @property
    def live_processes(self) -> list[CoreProcess]:
        """All processes that have not ended, including paused ones."""
        return [
            process
            for host in self.hosts
            if (process := host.process) is not None and not process.has_ended
        ]

    @property
    def running(self) -> list[CoreProcess]:
        """The live processes that are not paused."""
        return [process for process in self.live_processes if not process.processor.is_paused]

    @property
    def leader(self) -> CoreProcess | None:
        """The running leader with the highest term, if there is one."""
        leader = None
        for host in self.hosts:  # a plain loop, because this is called after most events
            process = host.process
            if (
                process is not None
                and process.status.role is _LEADER
                and not (process.has_ended or process.processor.is_paused)
                and (leader is None or process.status.current_term > leader.status.current_term)
            ):
                leader = process
        return leader

    def process_of(self, node_id: NodeId) -> CoreProcess | None:
        host = self._hosts_by_id.get(node_id)
        return None if host is None else host.live_process

    def host_of(self, node_id: NodeId) -> CoreHost | None:
        return self._hosts_by_id.get(node_id)

    def start(self, host: CoreHost) -> None:
        """Start a host's node from its durable state, unless it is running or its disk fails."""
        if host.live_process is not None or host.is_gone:
            return
        if host.is_corrupt:
            self.log_event(f"{host.name} refuses to start: its synced data is damaged")
            self.checker_set.coverage.record(CoveragePoint.DAMAGE_NOTICED)
            self.on_start_refused(host)
        elif host.failing_startup_count:
            host.failing_startup_count -= 1
            self.log_event(f"{host.name} cannot read its disk")
            self.scheduler.after(RESTART_DELAY_US, self.start, host)
        else:
            self.muted_nodes.discard(host.node_id)
            host.incarnation += 1
            restored = host.durable_state.recover(host.node_id, host.incarnation)
            host.process = CoreProcess(self, host.name, restored, host.durable_state)
            self.log_event(f"{host.name} starts")

    def crash(self, host: CoreHost) -> None:
        """End the host's process as by a power cut.

        Depending on the scenario, the peers are notified that the process has died.
        """
        process, host.process = host.process, None
        if process is not None:
            process.end()
            self.log_event(f"{host.name} crashes")
            if self.scenario.notifies_peers_of_crashes:
                self._notify_peers_of_crash(host)

    def wipe(self, host: CoreHost) -> None:
        """Destroy a host's disk, and never start the host again."""
        self.retire(host)
        self.checker_set.on_disk_lost(host.node_id)
        self.log_event(f"{host.name} loses its disk")

    def retire(self, host: CoreHost) -> None:
        """Crash a host, and never start it again."""
        self.crash(host)
        host.is_gone = True

    def add_blank_host(self, name: str | None = None) -> CoreHost:
        """Create and start a host with an empty disk, whose node is not a member yet."""
        host = self._new_host(name or f"id{len(self.hosts) + 1}", DurableState())
        self.start(host)
        return host

    def fire_trap_if_matched(self, source: NodeId, message: Message) -> None:
        """Trigger the fault that is waiting for `source` to send this type of message, if any."""
        message_type, trigger = self.traps.get(source, _NO_TRAP)
        if type(message).__name__ == message_type:
            del self.traps[source]
            self.scheduler.after(0, trigger)

    def state_labels(self) -> StateLabels:
        return tuple((host.name, host.state_label) for host in self.hosts if not host.is_gone)

    def name_of(self, node_id: NodeId) -> str:
        host = self._hosts_by_id.get(node_id)
        return host.name if host is not None else str(node_id)

    def record(self, recording: Recording) -> None:
        """Record all messages and link cuts in `recording`; call before a traced run starts."""
        self.network.recorder = MessageRecorder(recording, self.journal, self.name_of)
        self.network.on_cut = lambda links: recording.on_links_cut(
            [(self.name_of(source), self.name_of(target)) for source, target in links]
        )

    def _deliver(self, source: NodeId, target: NodeId, message: Message) -> None:
        """Pass a message to the target's process, unless it is down or the message is muted."""
        host = self._hosts_by_id.get(target)
        is_muted = source in self.muted_nodes or (source, target) in self.muted_links
        if host is None or host.process is None or is_muted:
            return
        if self.network.recorder is not None and not host.process.has_ended:
            is_handled_now = not host.process.processor.is_deferring
            self.network.recorder.on_arrival(source, target, message, is_handled_now=is_handled_now)
        host.process.receive(source, message)  # ignored if the process has ended

    def _notify_peers_of_crash(self, crashed: CoreHost) -> None:
        """Schedule `PeerGone` at each reachable host, as if `crashed` had closed its socket.

        A connection ends after its last message, and a refused connection then takes a round trip.
        Stragglers can still arrive later, which must be safe.
        """
        delay_us = 2 * self.scenario.network_conditions.delay_least_us
        for host in self.hosts:
            link = crashed.node_id, host.node_id
            if host is not crashed and link not in self.network.cut_links:
                closed_at = max(self.scheduler.now, self.network.last_arrival_at(link))
                self.scheduler.at(closed_at + delay_us, self._deliver_peer_gone, host, crashed)

    def _deliver_peer_gone(self, host: CoreHost, crashed: CoreHost) -> None:
        """Notify `host` that its peer `crashed` is down, unless that peer has restarted."""
        # A real node confirms the crash by a refused connection, so `crashed` must still be down.
        if host.live_process is not None and crashed.live_process is None:
            host.live_process.deliver(PeerGone(crashed.node_id))

    def _bootstrap(self) -> None:
        """Create and start the initial members, each with the same initial snapshot."""
        scenario, snapshot_content = self.scenario, self.system.new_machine().snapshot()
        node_ids = [self._new_node_id() for _ in range(scenario.nodes)]
        roles = [MemberRole.VOTER] * (scenario.nodes - scenario.learners)
        roles += [MemberRole.LEARNER] * scenario.learners
        priorities = [*scenario.priorities, *[1] * scenario.nodes]
        member_fields = zip(count(1), node_ids, roles, priorities, strict=False)
        members = [
            attrs.evolve(make_member(node_id, f"id{ordinal}", role), priority=priority)
            for ordinal, node_id, role, priority in member_fields
        ]
        initial_snapshot = SnapshotMark(
            configuration=Configuration(tuple(members), lease_us=scenario.lease_us),
            size_bytes=len(snapshot_content),
            checksum=zlib.crc32(snapshot_content),
        )
        for member in members:
            self.start(
                self._new_host(
                    member.name, DurableState(initial_snapshot, snapshot_content), member.node_id
                )
            )

    def _new_host(
        self, name: str, durable_state: DurableState, node_id: NodeId | None = None
    ) -> CoreHost:
        """Create and register a host without starting it. Without `node_id`, draw a random one."""
        host = CoreHost(name, node_id or self._new_node_id(), durable_state)
        self.hosts.append(host)
        self._hosts_by_id[host.node_id] = host
        return host

    def _new_node_id(self) -> NodeId:
        return NodeId(self._node_id_rng.getrandbits(_NODE_ID_BITS))


def make_member(node_id: NodeId, name: str, role: MemberRole = MemberRole.VOTER) -> Member:
    return Member(node_id=node_id, name=name, address=f"{name}:{node_id}", role=role)
