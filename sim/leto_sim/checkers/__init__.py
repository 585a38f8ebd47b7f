"""What must hold, checked at every event of a run.

`Checkers` is what a world calls while things happen; the first property that does not hold raises
`PropertyViolated`. Linearizability is judged at a run's end (`leto_sim.lincheck.search`).
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Self, TypeAlias, get_args

import attrs

from leto.raft import Config
from leto.raft.actions import Answer, Readable, Refused, RoleName, Send, Write
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry
from leto.raft.events import (
    ConfigurationForced,
    Event,
    MessageReceived,
    PeerGone,
    ReadPolicy,
    TimerFired,
)
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.types import EntryId, Index, Micros, NodeId
from leto_sim.checkers.configuration import Configurations
from leto_sim.checkers.election import Elections, Terms
from leto_sim.checkers.leases import Leases
from leto_sim.checkers.log import (
    Durability,
    Ledger,
    Logs,
    check_committed,
    check_leader,
    check_standing,
)
from leto_sim.checkers.observed import Observed
from leto_sim.checkers.recovery import Forcing, Forcings
from leto_sim.checkers.requests import Requested, Requests
from leto_sim.checkers.situations import Situation, Situations
from leto_sim.checkers.state_machine import Determinism, StateMachineSafety

if TYPE_CHECKING:
    from leto_sim.checkers.log import Standing
    from leto_sim.checkers.memory import Core
    from leto_sim.world.log_on_disk import Platter
    from leto_sim.world.time import Clock

Listener: TypeAlias = Callable[[Observed, Send], None]
# Looked up once: reaching into an enumeration takes longer than what is done with it here.
_CANDIDATE: Final = RoleName.CANDIDATE
_LEADER: Final = RoleName.LEADER


@attrs.define
class _Before:
    standing: "Standing"  # after the event before
    configuration: Configuration
    has_rewritten: bool = False  # in this event: its log, or its configuration
    truncated: Index | None = None  # in this event: its log, from there on


class Checkers:
    """The checkers of one run. `trusts_clocks`: clocks err no more than leases allow."""

    def __init__(self, *, trusts_clocks: bool = True, config: Config | None = None) -> None:
        self.on_change: Callable[[], None] | None = None  # a user's invariants
        self.on_forced: Callable[[Configuration], None] | None = None  # by an operator
        self.now: Callable[[], Micros] = int  # of the world, once a life has shown it
        self._nodes: dict[NodeId, Observed] = {}  # each in its latest life
        self._platters: dict[NodeId, Platter] = {}
        self._ever: dict[NodeId, Platter] = {}  # the lost ones too, as they were
        self._before: dict[NodeId, _Before] = {}
        self._leader_before: NodeId | None = None  # of a node that an operator orders something
        self.situations = Situations()
        self.ledger = Ledger()
        self.configurations = Configurations(self.ledger)
        self.safety = StateMachineSafety(self.ledger)
        self.determinism = Determinism()
        # Where clocks err more than leases allow, reads by lease alone may be old.
        may_be_old = (ReadPolicy.STALE,) if trusts_clocks else (ReadPolicy.STALE, ReadPolicy.LEASE)
        self.requests = Requests(
            self.safety, self.ledger, self.configurations, self._nodes, may_be_old
        )
        self.leases = Leases(self.configurations, self._platters, are_judged=trusts_clocks)
        self._elections = Elections()
        self.was_sent = self._elections.was_sent
        self._terms = Terms(config or Config())
        self.forcings = Forcings(self._elections)
        self._logs = Logs()
        self._durability = Durability(self._nodes)
        attest, votes = self._durability.sent, self._elections.sent
        self.listeners: dict[type[Message], tuple[Listener, ...]]
        self.listeners = dict.fromkeys(get_args(Message), (attest,)) | {
            AppendEntriesResponse: (self._follows, attest),
            InstallSnapshot: (self.situations.sends_chunk, attest),
            PreVote: (votes, attest),
            PreVoteResponse: (votes, attest),
            RequestVote: (votes, attest),
            RequestVoteResponse: (votes, attest),
            TimeoutNow: (self._hands_over, self.leases.sent, attest),
        }

    @property
    def elections(self) -> int:
        return len(self._elections.leaders)

    @property
    def commits(self) -> int:
        return self.ledger.last.index

    def node_started(self, node: Observed) -> None:
        self._nodes[node.node_id] = node
        self._platters[node.node_id] = self._ever[node.node_id] = node.platter
        self._before[node.node_id] = _Before(node.status.standing, node.status.configuration)
        self._durability.started(node)
        self.configurations.started(node)
        self.safety.started(node)
        self.forcings.started(node)
        self.situations.started(node)

    def divided(self, index: Index) -> "Checkers":
        """The checkers of a new group, whose log is this group's up to that index."""
        new = Checkers()
        new.situations, new.on_change = self.situations, self.on_change
        new.ledger.inherit(self.ledger, index)
        new.configurations.inherit(self.configurations, index)
        new.safety.inherit(self.safety, index)
        return new

    def node_moves(self, node: Observed, old: Self, applied: Index) -> None:
        """A node of another group is about to order its first write in this group."""
        self._nodes[node.node_id] = node
        self._before[node.node_id] = _Before(node.status.standing, node.status.configuration)
        self.configurations.moved(node, old.configurations)
        self.safety.started(node, applied)
        self._elections.moved(node, old._elections)

    def disk_moves(self, node: Observed, old: Self) -> None:
        """That write is about to be durable: the node's disk counts only in this group."""
        old._platters.pop(node.node_id, None)
        self._platters[node.node_id] = self._ever[node.node_id] = node.platter

    def shows_clock(self, node: Observed, clock: "Clock", now: Callable[[], Micros]) -> None:
        """The world shows what the node is told in this life (`hears`, `considered`), and when."""
        self.now = now
        self.leases.started(node, clock, now)

    def node_ended(self, node: Observed) -> None:
        self._terms.leader_lost(node)
        self.requests.ended(node)
        self.situations.ended(node)

    def disk_lost(self, node_id: NodeId) -> None:
        del self._platters[node_id]

    def write_issued(self, node: Observed, write: Write) -> None:
        """The node orders a write. Called before `node.memory` performs it."""
        if write.hard_state is not None:
            self._elections.write_issued(node, write.hard_state)
            self.leases.write_issued(node, write.hard_state)
        truncates, names = write.truncate_from is not None, write.snapshot is not None
        if truncates:
            self._before[node.node_id].truncated = write.truncate_from
            if write.cluster_id is None:  # or it drops entries of the group that it leaves
                self.ledger.truncates(node, write)
        if truncates or names:
            self.situations.write_issued(node, write)
        if write.entries and node.status.role in (_LEADER, _CANDIDATE):
            for entry in write.entries:
                if type(entry.payload) is not Configuration:
                    continue
                if entry.payload.is_forced:
                    self._force(node, entry.id, entry.payload)
                elif node.status.role is _LEADER:
                    self.configurations.check_promoted(node, entry.payload, self._platters)
        if truncates or names or write.entries:
            self._before[node.node_id].has_rewritten = True
            self.configurations.write_issued(node, write)

    def _force(self, node: Observed, entry: EntryId, configuration: Configuration) -> None:
        """An operator gives a quorum up: another history begins, with what this node holds."""
        agreed = self.ledger.agreement(node.memory)
        forcing = Forcing(at_us=self.now(), entry=entry, configuration=configuration, agreed=agreed)
        before = self.configurations.last_of(node)
        if not self.forcings.force(node, forcing, before, self._platters):
            return
        if self.on_forced is not None:  # before anything is forgotten: a dying node may write
            self.on_forced(configuration)
        self.situations.occurred(Situation.QUORUM_GIVEN_UP)
        for historian in (
            self.ledger,
            self.configurations,
            self._elections,
            self.safety,
            self.requests,
            self._logs,
            self.determinism,
        ):
            historian.forced(forcing)

    def write_durable(self, node: Observed, write: Write) -> None:
        """A write is about to be durable. Called before `node.platter` performs it."""
        if write.hard_state is not None:
            self._elections.became_durable(node, write.hard_state)
        self._logs.became_durable(node, write)
        if write.truncate_from is not None:
            self._durability.truncates(node, write)

    def sent(self, node: Observed, send: Send) -> None:
        for listener in self.listeners[type(send.message)]:
            listener(node, send)

    def _follows(self, node: Observed, send: Send) -> None:
        if self.leases.are_given:
            self.leases.sent(node, send)
        self.requests.followed(node, send)

    def _hands_over(self, node: Observed, send: Send) -> None:
        self._elections.hands_over(node, send, self._platters.get(send.to))
        self.situations.occurred(Situation.LEADERSHIP_HANDED_OVER)

    def hears(self, node: "Core", event: MessageReceived | ConfigurationForced) -> None:
        """The node is about to handle a message, or an operator's order."""
        if type(event) is ConfigurationForced:
            self._leader_before = node.status.leader
            return
        assert type(event) is MessageReceived, "there is nothing else"
        message = event.message
        self._terms.hears(node, message)
        self._elections.has_granted = False
        if type(message) is AppendEntries:
            if message.lease_us or self.leases.are_given:
                self.leases.hears(node, event.sender, message)
        elif isinstance(message, PreVote | RequestVote | TimeoutNow):
            self.leases.hears(node, event.sender, message)

    def considered(self, node: "Core", event: Event, shown: Micros) -> None:
        """The node has handled an event; its clock shows that. Called after `handled`."""
        if type(event) is MessageReceived:
            message = event.message
            self._terms.heard(node, event.sender, message, shown)
            is_asked = type(message) is PreVote and not message.needs_room
            if is_asked and self._elections.has_granted:
                self._terms.elects(node, event.sender, shown)
            if isinstance(event.message, AppendEntriesResponse | InstallSnapshotResponse):
                self._durability.counted(node, event.sender)
        elif type(event) is TimerFired and node.status.role is _LEADER:
            self._terms.woken(node, shown)
            self.leases.woken(node)
        elif type(event) is PeerGone:
            self._terms.leader_lost(node)
        elif type(event) is ConfigurationForced:
            self.forcings.considered(node, self._leader_before)

    def requested(self, node: Observed, event: Requested) -> None:
        """A client asks the node for something. Called before it is told."""
        if type(event) is ConfigurationForced:
            self.forcings.may_be_told(node.node_id, event)
        self.requests.requested(node, event, self.now())

    def answered(self, node: Observed, answer: Answer) -> None:
        outcome = answer.outcome
        if type(outcome) is Refused:
            self.forcings.is_not_told(node.node_id, answer.request_id)
        elif type(outcome) is Readable and outcome.policy is ReadPolicy.LEASE:
            self.leases.answered(node, outcome)
            self.situations.occurred(Situation.LEASE_READ)
        self.requests.answered(node, answer)

    def applied(self, node: Observed, entries: Sequence[Entry]) -> None:
        self.safety.applied(node, entries)
        self.requests.applied(node, entries)

    def handled(self, node: Observed) -> None:
        """The node has handled an event. Most change nothing here: that must cost little."""
        before = self._before[node.node_id]
        standing = node.status.standing
        if standing == before.standing and not before.has_rewritten:
            return
        check_standing(node, before.standing, before.truncated)
        if before.has_rewritten:
            self.configurations.handled(node)
        if standing[2] != before.standing[2]:
            self._commit_advanced(node, before)
        if standing[:2] != before.standing[:2]:  # another role, or the same one in another term
            if standing[0] is _LEADER:
                self._elections.elected(node)
            elif standing[0] is _CANDIDATE and not self.forcings.has_order(node):
                self._elections.campaigned(node, before.configuration)
        before.standing, before.configuration = standing, node.status.configuration
        before.has_rewritten, before.truncated = False, None
        if self.on_change is not None:
            self.on_change()

    def _commit_advanced(self, node: Observed, before: _Before) -> None:
        if node.status.role is _LEADER is before.standing[0]:
            check_leader(node)
        fresh = self.ledger.commit_advanced(node)
        if fresh:
            now = node.status.configuration
            # A joint configuration is left when it is committed, by both of its quorums:
            # what follows in the same event has no part in that.
            same = before.configuration is now or before.configuration.is_joint
            configurations = (before.configuration,) if same else (before.configuration, now)
            check_committed(node, fresh[-1], configurations, self._platters, self._ever)
