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

from leto.server.host.host import EXIT_BAD_DATA, EXIT_FAILED, Host
from leto.server.host.links import Links
from leto.server.host.shared_port import shared_port_acceptor
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.boot import boot
from leto.server.log.member import FrontendMessage, LocalMember, LogListener
from leto.server.world import (
    BytesReceived,
    ClockTicked,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    DialFailed,
    DiskJobDone,
    DiskJobFailed,
    DiskSpaceMeasured,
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
    from leto.server.admin.frontend import AdminFrontend
    from leto.server.admin.status import ServerStatus
    from leto.server.host.identity import NodeIdentity
    from leto.server.log.log import ReplicatedLog
    from leto.server.program.program import Program
    from leto.wal import Opened


class ServerLoop(LogListener):
    """A host, a log, and the doors to the log.

    Args:
        door: for clients and operators.
        program: for the program in which the node runs.
        observer: called with the entries of each `Apply`, when they have been applied.
    """

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        door: AdminFrontend,
        program: Program,
        observer: Callable[[tuple[Entry, ...]], None] | None,
    ) -> None:
        self.settings = host.settings
        self._host = host
        self._turn = host.turn
        self._timers = host.timers
        self._log = log
        self._frontend = door
        self._program = program
        self._observer = observer
        self._links = Links(host)
        self._member: LocalMember | None = None  # once the node has booted
        self._stop_timer = Timer(host.timers, lambda: self.terminate(0, ""))
        self._has_stopped = False

    @property
    def status(self) -> ServerStatus:
        """A view of the node."""
        return self._frontend.status

    @property
    def program(self) -> Program:
        """Takes the requests of the program in which the node runs."""
        return self._program

    @property
    def deadline(self) -> Micros | None:
        """Call `handle(ClockTicked(), ...)` no later than this; None if there is no need."""
        if self._has_stopped:
            return None
        member, by_timers = self._member, self._timers.deadline
        by_core = member.raft_driver.deadline if member is not None else None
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
        if self._has_stopped:
            return ()
        self._turn.begin(now, unix_ms)
        due = self._timers.deadline
        if due is not None and now - due > self.settings.limits.reply_within_us:
            self._frontend.on_stall()
        for fact in facts:
            if type(fact) is BytesReceived and not self._has_stopped:  # half of all facts
                self._host.connection_table.on_data(fact.connection, fact.data)
            else:
                self._dispatch_fact(fact)
        self._run_until_idle()
        return self._turn.take_orders()

    # --- 1. the facts ------------------------------------------------------------------

    def _dispatch_fact(self, fact: Fact) -> None:
        if self._has_stopped:
            return  # an earlier fact of this turn has ended the node
        connection_table = self._host.connection_table
        match fact:
            case DiskJobDone(job=job, data=data):
                self._host.disk_queue.on_job_done(job, data)
            case BytesReceived(connection=connection, data=data):
                connection_table.on_data(connection, data)
            case ClockTicked():
                pass  # every turn runs the timers
            case OutputBacklog(connection=connection, unsent_bytes=unsent_bytes):
                connection_table.on_backlog(connection, unsent_bytes)
            case ConnectionAccepted():
                connection_table.on_accepted(fact)
            case InputEnded(connection=connection):
                self._frontend.clients.on_input_ended(connection)
            case ConnectionClosed():
                connection_table.on_closed(fact)
            case ConnectionDialled():
                connection_table.on_connected(fact)
            case DialFailed():
                connection_table.on_dial_failed(fact)
            case DiskJobFailed(reason=reason):
                self._on_disk_failure(reason)
            case DiskSpaceMeasured(free_bytes=free_bytes):
                self._on_disk_measured(free_bytes)
            case FilesRead():
                self._host.cluster_secret.set_secrets(fact.secrets)
                self._frontend.status.certificate_expires_at_ms = fact.certificate_ends_ms
            case Started(files=files):
                self._frontend.status.started_at = self._turn.now
                self._log.log_clock.start()
                connection_table.listen(Port.CLIENT, self._frontend.clients.accept)
                jobs = boot(self._turn, self._host.settings, self._host.rng, files)
                self._host.disk_queue.submit_all(jobs, self._on_boot_finished)
            case StopRequested(reason=reason):
                self._begin_shutdown(reason)
            case _:
                assert_never(fact)

    def _on_disk_failure(self, reason: str) -> None:
        self._host.disk_queue.on_job_failed()
        if self._member is None:
            self.terminate(EXIT_FAILED, f"the data directory cannot be read or written: {reason}")
        else:
            self._member.on_disk_failure(reason)

    def _on_disk_measured(self, free_bytes: int) -> None:
        member, room = self._member, self._host.disk_space
        if member is None:
            room.update(free_bytes, 0)
            return
        storage = member.storage
        if room.update(free_bytes, storage.next_snapshot_bytes, storage.log.file_bytes):
            member.on_disk_space_change()
        raft = member.raft_driver.status
        is_quiet = not storage.is_taking_snapshot and raft.last_applied == raft.last_log.index
        self._frontend.on_disk_measured()
        if is_quiet and (
            room.wants_snapshot(storage.freed_by_snapshot_bytes) or self._frontend.wants_snapshot()
        ):
            member.raft_driver.request_snapshot(lambda _outcome: None)

    def _on_boot_finished(self, found: tuple[Opened, NodeIdentity] | str) -> None:
        if isinstance(found, str):
            self.terminate(EXIT_BAD_DATA, found)
            return
        opened, identity = found
        member = LocalMember(self._host, self._log, self._links, opened, identity, self)
        self._member = self._frontend.status.member = member
        self._log.admission.on_boot(member.cluster_view)
        nodes, clients = self._links.accept, self._frontend.clients.accept
        accept = shared_port_acceptor(nodes, clients) if self._host.settings.has_one_port else nodes
        self._host.connection_table.listen(Port.PEER, accept)
        member.on_disk_space_change()
        self._frontend.on_boot(member, opened)

    # --- calls of the log: see `Listener` --------------------------------------------------

    def on_applied(self, entries: tuple[Entry, ...]) -> None:
        self._frontend.on_applied()
        self._program.watchers.wake_all()
        if self._observer is not None:
            self._observer(entries)

    def on_restored(self) -> None:
        self._frontend.on_restored()
        self._program.watchers.wake_all()

    def on_role_change(self) -> None:
        self._frontend.on_role_change()

    def on_peer_message(self, sender: NodeId, word: FrontendMessage) -> None:
        self._frontend.on_peer_message(sender, word)

    # --- 2., 3. and 4. -----------------------------------------------------------------

    def _run_until_idle(self) -> None:
        self._timers.run()
        member, links = self._member, self._links
        if member is not None and self._program.queued_work:
            self._program.run_queued_work(member)
        while not self._has_stopped:
            if member is not None:
                member.run()
                if links.peers_with_readers:
                    links.flush()  # before clients get answers: they may read at another node next
            has_answered = self._frontend.flush_replies()
            if not has_answered and (member is None or not member.raft_driver.events):
                break
        if links.outgoing and not self._has_stopped:
            links.flush()
        self._frontend.end_turn()
        if self._stop_timer.deadline is not None and not self._has_stopped:
            self._stop_if_drained()

    # --- the end -------------------------------------------------------------------------

    def _begin_shutdown(self, reason: str) -> None:
        if self._stop_timer.deadline is not None:
            return  # a second request does not delay the end
        self._turn.info("stopping", reason=reason)
        self._reject_all()
        self._stop_timer.set_in(self._host.settings.limits.stop_within_us)
        if self._member is not None:
            self._member.retire()

    def _reject_all(self) -> None:
        """Refuse new requests, and those that have not left this node."""
        self._log.admission.stop()
        self._frontend.reject_all(errors.STOPPING)
        self._log.batches.reject_unsent(errors.STOPPING)

    def _stop_if_drained(self) -> None:
        """Stop once every request has been answered, and another node leads."""
        is_owing = self._log.deadlines.has_pending or self._frontend.clients.has_partial_reply
        if not (is_owing or (self._member is not None and self._member.is_retiring)):
            self.terminate(0, "")

    def terminate(self, exit_code: int, message: str) -> None:
        """Answer every open request, and end the node."""
        if self._has_stopped:
            return
        self._has_stopped = True
        self._reject_all()
        self._log.deadlines.time_out_until(self._turn.now)
        while self._frontend.clients.flush():
            pass
        if self._member is not None:
            self._links.close(message or "this node stops")
            if exit_code == 0:
                self._member.storage.stop()
        self._turn.emit_last(Stop(exit_code, message))

    # Names from earlier releases.
    def applied(self, entries: tuple[Entry, ...]) -> None:
        self.on_applied(entries)

    def restored(self) -> None:
        self.on_restored()

    def role_changed(self) -> None:
        self.on_role_change()

    def received(self, sender: NodeId, word: FrontendMessage) -> None:
        self.on_peer_message(sender, word)

    def end(self, exit_code: int, message: str) -> None:
        self.terminate(exit_code, message)
