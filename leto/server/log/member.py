"""A node that has booted, as a member of its cluster.

Responsible for connecting the consensus core with the disk, the links and the state machine. Each rule is in the module
that it concerns.

Invariants:
    1. This node proposes entries, and lets time pass, only while it leads.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol, TypeAlias

from leto.control_commands import CONTROL_COMMANDS_LEVEL, clock_command, level_command
from leto.raft.actions import AnnounceRole, Committed, Outcome, Refused, RoleName, Transferred
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry
from leto.raft.events import DiskSpaceChanged, Event, WriteFailed
from leto.raft.node import Node
from leto.raft.types import EntryId, NodeId
from leto.resp import OK, ErrorReply, Reply, Request, encode_request
from leto.server.host.host import EXIT_BAD_DATA, EXIT_FAILED, Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import LinkListener, Links
from leto.server.host.timers import Timer
from leto.server.log.cluster_view import ClusterView
from leto.server.log.entries import encode_entry
from leto.server.log.forwarder import Forwarder
from leto.server.log.log import ReplicatedLog
from leto.server.log.log_clock import CLOCK_CHECK_INTERVAL_US
from leto.server.log.members.address_changes import AddressChanges
from leto.server.log.members.cluster_mismatch import ClusterMismatch
from leto.server.log.members.discovery import PeerDiscovery
from leto.server.log.members.joiner import Joiner
from leto.server.log.members.membership import Membership
from leto.server.log.members.own_membership import OwnMembership
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.log.proposer import Proposer
from leto.server.log.raft_driver import RaftDriver
from leto.server.log.storage import Storage
from leto.wal import Opened
from leto.wire import (
    AdminCommandResponse,
    BatchRejected,
    CheckMessage,
    ClusterId,
    ForwardedAdminCommand,
    ForwardedBatch,
    Hello,
    Ping,
    ServerMessage,
)

FrontendMessage: TypeAlias = ForwardedAdminCommand | AdminCommandResponse | CheckMessage
"""A message from a door of one node to the same door of another."""


class LogListener(Protocol):
    """Is told what the log has done."""

    def on_applied(self, entries: tuple[Entry, ...]) -> None:
        """These entries have been applied."""
        ...

    def on_restored(self) -> None:
        """The state machine has been restored from a snapshot."""
        ...

    def on_role_change(self) -> None:
        """The core's role, term or leader has changed."""
        ...

    def on_peer_message(self, sender: NodeId, word: FrontendMessage) -> None:
        """Another node has a message for a door."""
        ...


def _reject_consistency_check(answer: Callable[[Reply], None]) -> None:
    answer(ErrorReply("ERR a program's nodes compare the results of its commands by themselves"))


def _reject_shard_command(_request: Request, answer: Callable[[Reply], None]) -> None:
    answer(ErrorReply("ERR only a cluster with keys can be divided, not the nodes of a program"))


class LocalMember(LinkListener):
    """The member: `run` does its work in a turn."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        links: Links,
        opened: Opened,
        identity: NodeIdentity,
        listener: LogListener,
    ) -> None:
        self._host = host
        self._log = log
        self._admission = log.admission
        self._listener = listener
        self._turn = host.turn
        self._events: deque[Event] = deque()
        self.identity = identity
        self.links = links
        self.storage = Storage(
            host.disk_queue,
            opened.log,
            log.machine,
            turn=host.turn,
            timers=host.timers,
            disk_space=host.disk_space,
            limits=host.settings.limits,
            emit_event=self._events.append,
            on_corruption=lambda text: host.stop(
                EXIT_BAD_DATA, f"the data directory is damaged: {text}"
            ),
            on_restored=self._on_restored,
        )
        node = Node(host.settings.raft, opened.restored, host.rng)

        def begin_to_join() -> Joiner:
            return Joiner(host, identity, opened.log, node.status, self._events.append)

        self.own_membership = OwnMembership(
            host,
            identity,
            node.status,
            opened.log,
            begin_to_join if host.settings.join else None,
        )
        self.cluster_mismatch = ClusterMismatch(host, log.machine, identity, opened.log)
        self.raft_driver = replica = RaftDriver(
            node,
            self._events,
            host.turn,
            host.settings.limits,
            self.storage,
            log,
            send=links.send,
            on_applied=self._on_applied,
            on_role_change=self._on_role_change,
            on_fail_stop=lambda reason: host.stop(
                EXIT_FAILED,
                f"the disk has failed, so this node stops: {reason}; check it, then restart",
            ),
        )
        self.cluster_view = ClusterView(
            raft=replica.status,
            identity=identity,
            own_membership=self.own_membership,
            cluster_mismatch=self.cluster_mismatch,
            storage=self.storage,
            links=links,
            boot_last_index=replica.status.last_log.index,
        )
        self._proposer = Proposer(host, log, replica, self.storage, links)
        self._forwarder = Forwarder(host, log, replica.status, links)
        self.membership = Membership(host, log.machine, replica, links, identity)
        self._address_changes = AddressChanges(host, replica, links, identity)
        self._configuration: Configuration | None = None
        self._discovery = PeerDiscovery(
            host, identity, replica.status, links, self.own_membership, self.cluster_mismatch
        )
        self.start_consistency_check: Callable[[Callable[[Reply], None]], None] = (
            _reject_consistency_check  # see `KeyValueFrontend`
        )
        # Given by `leto.server.sharding`.
        self.serve_shard_command: Callable[[Request, Callable[[Reply], None]], None] = (
            _reject_shard_command
        )
        self.on_configuration_change: Callable[[], None] = lambda: None
        # Set until the core has ordered the write that names this cluster.
        self._next_cluster_id: ClusterId | None = None
        self.is_retiring = False  # another node is to lead, since this one stops; written here
        self._is_withdrawing = False  # another node is to lead, since this one's disk is full
        self._clock_check_timer = Timer(host.timers, self._compare_clocks)
        links.open(identity, self, self._events.append)
        log.reads.on_stale_reads_expected = links.broadcast_ping

    # --- a turn ------------------------------------------------------------------

    def run(self) -> None:
        """Let the core and the parts of the log work until all are quiet."""
        replica, reads, applier, storage = (
            self.raft_driver,
            self._log.reads,
            self._log.applier,
            self.storage,
        )
        while True:
            if replica.run():
                if replica.status.configuration is not self._configuration:
                    self._adopt_configuration()
                if replica.has_timer_fired:  # a withdrawal begins and ends by the core's timer
                    self._log_withdrawal()
                is_changing = storage.is_restoring or applier.is_mid_entry
                if is_changing != reads.is_suspended:
                    reads.set_suspended(is_suspended=is_changing)
            if replica.is_leading:
                self._proposer.run()
            else:
                self._forwarder.run()
            if reads.queued:
                reads.request_barrier(replica.request_read)
            if not replica.events:
                return

    def on_disk_failure(self, reason: str) -> None:
        """A disk job has failed: the contents of the disk are unknown."""
        self._events.append(WriteFailed(reason))

    def on_disk_space_change(self) -> None:
        """The disk has room for more commands again, or none beyond its reserve."""
        room = self._host.disk_space
        self._events.append(DiskSpaceChanged(room.has_space, room.has_reserve))

    def force_recovery(
        self, lost: list[str], survivors: tuple[NodeId, ...], then: Callable[[Outcome], None]
    ) -> None:
        """Continue without the lost members, on an operator's order."""
        self._turn.error("RECOVERY: members are said to be lost for good", lost=",".join(lost))

        def tell(outcome: Outcome) -> None:
            match outcome:
                case Committed():
                    self._turn.error("RECOVERY: the survivors go on", lost=",".join(lost))
                case Refused(refusal=refusal):
                    self._turn.error("RECOVERY: refused", reason=refusal.value)
                case _:
                    self._turn.error("RECOVERY: the survivors have not agreed yet")
            then(outcome)

        self.raft_driver.force_configuration(survivors, tell)

    def upgrade(self, answer: Callable[[Reply], None]) -> None:
        """Let the log use this release's new commands, on an operator's order."""
        if not self._log.machine.supports_levels:
            answer(OK)  # its content does not depend on levels
            return
        level = self._log.machine.newest_level
        lagging = self.cluster_view.members_below(level)
        if lagging:
            names = ", ".join(lagging)
            answer(ErrorReply(f"ERR upgrade or start {names} first; nothing was changed"))
            return

        def tell(reply: Reply) -> Reply:
            answer(reply)
            return reply

        slot = PendingWrite(InternalRequester(), [level_command(level)], self._turn.now)
        slot.transform = tell
        self._log.batches.add_first(slot)

    # --- a new group ----------------------------------------------------------------

    def move_to_new_shard(self, cluster_id: ClusterId, first_request: Request) -> None:
        """The entry that is being applied makes this node a voter of a new group, whose log begins with this request."""
        self._turn.info("moving to a new group", group=f"{cluster_id:016x}")
        self.links.close("this node moves to a new group")
        entry = encode_entry(self._log.machine.stamp_ms, [encode_request(first_request)])
        self._next_cluster_id = cluster_id
        self.raft_driver.split(cluster_id, entry.joined())

    def _enter_new_shard(self, cluster_id: ClusterId) -> None:
        """The core has ordered the write that names the new group. Peers hear of the group when the write is durable."""
        self._next_cluster_id = None
        self._log.batches.requeue_all()  # see `Proposer`, invariant 6
        self._log.log_clock.forget_terms_after(self.raft_driver.status.last_log.term)

        def written(_data: tuple[bytes, ...]) -> None:
            self.identity.cluster_id = cluster_id
            self.links.open(self.identity, self, self._events.append)

        self._host.disk_queue.submit((), written)

    # --- the end of a leader ---------------------------------------------------------

    def retire(self) -> None:
        """This node stops: let another one lead, if there is one that could (§3.10)."""
        if self.raft_driver.is_leading:
            self.is_retiring = True
            self.raft_driver.request_transfer(None, self._on_retire_outcome)

    def _on_retire_outcome(self, outcome: Outcome) -> None:
        # Retiring ends when another node leads: until then the next leader may need our vote.
        self.is_retiring = isinstance(outcome, Transferred)

    def _compare_clocks(self) -> None:
        log_clock = self._log.log_clock
        if log_clock.is_leading:
            correction_ms = log_clock.check_clocks()
            if correction_ms is not None:
                self._correct_time(correction_ms)
            self._clock_check_timer.set_in(CLOCK_CHECK_INTERVAL_US)

    def _correct_time(self, correction_ms: int) -> None:
        machine = self._log.machine
        level = CONTROL_COMMANDS_LEVEL
        if machine.command_level < level and self.cluster_view.members_below(level):
            return  # older nodes would not know the word
        level = self.cluster_view.target_level(machine, level)
        self._turn.warn(
            "Unix time by the log was not that of the members' clocks",
            corrected_by=f"{(correction_ms - machine.correction_ms) / 1000:+.1f} s",
        )
        requests = [level_command(level), clock_command(correction_ms)]
        self._log.batches.add_first(PendingWrite(InternalRequester(), requests, self._turn.now))

    def _adopt_configuration(self) -> None:
        self._configuration = configuration = self.raft_driver.status.configuration
        if configuration.is_forced:
            names = ",".join(member.name for member in configuration.members)
            self._turn.error("RECOVERY: the configuration was forced", members=names)
        self.links.set_configuration(configuration)
        self.own_membership.on_configuration_change(configuration)
        self._log.log_clock.peer_clocks.set_configuration(configuration, self.identity.node_id)
        self._address_changes.schedule_poll()
        self._discovery.on_cluster_change()
        if (
            self._next_cluster_id is not None
            and self._next_cluster_id == self.storage.log.cluster_id
        ):
            self._enter_new_shard(self._next_cluster_id)
        self.on_configuration_change()

    def _log_withdrawal(self) -> None:
        status = self.raft_driver.status
        if status.is_transferring_for_full_disk and not self._is_withdrawing:
            assert status.transfer_target is not None, "a withdrawal has a target"
            has_room = self._host.disk_space.has_space
            reason = "too few nodes that answer have room" if has_room else "the disk stays full"
            self._turn.warn(f"handing over: {reason}", to=self._name_of(status.transfer_target))
        self._is_withdrawing = status.is_transferring_for_full_disk

    # --- what the core has done ------------------------------------------------------

    def _on_applied(self, entries: tuple[Entry, ...]) -> None:
        """These entries have been applied."""
        log_clock, batches, term = self._log.log_clock, self._log.batches, entries[-1].id.term
        log_clock.on_entries_applied()
        is_leading = self.raft_driver.is_leading
        if term == self.raft_driver.status.current_term and is_leading and not log_clock.is_leading:
            log_clock.begin_term(term)
            self.links.broadcast_ping()
            self._clock_check_timer.set_in(0)
        if term != batches.applied_term:
            batches.on_term_applied(term)
            if not (is_leading or self._admission.forwards_writes):
                # These writes were lost with this node's leadership.
                batches.reject_unsent(self._admission.redirect_to_leader())
        self._log.reads.on_log_time_advanced()
        self._listener.on_applied(entries)
        for entry in entries:
            if isinstance(entry.payload, Configuration):
                self.own_membership.on_configuration_committed(entry.payload)

    def _on_restored(self, last_included: EntryId) -> None:
        """The state machine has been restored from a snapshot."""
        self._log.batches.on_snapshot_restored(last_included.term)
        self._listener.on_restored()

    def _on_role_change(self, role: AnnounceRole) -> None:
        """The core's role, term or leader has changed."""
        log = self._log
        if role.leader not in {None, self.identity.node_id}:
            self.is_retiring = False
        if role.role is RoleName.LEADER:
            configuration = self.raft_driver.status.configuration
            log.log_clock.peer_clocks.set_configuration(configuration, self.identity.node_id)
            self._turn.info("leading", term=role.term)
        else:
            log.log_clock.end_term()
            self._proposer.end_term()
            if not self._admission.forwards_writes:
                log.batches.reject_unsent(self._admission.redirect_to_leader())
            if role.leader:  # a cluster is founded in a term that no node has led
                self._turn.info("following", leader=self._name_of(role.leader), term=role.term)
            else:
                self._turn.info("no leader", role=role.role.value, term=role.term)
        if role.leader is not None and self.links.peer_versions.supports_withdrawal(role.leader):
            log.log_clock.await_leader(role.term)  # earlier releases do not tell their time
        log.reads.cancel_retry_delay()
        self._address_changes.schedule_poll()
        self._discovery.on_cluster_change()
        self._listener.on_role_change()

    def _name_of(self, node_id: NodeId) -> str:
        member = self.raft_driver.status.configuration.member(node_id)
        known = member or self.links.hello_of(node_id)
        return known.name if known is not None else f"{node_id:016x}"

    # --- what links ask, and tell: see `LinkListener` -----------------------------------------

    @property
    def command_level(self) -> int:
        return self._log.machine.command_level

    @property
    def is_blank(self) -> bool:
        return self.own_membership.is_blank

    def is_removed(self, node_id: NodeId) -> bool:
        return self.own_membership.is_removed(node_id)

    def is_of_other_cluster(self, theirs: Hello) -> bool:
        return self.own_membership.is_of_other_cluster(theirs.cluster_id)

    def build_ping(self) -> Ping:
        log = self._log
        has_readers = log.reads.are_stale_reads_expected
        return Ping(self._turn.unix_ms, *log.log_clock.term_and_stamp(), has_readers=has_readers)

    def on_ping(self, sender: NodeId, ping: Ping) -> None:
        log_clock = self._log.log_clock
        if ping.unix_ms:
            log_clock.peer_clocks.record(sender, ping.unix_ms)
        if ping.term:
            log_clock.record_leader_time(ping.term, ping.stamp_us)

    def on_removal_notice(self, by: Hello, text: str) -> None:
        self.own_membership.on_removal_notice(by, text)

    def on_cluster_mismatch(self, theirs: Hello, address: str, how: str) -> None:
        self.cluster_mismatch.on_detected(theirs.cluster_id, address, how)

    def on_link_up(self) -> None:
        self._address_changes.schedule_poll()

    def on_peer_message(self, sender: NodeId, word: ServerMessage) -> None:
        if isinstance(word, ForwardedBatch):
            self._proposer.on_forwarded_batch(sender, word)
        elif isinstance(word, BatchRejected):
            self._forwarder.on_batch_rejected(word)
        else:
            self._listener.on_peer_message(sender, word)
