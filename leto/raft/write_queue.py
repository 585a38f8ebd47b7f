"""The queue of writes to stable storage, and the messages that wait for them (§3.8).

All changes to persistent state in one call of `Node.handle` are combined into one `Write`. The
queue tracks how much of the log is durable, and delays each message until the state that it reports
is durable. The driver does the I/O.

Invariants:
    1. Writes have consecutive sequence numbers, and `written_seq <= issued_seq`.
    2. `durable_index` never includes an entry that a later write truncates.
    3. A delayed message is released only when the write that it waits for is durable.
    4. At most `DELAYED_MESSAGES_MAX` messages are delayed; further ones are dropped.
"""

from collections import deque

import attrs

from leto.raft.actions import Action, Send, Write
from leto.raft.entries import Entry, HardState, SnapshotChunk, SnapshotMark
from leto.raft.errors import EventOutOfOrder
from leto.raft.types import Index, Micros, Seq

DELAYED_MESSAGES_MAX = 4096
"""The maximum number of messages that wait for a write.

It is far more than accumulate in the few election timeouts after which a node with a hung disk
ignores incoming messages.
"""

_SLOWDOWN_MAX = 3  # compared with the last write
_TIMEOUTS_MAX = 10
_SLOW_WRITES_MAX = 3  # outstanding at once
_STOPPED_TIMEOUTS = 3


@attrs.define
class _OutstandingWrite:
    """A write that was passed to the driver and is not durable yet."""

    seq: Seq
    last_index: Index  # the last log index once this write is durable
    issued_at: Micros


@attrs.define
class WriteQueue:
    """The pending writes of a node. The log is durable up to `durable_index`."""

    durable_index: Index
    issued_seq: Seq = 0
    written_seq: Seq = 0
    hard_state_seq: Seq = 0  # the write that contains the current term and vote
    send_after_seq: Seq = 0  # all messages wait for this write: that one, or a leader's hung one
    last_write_us: Micros = 0  # how long the last completed write was pending
    previous_write_us: Micros = 0  # the same for the write before it
    next_write: Write | None = None  # the write being assembled for the current event
    _progressed_at: Micros = 0  # when the disk last completed a write, or stopped being idle
    _chunk_seq: Seq = 0  # the last write that contains a snapshot chunk
    _appended: list[Entry] = attrs.field(factory=list[Entry])
    _outstanding: deque[_OutstandingWrite] = attrs.field(factory=deque[_OutstandingWrite])
    _delayed_messages: deque[tuple[Seq, Send]] = attrs.field(factory=deque[tuple[Seq, Send]])

    @property
    def latest_seq(self) -> Seq:
        """The sequence number of the write that completes all changes recorded so far."""
        return self.issued_seq if self.next_write is None else self.next_write.seq

    def pending_us(self, now: Micros) -> Micros:
        """Return how long the oldest write has been pending; 0 if there is none."""
        return now - self._outstanding[0].issued_at if self._outstanding else 0

    def has_hung(self, now: Micros, timeout_us: Micros) -> bool:
        """Return whether the oldest write has been pending for longer than `timeout_us`.

        A disk whose last write was slow too gets more time, because it is slow and not broken. It
        does not if writes are piling up, nor for a snapshot chunk, which a leader takes for lost if
        the follower keeps responding.
        """
        if not self._outstanding or now - self._outstanding[0].issued_at <= timeout_us:
            return False
        if len(self._outstanding) > _SLOW_WRITES_MAX or self._chunk_seq > self.written_seq:
            return True
        usual_us = min(_SLOWDOWN_MAX * self.last_write_us, _TIMEOUTS_MAX * timeout_us)
        return self.pending_us(now) > usual_us

    def has_stopped(self, now: Micros, timeout_us: Micros) -> bool:
        """Return whether the disk has hung, and has completed nothing for several timeouts.

        A snapshot chunk gets no such extra time; see `has_hung`.
        """
        if not self.has_hung(now, timeout_us):
            return False
        stalled_us = now - self._progressed_at
        return stalled_us > _STOPPED_TIMEOUTS * timeout_us or self._chunk_seq > self.written_seq

    def record_hard_state(self, hard_state: HardState) -> None:
        """Add a new term or vote to the next write. Later messages wait for that write."""
        self._ensure_next_write().hard_state = hard_state
        self.hard_state_seq = self.send_after_seq = self._ensure_next_write().seq

    def record_admission(self, hard_state: HardState) -> None:
        """Add a hard state to the next write whose only change is that this node became a member.

        Unlike for a new term or vote, messages do not wait for this write.
        """
        self._ensure_next_write().hard_state = hard_state

    def record_truncation(self, index: Index) -> None:
        """Add a truncation at `index` to the next write, and lower the durable index.

        A write truncates before it appends. But a leader that is deposed within a batch of events
        may already have added entries to this write, so those from `index` on are taken out again.
        """
        write, appended = self._ensure_next_write(), self._appended
        if appended and appended[0].id.index < index:
            del appended[index - appended[0].id.index :]
            return
        appended.clear()
        assert write.truncate_from is None, "a write can truncate only once"
        write.truncate_from = index
        self.durable_index = min(self.durable_index, index - 1)
        for outstanding in self._outstanding:
            outstanding.last_index = min(outstanding.last_index, index - 1)

    def record_entries(self, entries: tuple[Entry, ...]) -> None:
        """Add appended log entries to the next write."""
        self._ensure_next_write()
        self._appended.extend(entries)

    def record_chunk(self, chunk: SnapshotChunk) -> None:
        """Add a received snapshot chunk to the next write."""
        self._ensure_next_write().chunk = chunk
        self._chunk_seq = self.latest_seq

    def record_snapshot(self, snapshot: SnapshotMark) -> None:
        """Add a snapshot's metadata to the next write."""
        self._ensure_next_write().snapshot = snapshot

    def record_cluster(self, cluster_id: int) -> None:
        """Add a change of the cluster id to the next write."""
        self._ensure_next_write().cluster_id = cluster_id

    def issue(self, last_index: Index, now: Micros) -> Write | None:
        """Return the assembled write and mark it as pending; None if nothing was recorded.

        `last_index` is the last index of the log after this write.
        """
        write = self.next_write
        if write is None:
            return None
        self.next_write = None
        self.issued_seq = write.seq
        write.entries = tuple(self._appended)
        self._appended.clear()
        if not self._outstanding:
            self._progressed_at = now
        self._outstanding.append(_OutstandingWrite(write.seq, last_index, now))
        return write

    def complete(self, seq: Seq, now: Micros) -> list[Action]:
        """Mark the writes up to `seq` as durable, and return the messages that waited.

        Raises:
            EventOutOfOrder: The write `seq` is not pending.
        """
        if not self.written_seq < seq <= self.issued_seq:
            raise EventOutOfOrder(
                f"Written({seq}) matches no pending write: the writes up to {self.issued_seq} were"
                f" issued, and those up to {self.written_seq} are already complete"
            )
        outstanding = self._outstanding
        self.previous_write_us = self.last_write_us
        self.last_write_us = now - outstanding[0].issued_at
        while outstanding and outstanding[0].seq <= seq:
            self.durable_index = outstanding.popleft().last_index
        self.written_seq = seq
        self._progressed_at = now
        sendable_messages: list[Action] = []
        while self._delayed_messages and self._delayed_messages[0][0] <= seq:
            sendable_messages.append(self._delayed_messages.popleft()[1])
        return sendable_messages

    def delay_message(self, send: Send, after_seq: Seq) -> None:
        """Queue a message until the write `after_seq` is durable, preserving the message order."""
        if len(self._delayed_messages) >= DELAYED_MESSAGES_MAX:
            return  # Raft tolerates lost messages; a timer causes a retry
        assert after_seq <= self.latest_seq, (
            f"a message waits for write {after_seq}, but the latest write is {self.latest_seq}"
        )
        previous_seq = self._delayed_messages[-1][0] if self._delayed_messages else 0
        self._delayed_messages.append((max(after_seq, previous_seq), send))

    def hold_messages(self) -> None:
        """Make a leader's further messages wait for its oldest pending write."""
        self.send_after_seq = max(self.send_after_seq, self.written_seq + 1)

    def drop_held_messages(self) -> None:
        """Undo `hold_messages`, and discard what a leader has not sent yet."""
        self.send_after_seq = self.hard_state_seq
        self._delayed_messages.clear()

    def _ensure_next_write(self) -> Write:
        """Return the write that is being assembled, creating it if necessary."""
        if self.next_write is None:
            self.next_write = Write(seq=self.issued_seq + 1)
        return self.next_write
