"""The leader's replication state for one follower, including flow control (§10.2.2).

`leto.raft.replication` sends the messages. A follower is in one of three modes:

    probe      one message at a time, to find where the logs match (§3.5)
    replicate  pipelined messages, up to the limits of the in-flight window
    snapshot   snapshot chunks, because the entries that it needs are compacted, or do not fit on
               its disk

             found a match                     entries needed are compacted
    probe  ──────────────────> replicate ──┐  (from either)
      ^  <──────────────────      │        v
      │    rejected, or lost      └──> snapshot
      └────────────────────────────────────┘  installed, or abandoned

Invariants:
    1. `0 <= match_index < next_index`, and `match_index` never decreases within a term.
    2. `transfer` is set in snapshot mode, and only then.
"""

from collections import deque
from enum import Enum

import attrs

from leto.raft.entries import SnapshotMark
from leto.raft.lag import LagMeter
from leto.raft.types import Index, Micros, NodeId


class Mode(Enum):
    """The way in which a leader currently replicates to a follower.

    Attributes:
        PROBE: One message at a time, to find where the logs match.
        REPLICATE: Pipelined messages.
        SNAPSHOT: Snapshot chunks, because the entries that the follower needs are compacted, or do
            not fit on its disk.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@attrs.define
class SnapshotTransfer:
    """The state of sending a snapshot to a follower, one chunk at a time."""

    id: int
    snapshot: SnapshotMark
    offset: int
    chunk_bytes: int  # the size of a chunk, which follows the speed of the link
    requested_at: Micros  # when the chunk at `offset` was last queued or sent
    is_waiting: bool = True  # queued until the shared window has capacity
    is_reading: bool = False  # a ReadSnapshotChunk action is pending
    was_lost: bool = False  # the last chunk was lost, so other transfers go first
    sent_round: int = 0  # the leader's heartbeat round when the chunk was sent
    overtaken_at: Micros | None = None  # when a heartbeat sent after the chunk had been answered
    fastest_response_us: Micros | None = None  # the shortest time from a chunk to its response
    # If not 0, the chunk waits until the follower has acknowledged this heartbeat round.
    required_round: int = 0


@attrs.define
class Progress:
    """The leader's replication state for one follower."""

    node_id: NodeId
    next_index: Index
    last_ack_at: Micros
    match_index: Index = 0
    matched_round: int = 0  # the leader's heartbeat round when `match_index` last advanced
    is_gone: bool = False  # the driver has reported `PeerGone` since the follower's last response
    has_lost_entries: bool = False  # the follower lacks entries that it acknowledged in this term
    acked_round: int = 0
    reader_incarnation: int | None = None  # the follower's process that last sent a `ReadIndex`
    reader_round: int = 0  # the leader's heartbeat round at the first request of that process
    share_until: Micros | None = None  # until then, nothing is committed without this follower
    mode: Mode = Mode.PROBE
    # The last index and the size in bytes of the entries in the probe that is in flight, if any.
    probe: tuple[Index, int] | None = None
    probe_round: int = 0  # the leader's heartbeat round when that probe was sent
    pending_read_id: int = 0  # the id of the pending `ReadEntries` for this follower, or 0
    commit_sent: Index = 0  # the commit index that was last sent to the follower
    awaited_commit_index: Index = 0  # the follower is notified as soon as this index is committed
    transfer: SnapshotTransfer | None = None
    catch_up_to: Index = 0  # §4.2.1: the last log index at the start of the catch-up round
    is_disk_full: bool = False  # the follower has reported a full disk
    snapshot_offer_at: Micros = 0  # when it is offered a snapshot, if it stays full and behind
    lag: LagMeter = attrs.field(factory=LagMeter)  # of `match_index`, behind the commit index
    slow_at: Micros | None = None  # the last heartbeat at which it lacked an old committed entry
    lead_us: Micros = 0  # how much less it has been behind than the leader; see `slow_disks`
    is_lagging: bool = False  # the follower has reported that its state machine is behind
    failed_transfer_count: int = 0  # leadership transfers to this follower that were aborted
    hand_back_at: Micros | None = None  # when it gets the leadership, if it keeps up until then
    leaving_since: Micros | None = None  # when it was removed from the configuration
    # The last index and the size in bytes of each unacknowledged batch of entries.
    in_flight: deque[tuple[Index, int]] = attrs.field(factory=deque[tuple[Index, int]])
    _bytes_in_flight: int = 0

    @property
    def appends_in_flight(self) -> int:
        """The number of unacknowledged AppendEntries messages that carry entries."""
        return len(self.in_flight)

    @property
    def bytes_in_flight(self) -> int:
        """The total size of the unacknowledged entries."""
        return self._bytes_in_flight

    def has_capacity(self, *, appends_max: int, bytes_max: int) -> bool:
        """Return whether the in-flight window has capacity for another message."""
        return len(self.in_flight) < appends_max and self._bytes_in_flight < bytes_max

    def record_sent(self, last_index: Index, size_bytes: int) -> None:
        """Record a batch that ends at `last_index` as in flight, and advance `next_index`."""
        self.in_flight.append((last_index, size_bytes))
        self._bytes_in_flight += size_bytes
        self.next_index = last_index + 1

    def advance(self, match_index: Index) -> bool:
        """Record an acknowledgement up to `match_index`; return whether that is progress."""
        while self.in_flight and self.in_flight[0][0] <= match_index:
            self._bytes_in_flight -= self.in_flight.popleft()[1]
        if match_index <= self.match_index:
            return False
        self.match_index = match_index
        self.next_index = max(self.next_index, match_index + 1)
        return True

    def become_probe(self, next_index: Index) -> None:
        """Switch to probe mode at `next_index`, or after the match index if that is later."""
        self._enter_mode(Mode.PROBE)
        self.next_index = max(next_index, self.match_index + 1)

    def become_replicate(self) -> None:
        """Switch to replicate mode, continuing after the match index and any probe in flight.

        The probe's entries follow the matched entry, so assume that they are accepted too. If the
        probe was lost, the follower rejects the next heartbeat.
        """
        probe = self.probe
        self._enter_mode(Mode.REPLICATE)
        self.next_index = self.match_index + 1
        if probe is not None and probe[0] > self.match_index:
            self.record_sent(*probe)

    def become_snapshot(self, transfer: SnapshotTransfer) -> None:
        """Switch to snapshot mode with the given transfer."""
        self._enter_mode(Mode.SNAPSHOT)
        self.transfer = transfer

    def _enter_mode(self, mode: Mode) -> None:
        """Set the mode, and forget everything that was in flight in the previous mode."""
        self.mode = mode
        self.probe = None
        self.pending_read_id = 0
        self.transfer = None
        self.in_flight.clear()
        self._bytes_in_flight = 0
