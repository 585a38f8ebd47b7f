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
from leto_sim.checkers.configuration import ConfigurationChecker
from leto_sim.checkers.coverage import CoverageCounter, CoveragePoint
from leto_sim.checkers.election import ElectionChecker, TermChecker
from leto_sim.checkers.leases import LeaseChecker
from leto_sim.checkers.log import (
    CommittedLog,
    DurabilityChecker,
    LogMatchingChecker,
    check_commits_own_term,
    check_committed,
    check_monotonic,
)
from leto_sim.checkers.observed_node import ObservedNode
from leto_sim.checkers.recovery import ForcedRecovery, ForcedRecoveryChecker
from leto_sim.checkers.requests import RequestChecker, RequestEvent
from leto_sim.checkers.state_machine import DeterminismChecker, StateMachineSafety

if TYPE_CHECKING:
    from leto_sim.checkers.log import StatusSummary
    from leto_sim.checkers.memory import ObservedCore
    from leto_sim.world.durable_log import DurableState
    from leto_sim.world.time import Clock

SendListener: TypeAlias = Callable[[ObservedNode, Send], None]
# Looked up once: reaching into an enumeration takes longer than what is done with it here.
_CANDIDATE: Final = RoleName.CANDIDATE
_LEADER: Final = RoleName.LEADER


@attrs.define
class _PreviousState:
    summary: "StatusSummary"  # after the event before
    configuration: Configuration
    has_rewritten: bool = False  # in this event: its log, or its configuration
    truncated_from: Index | None = None  # in this event: its log, from there on


class Checkers:
    """The checkers of one run. `trusts_clocks`: clocks err no more than leases allow."""

    def __init__(self, *, trusts_clocks: bool = True, config: Config | None = None) -> None:
        self.on_change: Callable[[], None] | None = None  # a user's invariants
        self.on_forced: Callable[[Configuration], None] | None = None  # by an operator
        self.now: Callable[[], Micros] = int  # of the world, once a life has shown it
        self._nodes: dict[NodeId, ObservedNode] = {}  # each in its latest life
        self._durable_states: dict[NodeId, DurableState] = {}
        self._all_durable_states: dict[NodeId, DurableState] = {}  # the lost ones too, as they were
        self._previous: dict[NodeId, _PreviousState] = {}
        self._leader_before: NodeId | None = None  # of a node that an operator orders something
        self.coverage = CoverageCounter()
        self.ledger = CommittedLog()
        self.configurations = ConfigurationChecker(self.ledger)
        self.safety = StateMachineSafety(self.ledger)
        self.determinism = DeterminismChecker()
        # Where clocks err more than leases allow, reads by lease alone may be old.
        may_be_old = (ReadPolicy.STALE,) if trusts_clocks else (ReadPolicy.STALE, ReadPolicy.LEASE)
        self.requests = RequestChecker(
            self.safety, self.ledger, self.configurations, self._nodes, may_be_old
        )
        self.leases = LeaseChecker(
            self.configurations, self._durable_states, trusts_clocks=trusts_clocks
        )
        self._elections = ElectionChecker()
        self.is_transfer_target = self._elections.is_transfer_target
        self._terms = TermChecker(config or Config())
        self.forced_recoveries = ForcedRecoveryChecker(self._elections)
        self._logs = LogMatchingChecker()
        self._durability = DurabilityChecker(self._nodes)
        attest, votes = self._durability.on_send, self._elections.on_send
        self.send_listeners: dict[type[Message], tuple[SendListener, ...]]
        self.send_listeners = dict.fromkeys(get_args(Message), (attest,)) | {
            AppendEntriesResponse: (self._on_append_response, attest),
            InstallSnapshot: (self.coverage.on_snapshot_chunk_sent, attest),
            PreVote: (votes, attest),
            PreVoteResponse: (votes, attest),
            RequestVote: (votes, attest),
            RequestVoteResponse: (votes, attest),
            TimeoutNow: (self._on_timeout_now, self.leases.on_send, attest),
        }

    @property
    def elections(self) -> int:
        return len(self._elections.leaders)

    @property
    def commits(self) -> int:
        return self.ledger.last.index

    def on_node_started(self, node: ObservedNode) -> None:
        self._nodes[node.node_id] = node
        self._durable_states[node.node_id] = self._all_durable_states[node.node_id] = (
            node.durable_state
        )
        self._previous[node.node_id] = _PreviousState(
            node.status.summary, node.status.configuration
        )
        self._durability.on_node_started(node)
        self.configurations.on_node_started(node)
        self.safety.on_node_started(node)
        self.forced_recoveries.on_node_started(node)
        self.coverage.on_node_started(node)

    def fork_for_split(self, index: Index) -> "Checkers":
        """The checkers of a new group, whose log is this group's up to that index."""
        new = Checkers()
        new.coverage, new.on_change = self.coverage, self.on_change
        new.ledger.inherit(self.ledger, index)
        new.configurations.inherit(self.configurations, index)
        new.safety.inherit(self.safety, index)
        return new

    def on_node_joins_shard(self, node: ObservedNode, old: Self, applied: Index) -> None:
        """A node of another group is about to order its first write in this group."""
        self._nodes[node.node_id] = node
        self._previous[node.node_id] = _PreviousState(
            node.status.summary, node.status.configuration
        )
        self.configurations.on_node_joins_shard(node, old.configurations)
        self.safety.on_node_started(node, applied)
        self._elections.on_node_joins_shard(node, old._elections)

    def on_disk_joins_shard(self, node: ObservedNode, old: Self) -> None:
        """That write is about to be durable: the node's disk counts only in this group."""
        old._durable_states.pop(node.node_id, None)
        self._durable_states[node.node_id] = self._all_durable_states[node.node_id] = (
            node.durable_state
        )

    def attach_clock(self, node: ObservedNode, clock: "Clock", now: Callable[[], Micros]) -> None:
        """The world shows what the node is told in this life (`before_event`, `after_event`), and when."""
        self.now = now
        self.leases.on_node_started(node, clock, now)

    def on_node_ended(self, node: ObservedNode) -> None:
        self._terms.on_leader_lost(node)
        self.requests.on_node_ended(node)
        self.coverage.on_node_ended(node)

    def on_disk_lost(self, node_id: NodeId) -> None:
        del self._durable_states[node_id]

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        """The node orders a write. Called before `node.memory` performs it."""
        if write.hard_state is not None:
            self._elections.on_write_issued(node, write.hard_state)
            self.leases.on_write_issued(node, write.hard_state)
        truncates, names = write.truncate_from is not None, write.snapshot is not None
        if truncates:
            self._previous[node.node_id].truncated_from = write.truncate_from
            if write.cluster_id is None:  # or it drops entries of the group that it leaves
                self.ledger.check_truncation(node, write)
        if truncates or names:
            self.coverage.on_write_issued(node, write)
        if write.entries and node.status.role in (_LEADER, _CANDIDATE):
            for entry in write.entries:
                if type(entry.payload) is not Configuration:
                    continue
                if entry.payload.is_forced:
                    self._on_forced_entry(node, entry.id, entry.payload)
                elif node.status.role is _LEADER:
                    self.configurations.check_promoted(node, entry.payload, self._durable_states)
        if truncates or names or write.entries:
            self._previous[node.node_id].has_rewritten = True
            self.configurations.on_write_issued(node, write)

    def _on_forced_entry(
        self, node: ObservedNode, entry: EntryId, configuration: Configuration
    ) -> None:
        """An operator gives a quorum up: another history begins, with what this node holds."""
        agreed = self.ledger.last_matching_index(node.memory_log)
        forcing = ForcedRecovery(
            at_us=self.now(), entry=entry, configuration=configuration, last_kept_index=agreed
        )
        before = self.configurations.latest_in_log(node)
        if not self.forced_recoveries.check_and_record(node, forcing, before, self._durable_states):
            return
        if self.on_forced is not None:  # before anything is forgotten: a dying node may write
            self.on_forced(configuration)
        self.coverage.record(CoveragePoint.QUORUM_GIVEN_UP)
        for historian in (
            self.ledger,
            self.configurations,
            self._elections,
            self.safety,
            self.requests,
            self._logs,
            self.determinism,
        ):
            historian.on_forced_recovery(forcing)

    def on_write_durable(self, node: ObservedNode, write: Write) -> None:
        """A write is about to be durable. Called before `node.durable_state` performs it."""
        if write.hard_state is not None:
            self._elections.on_write_durable(node, write.hard_state)
        self._logs.on_write_durable(node, write)
        if write.truncate_from is not None:
            self._durability.check_truncation(node, write)

    def on_send(self, node: ObservedNode, send: Send) -> None:
        for listener in self.send_listeners[type(send.message)]:
            listener(node, send)

    def _on_append_response(self, node: ObservedNode, send: Send) -> None:
        if self.leases.has_seen_lease:
            self.leases.on_send(node, send)
        self.requests.on_append_response(node, send)

    def _on_timeout_now(self, node: ObservedNode, send: Send) -> None:
        self._elections.on_timeout_now(node, send, self._durable_states.get(send.to))
        self.coverage.record(CoveragePoint.LEADERSHIP_HANDED_OVER)

    def before_event(
        self, node: "ObservedCore", event: MessageReceived | ConfigurationForced
    ) -> None:
        """The node is about to handle a message, or an operator's order."""
        if type(event) is ConfigurationForced:
            self._leader_before = node.status.leader
            return
        assert type(event) is MessageReceived, "there is nothing else"
        message = event.message
        self._terms.before_message(node, message)
        self._elections.has_granted_pre_vote = False
        if type(message) is AppendEntries:
            if message.lease_us or self.leases.has_seen_lease:
                self.leases.before_message(node, event.sender, message)
        elif isinstance(message, PreVote | RequestVote | TimeoutNow):
            self.leases.before_message(node, event.sender, message)

    def after_event(self, node: "ObservedCore", event: Event, shown: Micros) -> None:
        """The node has handled an event; its clock shows that. Called after `check_state_change`."""
        if type(event) is MessageReceived:
            message = event.message
            self._terms.after_message(node, event.sender, message, shown)
            is_asked = type(message) is PreVote and not message.needs_space
            if is_asked and self._elections.has_granted_pre_vote:
                self._terms.on_vote_granted(node, event.sender, shown)
            if isinstance(event.message, AppendEntriesResponse | InstallSnapshotResponse):
                self._durability.check_match_index(node, event.sender)
        elif type(event) is TimerFired and node.status.role is _LEADER:
            self._terms.on_leader_timer(node, shown)
            self.leases.on_leader_timer(node)
        elif type(event) is PeerGone:
            self._terms.on_leader_lost(node)
        elif type(event) is ConfigurationForced:
            self.forced_recoveries.after_request(node, self._leader_before)

    def on_request(self, node: ObservedNode, event: RequestEvent) -> None:
        """A client asks the node for something. Called before it is told."""
        if type(event) is ConfigurationForced:
            self.forced_recoveries.add_request(node.node_id, event)
        self.requests.on_request(node, event, self.now())

    def on_answer(self, node: ObservedNode, answer: Answer) -> None:
        outcome = answer.outcome
        if type(outcome) is Refused:
            self.forced_recoveries.remove_request(node.node_id, answer.request_id)
        elif type(outcome) is Readable and outcome.policy is ReadPolicy.LEASE:
            self.leases.on_lease_read(node, outcome)
            self.coverage.record(CoveragePoint.LEASE_READ)
        self.requests.on_answer(node, answer)

    def on_applied(self, node: ObservedNode, entries: Sequence[Entry]) -> None:
        self.safety.on_applied(node, entries)
        self.requests.on_applied(node, entries)

    def check_state_change(self, node: ObservedNode) -> None:
        """The node has handled an event. Most change nothing here: that must cost little."""
        before = self._previous[node.node_id]
        standing = node.status.summary
        if standing == before.summary and not before.has_rewritten:
            return
        check_monotonic(node, before.summary, before.truncated_from)
        if before.has_rewritten:
            self.configurations.check_active_configuration(node)
        if standing[2] != before.summary[2]:
            self._on_commit_advanced(node, before)
        if standing[:2] != before.summary[:2]:  # another role, or the same one in another term
            if standing[0] is _LEADER:
                self._elections.on_elected(node)
            elif standing[0] is _CANDIDATE and not self.forced_recoveries.has_request(node):
                self._elections.on_became_candidate(node, before.configuration)
        before.summary, before.configuration = standing, node.status.configuration
        before.has_rewritten, before.truncated_from = False, None
        if self.on_change is not None:
            self.on_change()

    def _on_commit_advanced(self, node: ObservedNode, before: _PreviousState) -> None:
        if node.status.role is _LEADER is before.summary[0]:
            check_commits_own_term(node)
        fresh = self.ledger.on_commit_advanced(node)
        if fresh:
            now = node.status.configuration
            # A joint configuration is left when it is committed, by both of its quorums:
            # what follows in the same event has no part in that.
            same = before.configuration is now or before.configuration.is_joint
            configurations = (before.configuration,) if same else (before.configuration, now)
            check_committed(
                node, fresh[-1], configurations, self._durable_states, self._all_durable_states
            )
