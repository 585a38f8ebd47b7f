"""Shows the life of each whole server to the checkers, event by event.

What it writes and says is read from the bytes on its disk and to its peers. Only its status and
the entries that it has applied are taken from inside.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from leto.raft.actions import Send, Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Entry, HardState, SnapshotMark
from leto.raft.messages import InstallSnapshotResponse, Message
from leto.raft.status import Status
from leto.raft.types import Index, Micros, NodeId
from leto.server import Server, WriteMode, world
from leto.wal import Record, SegmentReader, has_file, segment_number, steps
from leto.wire import FrameReader, decode
from leto_sim.checkers.log import check_written
from leto_sim.checkers.observed import violated
from leto_sim.checkers.situations import Situation
from leto_sim.server_level.client_sockets import ClientSockets
from leto_sim.server_level.disk import check_noticed
from leto_sim.server_level.key_comparison import Answers
from leto_sim.server_level.own_machine import OwnMachine
from leto_sim.server_level.process import Process
from leto_sim.server_level.server_log import read_record
from leto_sim.world.log_on_disk import ImpossibleWrite, LogImage, Platter

if TYPE_CHECKING:
    from leto_sim.server_level.cluster import ServerCluster, ServerMachine

STRANGER_REFUSED: Final = "a server that has lost its data joins only after the old member has left"
ONE_CLUSTER: Final = "empty machines found no second cluster"
_UNKNOWN: Final = NodeId(0)


class ServerLife:
    """One life of a server, judged by the machine's own clock (`checkers.observed.Observed`)."""

    server: Server  # set before it starts

    def __init__(
        self,
        cluster: "ServerCluster",
        machine: "ServerMachine",
        own_machine: OwnMachine | None = None,
    ) -> None:
        checkers = cluster.panel
        self.name = machine.name
        cluster.journal.restorations.pop(self.name, None)
        self.memory = LogImage()
        self.own_machine = own_machine  # a user's, if that is what is replicated
        self.answers = Answers()  # else
        self.chunks_received = 0  # of a snapshot that is not whole yet
        self.node_id = _UNKNOWN  # until its disk says it
        self._cluster = cluster
        self._machine = machine
        self._now: Micros = 0
        self._disk = machine.disk
        self._checkers = checkers
        self._frames: dict[world.ConnectionId, FrameReader] = {}  # that it sends to peers
        scenario = cluster.scenario
        self.clients = ClientSockets(
            self,
            scenario.limits,
            checkers,
            answered=cluster.answered,
            parts_with_all=scenario.writes is WriteMode.READONLY,
            is_judged=scenario.workload.clients > 0,  # not what a test or its programs ask
        )
        self._log_file: tuple[str, SegmentReader] = ("", SegmentReader(0))  # written to last
        self._status: Status | None = None  # once it takes part
        self._applied: list[Entry] = []  # since the last event
        self._applied_until: Index = 0
        self._restored_until: Index = 0
        self._named: SnapshotMark | None = None  # in the write that became durable now
        self._written: HardState | None = None  # in this event
        self._committed = EMPTY_CONFIGURATION
        self._replaces = machine.lost_id  # the member of its name whose data is lost
        self._is_stopping = False

    @property
    def has_begun(self) -> bool:
        return self._status is not None

    @property
    def status(self) -> Status:
        assert self._status is not None, "asked only once it takes part"
        return self._status

    @property
    def platter(self) -> Platter:
        return self._disk.platter

    def applies(self, entries: tuple[Entry, ...]) -> None:
        self._applied.extend(entries)
        if self._machine.process is not None:
            entry_us = self._cluster.scenario.entry_us + self._machine.entry_us
            self._machine.process.work_us += len(entries) * entry_us

    def told(self, process: Process, fact: world.Fact) -> None:
        self._cluster.diary.told(process, fact)
        self._now = self._machine.clock.now(self._cluster.scheduler.now)
        if type(fact) is world.ClockTicked:
            return
        self.clients.told(fact, self._now)
        if type(fact) is world.BytesReceived:
            return  # half of all facts
        if isinstance(fact, world.DiskJobDone):
            try:
                self._disk.catch_up(self._write_durable)
            except ImpossibleWrite as fault:
                fault.node = self.name
                raise
            mark, self._named = self._named, None
            if mark is not None and has_file(mark):
                # A snapshot that is named, our own or a leader's, is what was committed until there.
                content = self.platter.content(mark)
                self._checkers.safety.has_content(self, mark.last_included.index, content)
        elif isinstance(fact, world.StopRequested):
            self._is_stopping = True

    def ordered(self, process: Process, order: world.Order) -> None:
        self._cluster.diary.ordered(process, order)
        self._begin_if_ready()
        match order:
            case world.Transmit():
                self.clients.transmitted(order, self._now)
                for send in self._messages_in(order, process):
                    self._checkers.sent(self, send)
                    if isinstance(send.message, InstallSnapshotResponse):
                        is_under_way = send.message.next_offset and not send.message.match_index
                        self.chunks_received = self.chunks_received + 1 if is_under_way else 0
            case world.DiskJob(steps=(steps.ReadAt(file=file),)) if self.has_begun:
                if segment_number(file) is not None:
                    self._checkers.situations.occurred(Situation.OLD_ENTRIES_READ)
            case world.DiskJob():
                for record in self._records_in(order):
                    if isinstance(record, Write) and self.has_begun:
                        self._write_issued(record)
            case world.Close(connection=connection) if not self._is_stopping:
                self.clients.closed(connection)
            case world.Log(event="peer refused", fields=fields) if "upgrade it" in str(fields):
                self._cluster.scheduler.after(0, self._cluster.upgrade)  # as an operator would
            case world.Stop(message=message):
                self._is_stopping = True
                if "the data directory is damaged" in message:
                    self._checkers.situations.occurred(Situation.DAMAGE_NOTICED)
            case _:
                pass

    def handled(self, process: Process) -> None:
        self._begin_if_ready()
        if self.has_begun:
            if self._written is not None:
                check_written(self, self._written)
                self._written = None
            self._checkers.handled(self)
            if self.status.committed_configuration is not self._committed:
                self._check_members()
            if self._applied:
                self._check_applied()
            is_restored = self.status.last_applied > max(self._applied_until, self._restored_until)
            if is_restored and self.own_machine is None:
                self._restored_until = self.status.last_applied
                self._cluster.journal.restored(self.name)
        self.clients.handled(self._now)
        if self._machine.wounds and self.has_begun:
            check_noticed(self._machine, self.status)
        self._cluster.diary.handled(process)

    def stopped(self, process: Process, stop: world.Stop) -> None:
        self._cluster.diary.stopped(process, stop)
        self._cluster.stopped(self._machine, stop)

    def ended(self) -> None:
        if self.has_begun:
            self._checkers.node_ended(self)

    def _begin_if_ready(self) -> None:
        if self._status is None and (consensus := self.server.status.consensus) is not None:
            self._status = consensus.raft
            self.node_id = self._disk.node_id or _UNKNOWN
            self._disk.begin_life()
            self.memory = LogImage(self.platter.log.before_log, self.platter.log.entries)
            self._checkers.node_started(self)

    def _messages_in(self, order: world.Transmit, process: Process) -> Iterator[Send]:
        end = process.sockets.ends.get(order.connection)
        peer = end and self._cluster.machine_at(end.peer.sockets.host)
        if peer:
            reader = self._frames.setdefault(order.connection, FrameReader())
            for frame in reader.feed(order.data):
                word = decode(frame)
                if isinstance(word, Message):
                    yield Send(peer.node_id or _UNKNOWN, word)

    def _records_in(self, job: world.DiskJob) -> Iterator[Record]:
        for step in job.steps:
            if isinstance(step, steps.WriteAt):
                if step.file != self._log_file[0]:
                    number = segment_number(step.file)
                    if number is None:
                        continue
                    self._log_file = step.file, SegmentReader(number, read_record)
                self._log_file[1].resume()
                for frame in self._log_file[1].feed(step.data):
                    yield frame.record

    def _write_issued(self, write: Write) -> None:
        if self._cluster.journal.is_traced:  # an event is noted when it is over
            self._cluster.journal.wrote(write.entries, self._cluster.journal.events + 1)
        self._checkers.write_issued(self, write)
        self._cluster.promises.written(write.entries)
        self._written = write.hard_state or self._written
        self.memory.perform(write)
        if write.snapshot is not None:
            self.memory.compact(write.snapshot.before_log)

    def _write_durable(self, write: Write) -> None:
        if not self.has_begun:
            # A boot syncs what it finds: the last word of an earlier life, before this one begins.
            self.node_id = self._disk.node_id or _UNKNOWN
        self._checkers.write_durable(self, write)
        self._named = write.snapshot or self._named

    def _check_applied(self) -> None:
        entries, self._applied = self._applied, []
        mark = self.platter.snapshot
        if entries[0].id.index != self._applied_until + 1 and mark is not None:
            # The state machine did not come here by applying: a snapshot was restored.
            # Another one may have been named since then.
            index = min(mark.last_included.index, entries[0].id.index - 1)
            is_it = index == mark.last_included.index
            content = self.platter.content(mark) if is_it else None
            self._checkers.safety.restored(self, index, content)
        self._checkers.safety.applied(self, entries)
        self._applied_until = entries[-1].id.index
        self._cluster.promises.applied(entries)
        machine = self.server.status.machine
        unix_ms = machine.stamp_ms + machine.correction_ms
        self._cluster.latest_unix_ms = max(self._cluster.latest_unix_ms, unix_ms)
        if self.own_machine is not None:
            self.own_machine.compare(self, entries, self._checkers.determinism)
        else:
            self.answers.compare(self, entries, self._checkers.determinism)
            if not self._cluster.promises.has_forced:
                self._cluster.known_commands.applied(entries)

    def _check_members(self) -> None:
        self._committed = self.status.committed_configuration
        consensus, cluster = self.server.status.consensus, self._cluster
        assert consensus is not None, "it takes part"
        if cluster.cluster_id is None:
            cluster.cluster_id = consensus.identity.cluster_id
        elif not cluster.has_group(consensus.identity.cluster_id):
            raise violated(ONE_CLUSTER, self, f"is in another one, of {self._committed}")
        ours = self._committed.member(self.node_id)
        if ours is not None and self._replaces is not None:
            if self._committed.member(self._replaces) is not None:
                what = f"is a member beside {self._replaces}, whose name it bears"
                raise violated(STRANGER_REFUSED, self, what)
            self._replaces = None
