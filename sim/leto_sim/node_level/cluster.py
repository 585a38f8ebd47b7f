"""A cluster of nodes on simulated machines, which start, crash and lose their disks."""

import zlib
from itertools import count
from typing import TYPE_CHECKING

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import SnapshotMark
from leto.raft.events import PeerGone
from leto.raft.messages import Message
from leto.raft.types import NodeId, RequestId
from leto_sim.checkers import Checkers
from leto_sim.checkers.situations import Situation
from leto_sim.node_level.network import Datagrams, Mail
from leto_sim.node_level.process import Process, Trap
from leto_sim.node_level.scenario import Scenario
from leto_sim.parts import REGISTERS, Parts
from leto_sim.trace import DOWN, Journal, Lanes, describe_standing
from leto_sim.view.recording import Recording
from leto_sim.world.log_on_disk import Platter
from leto_sim.world.randomness import stream
from leto_sim.world.time import Scheduler

if TYPE_CHECKING:
    from collections.abc import Callable

_LEADER = RoleName.LEADER  # looked up once: the nemesis asks who leads very often
_NODE_ID_BITS = 64
_NO_TRAP: Trap = ("", lambda: None)
START_AGAIN_US = 50_000  # until whatever looks after a process starts it again


@attrs.define(eq=False)
class Host:
    name: str
    node_id: NodeId
    platter: Platter
    process: Process | None = None
    incarnation: int = 0
    is_gone: bool = False  # its disk is lost, or it was retired: it never starts again
    is_corrupt: bool = False  # something on its disk that was synced is damaged
    starts_to_fail: int = 0  # its disk cannot be read

    @property
    def alive(self) -> Process | None:
        """Its process, unless that has ended (as it does by itself on a failed disk)."""
        return None if self.process is None or self.process.is_over else self.process

    @property
    def standing(self) -> str:
        if self.alive is None:
            return DOWN
        return describe_standing(
            self.alive.status, self.node_id, is_paused=self.alive.processor.is_paused
        )


class Cluster:
    def __init__(
        self, scenario: Scenario, parts: Parts = REGISTERS, *, traced: bool = False
    ) -> None:
        self.scenario = scenario
        self.parts = parts
        self.seed = scenario.seed
        self.scheduler = Scheduler()
        self.journal = Journal(self.scheduler, self.lanes, traced=traced)
        self.remark = self.journal.remark
        self.panel = Checkers(trusts_clocks=not scenario.breaks_clock_bound, config=scenario.config)
        self.panel.safety.compare_with(parts.machine, parts.workload.header_bytes)
        self.network = Datagrams(self.scheduler, self.seed, scenario.weather, self._deliver)
        self.hosts: list[Host] = []
        self.disk_speed = scenario.disk
        self.on_elected: Callable[[Process], None] = lambda _: None
        self.on_refusal: Callable[[Host], None] = lambda _: None
        self._hosts_by_id: dict[NodeId, Host] = {}
        self.unheard: set[NodeId] = set()  # nothing arrives that these nodes have sent
        self.traps: dict[NodeId, Trap] = {}
        self.new_request_id: Callable[[], RequestId] = count(1).__next__
        self._node_ids = stream(self.seed, "node ids")
        self._found()

    @property
    def alive(self) -> list[Process]:
        """The processes that live, paused or not, which cannot be told from outside."""
        return [one for host in self.hosts if (one := host.process) is not None and not one.is_over]

    @property
    def running(self) -> list[Process]:
        return [process for process in self.alive if not process.processor.is_paused]

    @property
    def leader(self) -> Process | None:
        leaders = [process for process in self.running if process.status.role is _LEADER]
        return max(leaders, key=lambda leader: leader.status.current_term, default=None)

    def process_of(self, node_id: NodeId) -> Process | None:
        host = self._hosts_by_id.get(node_id)
        return None if host is None else host.alive

    def host_of(self, node_id: NodeId) -> Host | None:
        return self._hosts_by_id.get(node_id)

    def start(self, host: Host) -> None:
        if host.alive is not None or host.is_gone:
            return
        if host.is_corrupt:
            self.remark(f"{host.name} refuses to start: what was synced is damaged")
            self.panel.situations.occurred(Situation.DAMAGE_NOTICED)
            self.on_refusal(host)
        elif host.starts_to_fail:
            host.starts_to_fail -= 1
            self.remark(f"{host.name} cannot read its disk")
            self.scheduler.after(START_AGAIN_US, self.start, host)
        else:
            self.unheard.discard(host.node_id)
            host.incarnation += 1
            restored = host.platter.restored(host.node_id, host.incarnation)
            host.process = Process(self, host.name, restored, host.platter)
            self.remark(f"{host.name} starts")

    def crash(self, host: Host) -> None:
        process, host.process = host.process, None
        if process is not None:
            process.end()
            self.remark(f"{host.name} crashes")
            if self.scenario.tells_deaths:
                self._tell_death(host)

    def wipe(self, host: Host) -> None:
        self.retire(host)
        self.panel.disk_lost(host.node_id)
        self.remark(f"{host.name} loses its disk")

    def retire(self, host: Host) -> None:
        self.crash(host)
        host.is_gone = True

    def add_blank_host(self, name: str | None = None) -> Host:
        host = self._new_host(name or f"id{len(self.hosts) + 1}", Platter())
        self.start(host)
        return host

    def try_trap(self, source: NodeId, message: Message) -> None:
        name, spring = self.traps.get(source, _NO_TRAP)
        if type(message).__name__ == name:
            del self.traps[source]
            self.scheduler.after(0, spring)

    def lanes(self) -> Lanes:
        return tuple((host.name, host.standing) for host in self.hosts if not host.is_gone)

    def name_of(self, node_id: NodeId) -> str:
        host = self._hosts_by_id.get(node_id)
        return host.name if host is not None else str(node_id)

    def record(self, recording: Recording) -> None:
        """Has every message of a traced run that has not begun yet written down."""
        self.network.mail = Mail(recording, self.journal, self.name_of)
        self.network.on_cut = lambda links: recording.links_cut(
            [(self.name_of(source), self.name_of(target)) for source, target in links]
        )

    def _deliver(self, source: NodeId, target: NodeId, message: Message) -> None:
        host = self._hosts_by_id.get(target)
        if host is None or host.process is None or source in self.unheard:
            return
        if self.network.mail is not None and not host.process.is_over:
            is_taken_in = not host.process.processor.holds_back
            self.network.mail.reached(source, target, message, is_taken_in=is_taken_in)
        host.process.receive(source, message)  # a process that has ended ignores the message

    def _tell_death(self, dead: Host) -> None:
        """A process that dies takes its links with it, which the other ends notice."""
        delay_us = 2 * self.scenario.weather.delay_least_us
        for host in self.hosts:
            if host is not dead and (dead.node_id, host.node_id) not in self.network.links_cut:
                self.scheduler.after(delay_us, self._notice_death, host, dead)

    def _notice_death(self, host: Host, dead: Host) -> None:
        # The dial that proves it is refused only while no process listens there.
        if host.alive is not None and dead.alive is None:
            host.alive.tell(PeerGone(dead.node_id))

    def _found(self) -> None:
        scenario, content = self.scenario, self.parts.machine().snapshot()
        node_ids = [self._new_node_id() for _ in range(scenario.nodes)]
        roles = [MemberRole.VOTER] * (scenario.nodes - scenario.learners)
        roles += [MemberRole.LEARNER] * scenario.learners
        priorities = [*scenario.priorities, *[1] * scenario.nodes]
        numbered = zip(count(1), node_ids, roles, priorities, strict=False)
        members = [
            attrs.evolve(member(node_id, f"id{number}", role), priority=priority)
            for number, node_id, role, priority in numbered
        ]
        founding = SnapshotMark(
            configuration=Configuration(tuple(members), lease_us=scenario.lease_us),
            size_bytes=len(content),
            checksum=zlib.crc32(content),
        )
        for founder in members:
            self.start(self._new_host(founder.name, Platter(founding, content), founder.node_id))

    def _new_host(self, name: str, platter: Platter, node_id: NodeId | None = None) -> Host:
        host = Host(name, node_id or self._new_node_id(), platter)
        self.hosts.append(host)
        self._hosts_by_id[host.node_id] = host
        return host

    def _new_node_id(self) -> NodeId:
        return NodeId(self._node_ids.getrandbits(_NODE_ID_BITS))


def member(node_id: NodeId, name: str, role: MemberRole = MemberRole.VOTER) -> Member:
    return Member(node_id=node_id, name=name, address=f"{name}:{node_id}", role=role)
