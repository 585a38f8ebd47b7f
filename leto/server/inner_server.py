"""One call of a node: facts in, orders out.

Responsible for the order of the work in a call, and for the end of the node:

    1. Each fact goes to the part that it concerns: a connection, the disk lane, the boot.
    2. The timers whose time has come are run.
    3. The log and the doors work until neither has more to do.
    4. The orders leave: one for each link and each client, with all its bytes, and then those for the disk.

A write passes through these modules: `clients.connections` (bytes to requests), `keys.routing`, `log.batches`, `log.proposer`, here
or at the leader (one log entry), `log.replica` (the core), `log.applier` (the state machine), `log.slots` (the reply),
`clients.connections` (the reply's bytes).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, assert_never

from leto.server.host.host import EXIT_DATA, EXIT_FAILED, Host
from leto.server.host.links import Links
from leto.server.host.shared_port import accept_both
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.boot import boot
from leto.server.log.member import ForDoors, Listener, Member
from leto.server.world import (
    BytesReceived,
    ClockTicked,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    DialFailed,
    DiskJobDone,
    DiskJobFailed,
    DiskRoomMeasured,
    Fact,
    FilesRead,
    InputEnded,
    Order,
    OutputBacklog,
    Port,
    Started,
    Stop,
    StopRequested,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from leto.raft.entries import Entry
    from leto.raft.types import Micros, NodeId
    from leto.server.admin.door import AdminDoor
    from leto.server.admin.status import ServerStatus
    from leto.server.host.identity import Identity
    from leto.server.log.log import Log
    from leto.server.program.program import Program
    from leto.wal import Opened


class InnerServer(Listener):
    """A host, a log, and the doors to the log.

    Args:
        door: for clients and operators.
        program: for the program in which the node runs.
        observer: called with the entries of each `Apply`, when they have been applied.
    """

    def __init__(
        self,
        host: Host,
        log: Log,
        door: AdminDoor,
        program: Program,
        observer: Callable[[tuple[Entry, ...]], None] | None,
    ) -> None:
        self.settings = host.settings
        self._host = host
        self._turn = host.turn
        self._timers = host.timers
        self._log = log
        self._door = door
        self._program = program
        self._observer = observer
        self._links = Links(host)
        self._member: Member | None = None  # once the node has booted
        self._stop_by = Alarm(host.timers, lambda: self.end(0, ""))
        self._has_ended = False

    @property
    def status(self) -> ServerStatus:
        """A view of the node."""
        return self._door.status

    @property
    def program(self) -> Program:
        """Takes the requests of the program in which the node runs."""
        return self._program

    @property
    def deadline(self) -> Micros | None:
        """Call `handle(ClockTicked(), ...)` no later than this; None if there is no need."""
        if self._has_ended:
            return None
        member, by_timers = self._member, self._timers.deadline
        by_core = member.replica.deadline if member is not None else None
        if by_timers is None or by_core is None:
            return by_core if by_timers is None else by_timers
        return min(by_timers, by_core)

    def handle(self, fact: Fact, now: Micros, unix_ms: int) -> Sequence[Order]:
        """Take in one fact; return orders, which the world may perform at once, in order."""
        return self.handle_all((fact,), now, unix_ms)

    def handle_all(self, facts: Iterable[Fact], now: Micros, unix_ms: int) -> Sequence[Order]:
        """Take in all facts since the last call, in their order.

        Many facts cost little more than one: the node proposes, confirms and answers the requests of many clients together.
        """
        if self._has_ended:
            return ()
        self._turn.begin(now, unix_ms)
        due = self._timers.deadline
        if due is not None and now - due > self.settings.limits.reply_within_us:
            self._door.stood_still()
        for fact in facts:
            if type(fact) is BytesReceived and not self._has_ended:  # half of all facts
                self._host.switchboard.received(fact.connection, fact.data)
            else:
                self._take_in(fact)
        self._settle()
        return self._turn.take()

    # --- 1. the facts ------------------------------------------------------------------

    def _take_in(self, fact: Fact) -> None:
        if self._has_ended:
            return  # an earlier fact of this turn has ended the node
        switchboard = self._host.switchboard
        match fact:
            case DiskJobDone(job=job, data=data):
                self._host.lane.done(job, data)
            case BytesReceived(connection=connection, data=data):
                switchboard.received(connection, data)
            case ClockTicked():
                pass  # every turn runs the timers
            case OutputBacklog(connection=connection, unsent_bytes=unsent_bytes):
                switchboard.backlog(connection, unsent_bytes)
            case ConnectionAccepted():
                switchboard.accepted(fact)
            case InputEnded(connection=connection):
                self._door.clients.input_ended(connection)
            case ConnectionClosed():
                switchboard.closed(fact)
            case ConnectionDialled():
                switchboard.dialled(fact)
            case DialFailed():
                switchboard.dial_failed(fact)
            case DiskJobFailed(reason=reason):
                self._disk_failed(reason)
            case DiskRoomMeasured(free_bytes=free_bytes):
                self._measure_room(free_bytes)
            case FilesRead():
                self._host.secret.learn(fact.secrets)
                self._door.status.certificate_ends_ms = fact.certificate_ends_ms
            case Started(files=files):
                self._door.status.started_at = self._turn.now
                self._log.timekeeper.start()
                switchboard.listen(Port.CLIENT, self._door.clients.accept)
                jobs = boot(self._turn, self._host.settings, self._host.dice, files)
                self._host.lane.perform_all(jobs, self._go_live)
            case StopRequested(reason=reason):
                self._begin_to_stop(reason)
            case _:
                assert_never(fact)

    def _disk_failed(self, reason: str) -> None:
        self._host.lane.fail()
        if self._member is None:
            self.end(EXIT_FAILED, f"the data directory cannot be read or written: {reason}")
        else:
            self._member.disk_failed(reason)

    def _measure_room(self, free_bytes: int) -> None:
        member, room = self._member, self._host.room
        if member is None:
            room.measured(free_bytes, 0)
            return
        storage = member.storage
        if room.measured(free_bytes, storage.next_snapshot_bytes, storage.log.file_bytes):
            member.disk_room_changed()
        raft = member.replica.status
        is_quiet = not storage.is_taking and raft.last_applied == raft.last_log.index
        self._door.was_measured()
        if is_quiet and (
            room.wants_snapshot(storage.freed_by_snapshot_bytes) or self._door.wants_snapshot()
        ):
            member.replica.request_snapshot(lambda _outcome: None)

    def _go_live(self, found: tuple[Opened, Identity] | str) -> None:
        if isinstance(found, str):
            self.end(EXIT_DATA, found)
            return
        opened, identity = found
        member = Member(self._host, self._log, self._links, opened, identity, self)
        self._member = self._door.status.member = member
        self._log.objections.booted(member.consensus)
        nodes, clients = self._links.accept, self._door.clients.accept
        accept = accept_both(nodes, clients) if self._host.settings.has_one_port else nodes
        self._host.switchboard.listen(Port.PEER, accept)
        member.disk_room_changed()
        self._door.booted(member, opened)

    # --- calls of the log: see `Listener` --------------------------------------------------

    def applied(self, entries: tuple[Entry, ...]) -> None:
        self._door.applied()
        self._program.watchers.wake_all()
        if self._observer is not None:
            self._observer(entries)

    def restored(self) -> None:
        self._door.restored()
        self._program.watchers.wake_all()

    def role_changed(self) -> None:
        self._door.role_changed()

    def received(self, sender: NodeId, word: ForDoors) -> None:
        self._door.received(sender, word)

    # --- 2., 3. and 4. -----------------------------------------------------------------

    def _settle(self) -> None:
        self._timers.run()
        member, links = self._member, self._links
        if member is not None and self._program.asked:
            self._program.serve(member)
        while not self._has_ended:
            if member is not None:
                member.run()
                if links.with_readers:
                    links.flush()  # before clients get answers: they may read at another node next
            has_answered = self._door.answer()
            if not has_answered and (member is None or not member.replica.events):
                break
        if links.outgoing and not self._has_ended:
            links.flush()
        self._door.end_turn()
        if self._stop_by.at is not None and not self._has_ended:
            self._stop_if_quiet()

    # --- the end -------------------------------------------------------------------------

    def _begin_to_stop(self, reason: str) -> None:
        if self._stop_by.at is not None:
            return  # a second request does not delay the end
        self._turn.info("stopping", reason=reason)
        self._refuse_all()
        self._stop_by.set_in(self._host.settings.limits.stop_within_us)
        if self._member is not None:
            self._member.retire()

    def _refuse_all(self) -> None:
        """Refuse new requests, and those that have not left this node."""
        self._log.objections.stop()
        self._door.refuse_all(errors.STOPPING)
        self._log.batches.withdraw(errors.STOPPING)

    def _stop_if_quiet(self) -> None:
        """Stop once every request has been answered, and another node leads."""
        is_owing = self._log.deadlines.is_owing or self._door.clients.is_amid_reply
        if not (is_owing or (self._member is not None and self._member.is_retiring)):
            self.end(0, "")

    def end(self, exit_code: int, message: str) -> None:
        """Answer every open request, and end the node."""
        if self._has_ended:
            return
        self._has_ended = True
        self._refuse_all()
        self._log.deadlines.end(self._turn.now)
        while self._door.clients.flush():
            pass
        if self._member is not None:
            self._links.close(message or "this node stops")
            if exit_code == 0:
                self._member.storage.stop()
        self._turn.order_last(Stop(exit_code, message))
