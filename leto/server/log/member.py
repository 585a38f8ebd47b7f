"""A node that has booted, as a member of its cluster.

Responsible for connecting the consensus core with the disk, the links and the state machine. Each rule is in the module
that it concerns.

Invariants:
    1. This node proposes entries, and lets time pass, only while it leads.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol, TypeAlias

from leto.log_words import SERVER_WORDS_LEVEL, correct_clock, reach_level
from leto.raft.actions import AnnounceRole, Committed, Outcome, Refused, RoleName, Transferred
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry
from leto.raft.events import DiskRoomChanged, Event, WriteFailed
from leto.raft.node import Node
from leto.raft.types import EntryId, NodeId
from leto.resp import OK, ErrorReply, Reply, Request, encode_request
from leto.server.host.host import EXIT_DATA, EXIT_FAILED, Host
from leto.server.host.identity import Identity
from leto.server.host.links import Links, LinkUser
from leto.server.host.timers import Alarm
from leto.server.log.consensus import Consensus
from leto.server.log.entries import encode_entry
from leto.server.log.forwarder import Forwarder
from leto.server.log.log import Log
from leto.server.log.members.hints import Hints
from leto.server.log.members.joining import Joining
from leto.server.log.members.membership import Membership
from leto.server.log.members.other_cluster import OtherCluster
from leto.server.log.members.own_membership import OwnMembership
from leto.server.log.members.relocation import Relocation
from leto.server.log.proposer import Proposer
from leto.server.log.replica import Replica
from leto.server.log.slots import NoClient, WriteSlot
from leto.server.log.storage import Storage
from leto.server.log.timekeeping import COMPARE_EVERY_US
from leto.wal import Opened
from leto.wire import (
    BatchRefused,
    ClusterId,
    ComparisonWord,
    ForServers,
    ForwardedBatch,
    ForwardedOrder,
    Hello,
    OrderAnswered,
    Ping,
)

ForDoors: TypeAlias = ForwardedOrder | OrderAnswered | ComparisonWord
"""A message from a door of one node to the same door of another."""


class Listener(Protocol):
    """Is told what the log has done."""

    def applied(self, entries: tuple[Entry, ...]) -> None:
        """These entries have been applied."""
        ...

    def restored(self) -> None:
        """The state machine has been restored from a snapshot."""
        ...

    def role_changed(self) -> None:
        """The core's role, term or leader has changed."""
        ...

    def received(self, sender: NodeId, word: ForDoors) -> None:
        """Another node has a message for a door."""
        ...


def _compare_nothing(answer: Callable[[Reply], None]) -> None:
    answer(ErrorReply("ERR a program's nodes compare the results of its commands by themselves"))


def _have_no_groups(_request: Request, answer: Callable[[Reply], None]) -> None:
    answer(ErrorReply("ERR only a cluster with keys can be divided, not the nodes of a program"))


class Member(LinkUser):
    """The member: `run` does its work in a turn."""

    def __init__(
        self,
        host: Host,
        log: Log,
        links: Links,
        opened: Opened,
        identity: Identity,
        listener: Listener,
    ) -> None:
        self._host = host
        self._log = log
        self._objections = log.objections
        self._listener = listener
        self._turn = host.turn
        self._events: deque[Event] = deque()
        self.identity = identity
        self.links = links
        self.storage = Storage(
            host.lane,
            opened.log,
            log.machine,
            turn=host.turn,
            timers=host.timers,
            room=host.room,
            limits=host.settings.limits,
            tell=self._events.append,
            corrupt=lambda text: host.stop(EXIT_DATA, f"the data directory is damaged: {text}"),
            restored=self._restored,
        )
        node = Node(host.settings.raft, opened.restored, host.dice)

        def begin_to_join() -> Joining:
            return Joining(host, identity, opened.log, node.status, self._events.append)

        self.own_membership = OwnMembership(
            host,
            identity,
            node.status,
            opened.log,
            begin_to_join if host.settings.join else None,
        )
        self.other_cluster = OtherCluster(host, log.machine, identity, opened.log)
        self.replica = replica = Replica(
            node,
            self._events,
            host.turn,
            host.settings.limits,
            self.storage,
            log,
            send=links.send,
            applied=self._applied,
            role_changed=self._role_changed,
            fail=lambda reason: host.stop(
                EXIT_FAILED,
                f"the disk has failed, so this node stops: {reason}; check it, then restart",
            ),
        )
        self.consensus = Consensus(
            raft=replica.status,
            identity=identity,
            own_membership=self.own_membership,
            other_cluster=self.other_cluster,
            storage=self.storage,
            links=links,
            log_end=replica.status.last_log.index,
        )
        self._proposer = Proposer(host, log, replica, self.storage, links)
        self._forwarder = Forwarder(host, log, replica.status, links)
        self.membership = Membership(host, log.machine, replica, links, identity)
        self._relocation = Relocation(host, replica, links, identity)
        self._configuration: Configuration | None = None
        self._hints = Hints(
            host, identity, replica.status, links, self.own_membership, self.other_cluster
        )
        self.compare: Callable[[Callable[[Reply], None]], None] = _compare_nothing  # see `KeyDoor`
        # Given by `leto.server.groups`.
        self.serve_groups: Callable[[Request, Callable[[Reply], None]], None] = _have_no_groups
        self.when_configured: Callable[[], None] = lambda: None
        # Set until the core has ordered the write that names this cluster.
        self._next_cluster: ClusterId | None = None
        self.is_retiring = False  # another node is to lead, since this one stops; written here
        self._is_withdrawing = False  # another node is to lead, since this one's disk is full
        self._compare = Alarm(host.timers, self._compare_clocks)
        links.open(identity, self, self._events.append)
        log.reads.when_expected = links.tell_time

    # --- a turn ------------------------------------------------------------------

    def run(self) -> None:
        """Let the core and the parts of the log work until all are quiet."""
        replica, reads, applier, storage = (
            self.replica,
            self._log.reads,
            self._log.applier,
            self.storage,
        )
        while True:
            if replica.run():
                if replica.status.configuration is not self._configuration:
                    self._follow_configuration()
                if replica.has_fired:  # a withdrawal begins and ends by the core's timer
                    self._follow_withdrawal()
                is_changing = storage.is_restoring or applier.is_amid_entry
                if is_changing != reads.is_barred:
                    reads.bar(is_changing=is_changing)
            if replica.is_leading:
                self._proposer.run()
            else:
                self._forwarder.run()
            if reads.waiting:
                reads.ask(replica.request_read)
            if not replica.events:
                return

    def disk_failed(self, reason: str) -> None:
        """A disk job has failed: the contents of the disk are unknown."""
        self._events.append(WriteFailed(reason))

    def disk_room_changed(self) -> None:
        """The disk has room for more commands again, or none beyond its reserve."""
        room = self._host.room
        self._events.append(DiskRoomChanged(room.has_room, room.has_reserve))

    def recover(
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

        self.replica.force_configuration(survivors, tell)

    def upgrade(self, answer: Callable[[Reply], None]) -> None:
        """Let the log use this release's new commands, on an operator's order."""
        if not self._log.machine.takes_levels:
            answer(OK)  # its content does not depend on levels
            return
        level = self._log.machine.newest_level
        lagging = self.consensus.members_below(level)
        if lagging:
            names = ", ".join(lagging)
            answer(ErrorReply(f"ERR upgrade or start {names} first; nothing was changed"))
            return

        def tell(reply: Reply) -> Reply:
            answer(reply)
            return reply

        slot = WriteSlot(NoClient(), [reach_level(level)], self._turn.now)
        slot.then = tell
        self._log.batches.add_first(slot)

    # --- a new group ----------------------------------------------------------------

    def divide(self, cluster_id: ClusterId, first_request: Request) -> None:
        """The entry that is being applied makes this node a voter of a new group, whose log begins with this request."""
        self._turn.info("moving to a new group", group=f"{cluster_id:016x}")
        self.links.close("this node moves to a new group")
        entry = encode_entry(self._log.machine.stamp_ms, [encode_request(first_request)])
        self._next_cluster = cluster_id
        self.replica.divide(cluster_id, entry.joined())

    def _enter_new_group(self, cluster_id: ClusterId) -> None:
        """The core has ordered the write that names the new group. Peers hear of the group when the write is durable."""
        self._next_cluster = None
        self._log.batches.put_all_back()  # see `Proposer`, invariant 6
        self._log.timekeeper.forget_terms_after(self.replica.status.last_log.term)

        def written(_data: tuple[bytes, ...]) -> None:
            self.identity.cluster_id = cluster_id
            self.links.open(self.identity, self, self._events.append)

        self._host.lane.perform((), written)

    # --- the end of a leader ---------------------------------------------------------

    def retire(self) -> None:
        """This node stops: let another one lead, if there is one that could (§3.10)."""
        if self.replica.is_leading:
            self.is_retiring = True
            self.replica.request_transfer(None, self._retired)

    def _retired(self, outcome: Outcome) -> None:
        # Retiring ends when another node leads: until then the next leader may need our vote.
        self.is_retiring = isinstance(outcome, Transferred)

    def _compare_clocks(self) -> None:
        timekeeper = self._log.timekeeper
        if timekeeper.is_leading:
            correction_ms = timekeeper.compare()
            if correction_ms is not None:
                self._correct_time(correction_ms)
            self._compare.set_in(COMPARE_EVERY_US)

    def _correct_time(self, correction_ms: int) -> None:
        machine = self._log.machine
        level = SERVER_WORDS_LEVEL
        if machine.command_level < level and self.consensus.members_below(level):
            return  # older nodes would not know the word
        level = self.consensus.level_to_reach(machine, level)
        self._turn.warn(
            "Unix time by the log was not that of the members' clocks",
            corrected_by=f"{(correction_ms - machine.correction_ms) / 1000:+.1f} s",
        )
        requests = [reach_level(level), correct_clock(correction_ms)]
        self._log.batches.add_first(WriteSlot(NoClient(), requests, self._turn.now))

    def _follow_configuration(self) -> None:
        self._configuration = configuration = self.replica.status.configuration
        if configuration.is_forced:
            names = ",".join(member.name for member in configuration.members)
            self._turn.error("RECOVERY: the configuration was forced", members=names)
        self.links.follow(configuration)
        self.own_membership.follow(configuration)
        self._log.timekeeper.clocks.follow(configuration, self.identity.node_id)
        self._relocation.look_soon()
        self._hints.follow()
        if self._next_cluster is not None and self._next_cluster == self.storage.log.cluster_id:
            self._enter_new_group(self._next_cluster)
        self.when_configured()

    def _follow_withdrawal(self) -> None:
        status = self.replica.status
        if status.is_withdrawing and not self._is_withdrawing:
            assert status.transfer_target is not None, "a withdrawal has a target"
            has_room = self._host.room.has_room
            reason = "too few nodes that answer have room" if has_room else "the disk stays full"
            self._turn.warn(f"handing over: {reason}", to=self._name_of(status.transfer_target))
        self._is_withdrawing = status.is_withdrawing

    # --- what the core has done ------------------------------------------------------

    def _applied(self, entries: tuple[Entry, ...]) -> None:
        """These entries have been applied."""
        timekeeper, batches, term = self._log.timekeeper, self._log.batches, entries[-1].id.term
        timekeeper.time_has_passed()
        is_leading = self.replica.is_leading
        if term == self.replica.status.current_term and is_leading and not timekeeper.is_leading:
            timekeeper.begin_term(term)
            self.links.tell_time()
            self._compare.set_in(0)
        if term != batches.applied_term:
            batches.follow(term)
            if not (is_leading or self._objections.forwards):
                # These writes were lost with this node's leadership.
                batches.withdraw(self._objections.who_leads())
        self._log.reads.time_has_passed()
        self._listener.applied(entries)
        for entry in entries:
            if isinstance(entry.payload, Configuration):
                self.own_membership.committed(entry.payload)

    def _restored(self, last_included: EntryId) -> None:
        """The state machine has been restored from a snapshot."""
        self._log.batches.lose_track(last_included.term)
        self._listener.restored()

    def _role_changed(self, role: AnnounceRole) -> None:
        """The core's role, term or leader has changed."""
        log = self._log
        if role.leader not in {None, self.identity.node_id}:
            self.is_retiring = False
        if role.role is RoleName.LEADER:
            configuration = self.replica.status.configuration
            log.timekeeper.clocks.follow(configuration, self.identity.node_id)
            self._turn.info("leading", term=role.term)
        else:
            log.timekeeper.end_term()
            self._proposer.end_term()
            if not self._objections.forwards:
                log.batches.withdraw(self._objections.who_leads())
            if role.leader:  # a cluster is founded in a term that no node has led
                self._turn.info("following", leader=self._name_of(role.leader), term=role.term)
            else:
                self._turn.info("no leader", role=role.role.value, term=role.term)
        if role.leader is not None and self.links.releases.lets_withdraw(role.leader):
            log.timekeeper.await_leader(role.term)  # earlier releases do not tell their time
        log.reads.ask_at_once()
        self._relocation.look_soon()
        self._hints.follow()
        self._listener.role_changed()

    def _name_of(self, node_id: NodeId) -> str:
        member = self.replica.status.configuration.member(node_id)
        known = member or self.links.hello_of(node_id)
        return known.name if known is not None else f"{node_id:016x}"

    # --- what links ask, and tell: see `LinkUser` -----------------------------------------

    @property
    def command_level(self) -> int:
        return self._log.machine.command_level

    @property
    def is_blank(self) -> bool:
        return self.own_membership.is_blank

    def has_seen_leave(self, node_id: NodeId) -> bool:
        return self.own_membership.has_seen_leave(node_id)

    def is_of_other_cluster(self, theirs: Hello) -> bool:
        return self.own_membership.is_of_other_cluster(theirs.cluster_id)

    def ping(self) -> Ping:
        log = self._log
        has_readers = log.reads.are_old_expected
        return Ping(self._turn.unix_ms, *log.timekeeper.shown(), has_readers=has_readers)

    def heard_ping(self, sender: NodeId, ping: Ping) -> None:
        timekeeper = self._log.timekeeper
        if ping.unix_ms:
            timekeeper.clocks.told(sender, ping.unix_ms)
        if ping.term:
            timekeeper.heard(ping.term, ping.stamp_us)

    def told_removed(self, by: Hello, text: str) -> None:
        self.own_membership.told_removed(by, text)

    def met_other_cluster(self, theirs: Hello, address: str, how: str) -> None:
        self.other_cluster.met(theirs.cluster_id, address, how)

    def met(self) -> None:
        self._relocation.look_soon()

    def received(self, sender: NodeId, word: ForServers) -> None:
        if isinstance(word, ForwardedBatch):
            self._proposer.receive(sender, word)
        elif isinstance(word, BatchRefused):
            self._forwarder.refused(word)
        else:
            self._listener.received(sender, word)
