"""The one ordered lane of writes: what is durable, and what waits for it (§3.8).

Responsible for collecting what one call of `handle` has to persist into one
`Write`, for knowing how far the log is durable, and for holding back messages
until what they attest is durable. It performs nothing.

Invariants:
    1. `seq` grows by one a write; `written <= issued`.
    2. `durable_index` never counts an entry that a later write truncated.
    3. A held message leaves only when the write that it waits for is durable.
    4. At most `DELAYED_MESSAGES_MAX` messages are held; beyond that the newest are lost.
"""

from collections import deque

import attrs

from leto.raft.actions import Action, Send, Write
from leto.raft.entries import Entry, HardState, SnapshotChunk, SnapshotMark
from leto.raft.errors import EventOutOfOrder
from leto.raft.types import Index, Micros, Seq

DELAYED_MESSAGES_MAX = 4096
"""Messages that may wait for the disk: far more than peers cause in an election
timeout, after which a node whose disk hangs listens to them no more."""


@attrs.define
class _OutstandingWrite:
    seq: Seq
    last_index: Index  # where the log ends once this write is durable
    issued_at: Micros


@attrs.define
class WriteQueue:
    """The lane. `durable_index` is the index up to which the log is durable."""

    durable_index: Index
    issued_seq: Seq = 0
    written_seq: Seq = 0
    hard_state_seq: Seq = 0  # the write that made term and vote what they are
    next_write: Write | None = None  # what is recorded, to be issued at the end of the event
    _appended: list[Entry] = attrs.field(factory=list[Entry])
    _outstanding: deque[_OutstandingWrite] = attrs.field(factory=deque[_OutstandingWrite])
    _delayed_messages: deque[tuple[Seq, Send]] = attrs.field(factory=deque[tuple[Seq, Send]])

    @property
    def latest_seq(self) -> Seq:
        """The write that makes everything durable that has been recorded so far."""
        return self.issued_seq if self.next_write is None else self.next_write.seq

    def has_hung(self, now: Micros, timeout_us: Micros) -> bool:
        """Whether the oldest write has been outstanding for longer than that."""
        return bool(self._outstanding) and now - self._outstanding[0].issued_at > timeout_us

    def record_hard_state(self, hard_state: HardState) -> None:
        """Term and vote have changed."""
        self._ensure_next_write().hard_state = hard_state
        self.hard_state_seq = self._ensure_next_write().seq

    def record_admission(self, hard_state: HardState) -> None:
        """The node has been admitted: term and vote are what they were, and nothing waits."""
        self._ensure_next_write().hard_state = hard_state

    def record_truncation(self, index: Index) -> None:
        """The log loses its entries from `index` on, durable or not."""
        write = self._ensure_next_write()
        assert not self._appended, "one write truncates before it appends"
        assert write.truncate_from is None, "one write truncates once"
        write.truncate_from = index
        self.durable_index = min(self.durable_index, index - 1)
        for outstanding in self._outstanding:
            outstanding.last_index = min(outstanding.last_index, index - 1)

    def record_entries(self, entries: tuple[Entry, ...]) -> None:
        """The log has grown."""
        self._ensure_next_write()
        self._appended.extend(entries)

    def record_chunk(self, chunk: SnapshotChunk) -> None:
        """A chunk of a snapshot has arrived."""
        self._ensure_next_write().chunk = chunk

    def record_snapshot(self, mark: SnapshotMark) -> None:
        """A snapshot is to be named."""
        self._ensure_next_write().snapshot = mark

    def record_cluster(self, cluster_id: int) -> None:
        """The log belongs to another cluster from now on."""
        self._ensure_next_write().cluster_id = cluster_id

    def issue(self, last_index: Index, now: Micros) -> Write | None:
        """What has been recorded, as one write; None if nothing was."""
        write = self.next_write
        if write is None:
            return None
        self.next_write = None
        self.issued_seq = write.seq
        write.entries = tuple(self._appended)
        self._appended.clear()
        self._outstanding.append(_OutstandingWrite(write.seq, last_index, now))
        return write

    def complete(self, seq: Seq) -> list[Action]:
        """Writes up to `seq` are durable: returns the messages that waited for them.

        Raises:
            EventOutOfOrder: no such write is outstanding.
        """
        if not self.written_seq < seq <= self.issued_seq:
            raise EventOutOfOrder(
                f"written {seq}, but {self.written_seq} was the last and {self.issued_seq} the latest"
            )
        while self._outstanding and self._outstanding[0].seq <= seq:
            self.durable_index = self._outstanding.popleft().last_index
        self.written_seq = seq
        released: list[Action] = []
        while self._delayed_messages and self._delayed_messages[0][0] <= seq:
            released.append(self._delayed_messages.popleft()[1])
        return released

    def delay_message(self, send: Send, after: Seq) -> None:
        """Keep the message until write `after`, and whatever is held already, is durable."""
        if len(self._delayed_messages) >= DELAYED_MESSAGES_MAX:
            return  # any message may be lost; its sender's or receiver's timer asks again
        assert after <= self.latest_seq, (
            f"write {after} may never come: {self.latest_seq} is the latest"
        )
        behind = self._delayed_messages[-1][0] if self._delayed_messages else 0
        self._delayed_messages.append((max(after, behind), send))

    def _ensure_next_write(self) -> Write:
        if self.next_write is None:
            self.next_write = Write(seq=self.issued_seq + 1)
        return self.next_write
