"""Property checkers that run at every event of a simulation.

The simulator calls the hooks of `Checkers` as things happen, and the first violated property raises
`PropertyViolated`. Linearizability is checked separately, at the end of a run
(`leto_sim.lincheck.search`).

- `checker`: the base class, whose hooks a checker overrides.
- `observed_node`, `machine_state`: the checkers' view of a node, and of its machine.
- `quorum`, `forced_recovery`: definitions that several checkers share.
- `election`, `log`, `state_machine`, `configuration`: Raft's safety properties.
- `divergence`: the evidence for state machines that differ.
- `leases`, `requests`: lease reads, and the answers that clients get.
- `recovery`: forced recovery after a lost quorum.
- `liveness`, `memory`: progress of a healed cluster, and bounded memory.
- `traffic`: bounded bytes on links without loss.
- `coverage`: counters for rare situations.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final, Self, get_args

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
    InstallSnapshotResponse,
    Message,
    PreVote,
    ReadIndex,
    RequestVote,
    TimeoutNow,
)
from leto.raft.types import EntryId, Index, Micros, NodeId
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.configuration import ConfigurationChecker
from leto_sim.checkers.coverage import CoverageCounter, CoveragePoint
from leto_sim.checkers.election import ElectionChecker, TermChecker
from leto_sim.checkers.forced_recovery import ForcedRecovery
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
from leto_sim.checkers.recovery import ForcedRecoveryChecker
from leto_sim.checkers.requests import RequestChecker, RequestEvent
from leto_sim.checkers.state_machine import DeterminismChecker, StateMachineSafety
from leto_sim.world.durable_log import DurableState
from leto_sim.world.time import Clock
lazy from leto_sim.checkers.log import StatusSummary
lazy from leto_sim.checkers.memory import ObservedCore

type SendListener = Callable[[ObservedNode, Send], None]
# Cached, because looking up an enum member is slower than the comparisons that use it.
_CANDIDATE: Final = RoleName.CANDIDATE
_LEADER: Final = RoleName.LEADER
_HOOK_NAMES: Final = tuple(name for name in vars(Checker) if name.startswith("on_"))
_VOTING_TYPES: Final = (PreVote, RequestVote, TimeoutNow)
_ACKNOWLEDGEMENT_TYPES: Final = (AppendEntriesResponse, InstallSnapshotResponse)


@attrs.define
class _PreviousState:
    """A node's state before the current event, and how that event has changed its log."""

    summary: "StatusSummary"  # as of the end of the previous event
    configuration: Configuration
    has_log_changed: bool = False  # the event wrote entries, a truncation or a snapshot
    truncated_from: Index | None = None  # the first index that the event truncated


class Checkers:
    """All checkers of one Raft group, and the hooks through which the simulator feeds them.

    `trusts_clocks` says that clock drift stays within the bound that leases tolerate.
    """

    def __init__(
        self,
        *,
        trusts_clocks: bool = True,
        config: Config | None = None,
        coverage: CoverageCounter | None = None,
    ) -> None:
        """Create all checkers.

        If `trusts_clocks` is false, clocks may drift beyond what leases tolerate, so lease reads
        are allowed to be stale. `config` gives the Raft timeouts that some checks depend on.
        """
        self.on_change: Callable[[], None] | None = None  # checks the user's invariants
        # Called on a forced recovery.
        self.on_configuration_forced: Callable[[Configuration], None] | None = None
        self.now: Callable[[], Micros] = int  # virtual time; set by `attach_clock`
        self._nodes: dict[NodeId, ObservedNode] = {}  # each node's latest incarnation
        self._durable_states: dict[NodeId, DurableState] = {}
        self._all_durable_states: dict[NodeId, DurableState] = {}  # includes lost disks
        self._previous: dict[NodeId, _PreviousState] = {}
        # The leader that a node knew just before it handled a forced recovery request.
        self._leader_before: NodeId | None = None
        self.coverage = coverage or CoverageCounter()
        self.committed_log = CommittedLog()
        self.configurations = ConfigurationChecker(self.committed_log)
        self.safety = StateMachineSafety(self.committed_log)
        self.determinism = DeterminismChecker(self.safety.was_restored)
        # If clocks drift more than leases tolerate, lease reads may be stale.
        stale_policies = (
            (ReadPolicy.STALE,) if trusts_clocks else (ReadPolicy.STALE, ReadPolicy.LEASE)
        )
        self.requests = RequestChecker(
            self.safety, self.committed_log, self.configurations, self._nodes, stale_policies
        )
        self.leases = LeaseChecker(
            self.configurations, self._durable_states, trusts_clocks=trusts_clocks
        )
        self._elections = ElectionChecker()
        self.is_transfer_target = self._elections.is_transfer_target
        self._terms = TermChecker(config or Config())
        self.forced_recoveries = ForcedRecoveryChecker(self._elections)
        self._durability = DurabilityChecker(self._nodes)
        self._hooks = defaultdict[str, list[Callable[..., None]]](list)  # by their names
        self.send_listeners: dict[type[Message], tuple[SendListener, ...]]
        self.send_listeners = dict.fromkeys(get_args(Message), ()) | {
            AppendEntriesResponse: (self._on_append_response,),
            ReadIndex: (self.requests.on_leader_acknowledged,),
            TimeoutNow: (self._on_timeout_now,),
        }
        for checker in (
            self._elections,
            self._terms,
            self.leases,
            self._durability,
            LogMatchingChecker(),
            self.committed_log,
            self.configurations,
            self.safety,
            self.determinism,
            self.requests,
            self.forced_recoveries,
            self.coverage,
        ):
            self.add(checker)

    def add(self, checker: Checker) -> None:
        """Call the hooks that a checker overrides, after those of the earlier checkers."""
        for name in _HOOK_NAMES:
            if getattr(type(checker), name) is not getattr(Checker, name):
                self._hooks[name].append(getattr(checker, name))
        for message_type in checker.message_types:
            self.send_listeners[message_type] += (checker.on_send,)

    @property
    def elections(self) -> int:
        """The number of terms in which a leader was elected."""
        return len(self._elections.leaders)

    @property
    def commits(self) -> int:
        """The number of committed entries."""
        return self.committed_log.last.index

    def on_node_started(self, node: ObservedNode) -> None:
        """Register a new incarnation of a node, and check the state that it has recovered."""
        self._nodes[node.node_id] = node
        self._durable_states[node.node_id] = self._all_durable_states[node.node_id] = (
            node.durable_state
        )
        self._previous[node.node_id] = _PreviousState(
            node.status.summary, node.status.configuration
        )
        for hook in self._hooks["on_node_started"]:
            hook(node)

    def fork_for_split(self, index: Index) -> Checkers:
        """Return checkers for a new shard that shares this shard's log up to `index`.

        The new checkers share this one's coverage counters and `on_change` callback.
        """
        forked = Checkers(coverage=self.coverage)
        forked.on_change = self.on_change
        forked.committed_log.inherit(self.committed_log, index)
        forked.configurations.inherit(self.configurations, index)
        forked.safety.inherit(self.safety, index)
        return forked

    def on_node_joins_shard(
        self, node: ObservedNode, previous_shard: Self, last_applied: Index
    ) -> None:
        """Register a node that a shard split moves here, before its first write in this shard.

        `previous_shard` holds the checkers of the shard that it leaves.
        """
        self._nodes[node.node_id] = node
        self._previous[node.node_id] = _PreviousState(
            node.status.summary, node.status.configuration
        )
        self.configurations.on_node_joins_shard(node, previous_shard.configurations)
        self.safety.on_node_started(node, last_applied)
        self._elections.on_node_joins_shard(node, previous_shard._elections)

    def on_disk_joins_shard(self, node: ObservedNode, previous_shard: Self) -> None:
        """Count a node's disk for this shard, and no longer for the checkers of `previous_shard`.

        Called when a split moves the node, as soon as its first write in this shard is durable.
        """
        previous_shard._durable_states.pop(node.node_id, None)
        self._durable_states[node.node_id] = self._all_durable_states[node.node_id] = (
            node.durable_state
        )

    def attach_clock(self, node: ObservedNode, clock: "Clock", now: Callable[[], Micros]) -> None:
        """Register a node's clock and the source of virtual time.

        From now on, the simulator must call `before_event` and `after_event` for this incarnation.
        """
        self.now = now
        self.leases.attach_clock(node, clock, now)

    def on_node_ended(self, node: ObservedNode) -> None:
        """Forget the volatile state of a node that has crashed or stopped."""
        for hook in self._hooks["on_node_ended"]:
            hook(node)

    def on_disk_lost(self, node_id: NodeId) -> None:
        """Stop counting a node's disk among those that can still vote or be read."""
        del self._durable_states[node_id]

    def on_chunk_written(self, node: ObservedNode, size_bytes: int) -> None:
        """Count a received snapshot chunk that a server stores outside of its log."""
        for hook in self._hooks["on_chunk_written"]:
            hook(node, size_bytes)

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        """Check a storage write that the node has issued, before it changes `node.memory_log`.

        Check a new term or vote, a truncation, and any configuration entry that a leader or a
        forced recovery appends. `has_log_changed` tells `check_state_change` that the log has
        changed.
        """
        for hook in self._hooks["on_write_issued"]:
            hook(node, write)
        truncates, has_snapshot = write.truncate_from is not None, write.snapshot is not None
        if truncates:
            self._previous[node.node_id].truncated_from = write.truncate_from
            if write.cluster_id is None:  # otherwise it drops entries of the shard that it leaves
                self.committed_log.check_truncation(node, write)
        if write.entries and node.status.role in (_LEADER, _CANDIDATE):
            for entry in write.entries:
                if type(entry.payload) is not Configuration:
                    continue
                if entry.payload.is_forced:
                    self._on_forced_entry(node, entry.id, entry.payload)
                # An operator may promote a member that lags; the leader by itself must not.
                elif node.status.role is _LEADER and not self.requests.is_voter_requested(node):
                    self.configurations.check_promoted(node, entry.payload, self._durable_states)
        if truncates or has_snapshot or write.entries:
            self._previous[node.node_id].has_log_changed = True
            self.configurations.on_log_written(node, write)

    def _on_forced_entry(
        self, node: ObservedNode, entry_id: EntryId, configuration: Configuration
    ) -> None:
        """Check the entry of a forced quorum recovery, and make all checkers drop the lost history.

        After a forced recovery, the history continues from this node's log.
        """
        last_kept_index = self.committed_log.last_matching_index(node.memory_log)
        recovery = ForcedRecovery(
            at_us=self.now(),
            entry=entry_id,
            configuration=configuration,
            last_kept_index=last_kept_index,
        )
        old_configuration = self.configurations.latest_in_log(node)
        if not self.forced_recoveries.check_and_record(
            node, recovery, old_configuration, self._durable_states
        ):
            return
        if (
            self.on_configuration_forced is not None
        ):  # call it first: a node may still write while it is stopped
            self.on_configuration_forced(configuration)
        self.coverage.record(CoveragePoint.QUORUM_GIVEN_UP)
        for hook in self._hooks["on_forced_recovery"]:
            hook(recovery)

    def on_write_durable(self, node: ObservedNode, write: Write) -> None:
        """Check a write that is becoming durable, before it is applied to `node.durable_state`."""
        for hook in self._hooks["on_write_durable"]:
            hook(node, write)
        if write.truncate_from is not None:
            self._durability.check_truncation(node, write)

    def on_send(self, node: ObservedNode, send: Send) -> None:
        """Pass an outgoing message to the checkers that are registered for its type."""
        for listener in self.send_listeners[type(send.message)]:
            listener(node, send)

    def _on_append_response(self, node: ObservedNode, send: Send) -> None:
        """Record an outgoing AppendEntries response for the checks of leases and of reads.

        The response may promise not to vote during the leader's lease, and it confirms the leader
        for the ReadIndex reads that were requested before it.
        """
        if self.leases.has_seen_lease:
            self.leases.on_send(node, send)
        self.requests.on_leader_acknowledged(node, send)

    def _on_timeout_now(self, node: ObservedNode, send: Send) -> None:
        """Check and count the leadership transfer that an outgoing TimeoutNow starts."""
        self._elections.on_timeout_now(node, send, self._durable_states.get(send.to))
        self.coverage.record(CoveragePoint.LEADERSHIP_HANDED_OVER)

    def before_event(
        self,
        node: "ObservedCore",
        event: MessageReceived | ConfigurationForced,
        *,
        continues_batch: bool = False,
    ) -> None:
        """Record the node's state just before it handles a message or a forced recovery.

        `after_event` compares against this record. It also clears `has_granted_pre_vote`, so that
        the flag shows whether this message made the node grant a pre-vote. `continues_batch` is
        true if the node got the previous event with `is_last=False`.
        """
        if type(event) is ConfigurationForced:
            self._leader_before = node.status.leader
            return
        assert type(event) is MessageReceived, "the caller passes no other type of event"
        message = event.message
        self._terms.before_message(node, message, continues_batch=continues_batch)
        self._elections.has_granted_pre_vote = False
        if type(message) is AppendEntries:
            if message.lease_us or self.leases.has_seen_lease:
                self.leases.before_message(node, event.sender, message)
        elif type(message) in _VOTING_TYPES:
            self.leases.before_message(node, event.sender, message)

    def after_event(self, node: "ObservedCore", event: Event, node_time: Micros) -> None:
        """Check how a node has reacted to an event. Must be called after `check_state_change`.

        `node_time` is the reading of the node's own clock.

        A pre-vote with `needs_space` replaces a leader whose disk is full, and is exempt from
        leader stickiness (the rule that a voter with a live leader supports no other candidate).
        """
        if type(event) is MessageReceived:
            message = event.message
            self._terms.after_message(node, event.sender, message, node_time)
            is_normal_pre_vote = type(message) is PreVote and not message.needs_space
            if is_normal_pre_vote and self._elections.has_granted_pre_vote:
                self._terms.on_vote_granted(node, event.sender, node_time)
            if isinstance(message, _ACKNOWLEDGEMENT_TYPES):
                self._durability.check_match_index(node, event.sender)
        elif type(event) is TimerFired and node.status.role is _LEADER:
            self._terms.on_leader_timer(node, node_time)
            self.leases.on_leader_timer(node, node_time)
        elif type(event) is PeerGone:
            self._terms.forget_leader_contact(node)
        elif type(event) is ConfigurationForced:
            self.forced_recoveries.after_request(node, self._leader_before)

    def on_request(self, node: ObservedNode, event: RequestEvent) -> None:
        """Record a client's request, before the node handles it."""
        if type(event) is ConfigurationForced:
            self.forced_recoveries.add_request(node.node_id, event)
        self.requests.on_request(node, event, self.now())

    def on_answer(self, node: ObservedNode, answer: Answer) -> None:
        """Check a node's answer to a client's request."""
        outcome = answer.outcome
        if type(outcome) is Refused:
            self.forced_recoveries.remove_request(node.node_id, answer.request_id)
        elif type(outcome) is Readable and outcome.policy is ReadPolicy.LEASE:
            self.leases.on_lease_read(node, outcome)
            self.coverage.record(CoveragePoint.LEASE_READ)
        self.requests.on_answer(node, answer)

    def on_applied(self, node: ObservedNode, entries: Sequence[Entry]) -> None:
        """Check entries that a node has just applied, against other nodes and clients' requests."""
        for hook in self._hooks["on_applied"]:
            hook(node, entries)

    def check_state_change(self, node: ObservedNode) -> None:
        """Check the changes of role, term, commit index and log that an event has caused.

        A status summary is (role, term, commit index, last applied).

        This runs after every event, and most events change nothing, so that case returns early.
        """
        before = self._previous[node.node_id]
        summary = node.status.summary
        if summary == before.summary and not before.has_log_changed:
            return
        check_monotonic(node, before.summary, before.truncated_from)
        if before.has_log_changed:
            self.configurations.check_active_configuration(node)
        if summary[2] != before.summary[2]:
            self._on_commit_advanced(node, before)
        if summary[:2] != before.summary[:2]:  # role or term has changed
            if summary[0] is _LEADER:
                self._elections.on_elected(node)
            elif summary[0] is _CANDIDATE and not self.forced_recoveries.has_request(node):
                self._elections.on_became_candidate(node, before.configuration)
        before.summary, before.configuration = summary, node.status.configuration
        before.has_log_changed, before.truncated_from = False, None
        if self.on_change is not None:
            self.on_change()

    def _on_commit_advanced(self, node: ObservedNode, before: _PreviousState) -> None:
        """Record newly committed entries, and check that it was safe to commit them.

        `before` is the node's state before the event; `before.summary[0]` is its role then.
        """
        if node.status.role is _LEADER is before.summary[0]:
            check_commits_own_term(node)
        last_committed = self.committed_log.last
        newly_committed = self.committed_log.on_commit_advanced(node)
        if not newly_committed:
            return
        old, new = before.configuration, node.status.configuration
        disks = self._durable_states, self._all_durable_states
        if old is not new and old.is_joint:
            # A leader may leave a joint configuration once both quorums have committed it, and an
            # entry of the leader's term. Only later entries need no more than the new voters.
            prerequisites = [
                entry
                for previous, entry in pairwise((last_committed, *newly_committed))
                if entry.term != previous.term
                or self.configurations.appended_configurations.get(entry) == old
            ]
            if prerequisites:
                check_committed(node, prerequisites[-1], (old,), *disks)
        check_committed(node, newly_committed[-1], (old,) if old is new else (old, new), *disks)
