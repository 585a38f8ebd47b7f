"""The mutable state of a node, shared by all protocol functions.

`State` has only accessors and helpers for timers, ids, tracing and sending. The protocol's rules
are functions in `election`, `replication`, `commitment`, `snapshots`, `membership`, `transfer`,
`reads`, `leases`, `forced_recovery` and related modules.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import attrs

from leto.raft.actions import Action, ReadEntries, Send, Trace
from leto.raft.config import Config
from leto.raft.configuration import Configuration, ConfigurationHistory
from leto.raft.entries import HardState, SnapshotMark
from leto.raft.hand_back_delays import HandBackDelays
from leto.raft.lag import LagMeter
from leto.raft.log import Log
from leto.raft.messages import Message
from leto.raft.progress import Progress
from leto.raft.read_queue import FollowerReads, ReadableAt
from leto.raft.roles import Follower, Leader, Role
from leto.raft.snapshot_state import SnapshotState
from leto.raft.traces import Record
from leto.raft.types import EntryId, Index, Micros, NodeId, RequestId, Rng, Term
from leto.raft.write_queue import WriteQueue

# The range of campaign timeouts at the start of a fast failover: several times as long as an
# election takes on busy nodes in one data centre.
FAST_FAILOVER_TIMEOUT_MIN_US: Final = 50_000
FAST_FAILOVER_TIMEOUT_MAX_US: Final = 150_000


@attrs.define(kw_only=True)
class State:
    """The complete state of one Raft node. Fields from figure 3.1 keep their names."""

    config: Config
    node_id: NodeId
    incarnation: int
    rng: Rng
    now: Micros
    # Persistent state (§3.8). Changes are written through `write_queue`.
    hard_state: HardState
    log: Log
    configurations: ConfigurationHistory
    snapshot: SnapshotMark | None  # the current snapshot, whose metadata is durable
    write_queue: WriteQueue
    # Volatile state.
    role: Role
    commit_index: Index
    last_applied: Index
    last_index_at_start: Index = 0  # the end of the log that this node has restored
    applying_index: Index = 0  # the last index of the pending `Apply`, or 0
    apply_lag: LagMeter = attrs.field(factory=LagMeter)
    applied_bytes: int = 0  # the size of the entries applied since the last snapshot
    # The requests for which this node appended an entry as leader, in log order. Each is answered
    # when its entry is applied.
    proposals: deque[tuple[EntryId, RequestId]] = attrs.field(
        factory=deque[tuple[EntryId, RequestId]]
    )
    snapshots: SnapshotState = attrs.field(factory=SnapshotState)
    # The pending `ReadEntries` actions, by id.
    entry_reads: dict[int, ReadEntries] = attrs.field(factory=dict[int, ReadEntries])
    follower_reads: FollowerReads = attrs.field(factory=FollowerReads)
    reads_awaiting_apply: deque[ReadableAt] = attrs.field(factory=deque[ReadableAt])
    ids_issued: int = 0
    fast_failover_since: Micros | None = None  # see `leto.raft.election`; None once a node leads
    votes_requested_at: Micros = 0  # when this node's last RequestVote left
    late_vote_us: Micros = 0  # how long a vote took that came too late; 0 once a node leads
    hand_back_delays: HandBackDelays = attrs.field(factory=HandBackDelays)
    promised_until: Micros = 0  # the lease promise: the node does not vote until then (§6.4.1)
    disk_full_since: Micros | None = None  # None while the disk has free space
    has_disk_reserve: bool = False  # commands that free space may use the reserve of a full disk
    disk_reserve_bytes: int | None = None  # how much of it a follower has left; None if unknown
    failed: bool = False  # a write failed, and the node has stopped permanently
    is_traced: bool = False  # emit `Trace` actions
    actions: list[Action] = attrs.field(factory=list[Action])

    @property
    def current_term(self) -> Term:
        """The latest term that this node has seen (figure 3.1)."""
        return self.hard_state.current_term

    @property
    def configuration(self) -> Configuration:
        """The effective configuration (§4.1)."""
        return self.configurations.effective

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, if known."""
        if type(self.role) is Leader:
            return self.node_id
        return self.role.leader if type(self.role) is Follower else None

    @property
    def has_unapplied_entries(self) -> bool:
        """True if this node knows of committed entries that it has not applied.

        As leader, it could serve no commands until it had applied them.
        """
        return self.last_applied < self.commit_index

    @property
    def has_disk_space(self) -> bool:
        """True if the disk has space for more commands."""
        return self.disk_full_since is None

    @property
    def disk_has_hung(self) -> bool:
        """True if a write has been pending for an election timeout, and far longer than usual."""
        return self.write_queue.has_hung(self.now, self.config.election_timeout_min_us)

    @property
    def ignores_messages(self) -> bool:
        """True if the disk has hung for so long that the node acts as if it were partitioned."""
        return self.write_queue.has_stopped(self.now, self.config.election_timeout_min_us)

    @property
    def is_in_fast_failover(self) -> bool:
        """True during a fast failover, which lasts for the maximum election timeout at most."""
        since = self.fast_failover_since
        return since is not None and self.now - since < self.config.election_timeout_max_us

    @property
    def was_admitted(self) -> bool:
        """True if this node is, or ever was, in a configuration that is certainly committed."""
        return self.hard_state.was_admitted or self.configurations.has_admitted(
            self.node_id, self.commit_index
        )

    def is_responsive(self, follower: Progress) -> bool:
        """Return whether a follower has responded within an election timeout, and still lives."""
        silence_us = self.now - follower.last_ack_at
        return silence_us <= self.config.election_timeout_min_us and not follower.is_gone

    def election_timeout(self) -> Micros:
        """Return a random election timeout (§3.4).

        Half of the timeout range is added for each priority level above this node's, so that
        preferred nodes tend to campaign first.
        """
        config = self.config
        low = config.election_timeout_min_us
        spread = config.election_timeout_max_us - low
        levels_above = self.configurations.effective.priorities_above(self.node_id)
        return low + int(self.rng.random() * spread) + levels_above * spread // 2

    def campaign_timeout(self) -> Micros:
        """Return a random timeout for a pre-vote or an election; a short one in a fast failover.

        The randomness separates two candidates that have split the vote (§3.4). The short timeout
        grows by the time that the failover has taken so far. That time includes this node's round
        trips and syncs, so the timeout suits a slow network or disk without a setting.
        """
        ordinary_us, since = self.election_timeout(), self.fast_failover_since
        if since is None or not self.is_in_fast_failover:
            return ordinary_us
        elapsed_us = max(0, self.now - since)
        spread_us = FAST_FAILOVER_TIMEOUT_MAX_US - FAST_FAILOVER_TIMEOUT_MIN_US + elapsed_us
        short_us = FAST_FAILOVER_TIMEOUT_MIN_US + elapsed_us + int(self.rng.random() * spread_us)
        return min(short_us, ordinary_us)

    def new_id(self) -> int:
        """Return an id that this node has never used before, even before a restart.

        The high bits are `incarnation`, which differs for each start; the low 32 bits are a
        counter.
        """
        self.ids_issued += 1
        return self.incarnation << 32 | self.ids_issued

    def trace[**Fields](
        self, record: Callable[Fields, Record], *args: Fields.args, **kwargs: Fields.kwargs
    ) -> None:
        """Emit a `Trace` of `record(*args, **kwargs)`, if tracing is enabled."""
        if self.is_traced:
            self.actions.append(Trace(self.current_term, record(*args, **kwargs)))

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message once the current term and vote are durable (§3.8), and none is held."""
        if self.write_queue.send_after_seq <= self.write_queue.written_seq:
            self.actions.append(Send(to, message))
        else:
            self.write_queue.delay_message(Send(to, message), self.write_queue.send_after_seq)

    def send_after(self, seq: int, to: NodeId, message: Message) -> None:
        """Send a message as soon as the write `seq` is durable."""
        if seq <= self.write_queue.written_seq:
            self.actions.append(Send(to, message))
        else:
            self.write_queue.delay_message(Send(to, message), seq)


def incarnation_of(issued_id: int) -> int:
    """Return the incarnation of the node whose `State.new_id` has returned this id."""
    return issued_id >> 32
