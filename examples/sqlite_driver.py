"""A Raft driver with its own store and transport: the log is in SQLite, and messages travel by UDP.

It replicates a counter on the hosts n1, n2 and n3. A client sends a number to `CLIENT_PORT`, and
the leader replies with the new total. Any node replies to `get` with the total.
`docs/how-to/test-your-own-driver.md` tests it.
"""

import itertools
import os
import random
import select
import socket
import sqlite3
import time
import zlib
from collections import deque
from pathlib import Path

from leto.raft import Config, Node, Restored
from leto.raft import actions as act
from leto.raft import events as ev
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, HardState, SnapshotMark
from leto.wire import FrameReader, decode, decode_stored, encode, encode_stored

PEER_PORT, CLIENT_PORT = 7000, 7001
MEMBERS = Configuration([Member(node_id=n, name=f"n{n}", address=f"n{n}") for n in (1, 2, 3)])
CONFIG = Config(snapshot_after_entries=30, trailing_entries=3)


class Store:
    """A node's stable storage: SQLite for the log and the hard state, and a file per snapshot."""

    def __init__(self) -> None:
        self.db = sqlite3.connect("raft.db")
        self.db.executescript("""
            pragma journal_mode = wal;
            pragma synchronous = full;
            create table if not exists state(key primary key, value);
            create table if not exists log(position integer primary key, entry);
        """)

    def restore(self, node_id: int) -> Restored:
        """Count this start, and return what is stored."""
        incarnation = self.db.execute("pragma user_version").fetchone()[0] + 1
        self.db.execute(f"pragma user_version = {incarnation}")
        snapshot = self.get("snapshot", SnapshotMark(configuration=MEMBERS))
        query = "select entry from log where position > ? order by position"
        rows = self.db.execute(query, [snapshot.before_log.index])
        return Restored(
            node_id=node_id,
            incarnation=incarnation,
            hard_state=self.get("hard_state", HardState()),
            snapshot=snapshot,
            entries=tuple(decode_stored(entry) for (entry,) in rows),
        )

    def write(self, write: act.Write) -> None:
        """Make a write durable, in one transaction."""
        if write.chunk is not None:  # a counter always fits into one chunk
            self.save_snapshot(write.chunk.last_included.index, write.chunk.data)
        with self.db:
            if write.hard_state is not None:
                self.put("hard_state", write.hard_state)
            if write.truncate_from is not None:
                self.db.execute("delete from log where position >= ?", [write.truncate_from])
            rows = [(entry.id.index, encode_stored(entry)) for entry in write.entries]
            self.db.executemany("insert into log values (?, ?)", rows)
            if write.snapshot is not None:
                self.put("snapshot", write.snapshot)

    def save_snapshot(self, index: int, data: bytes) -> None:
        """Store a snapshot's content atomically and durably."""
        with Path("snapshot.new").open("wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file)
        Path("snapshot.new").replace(f"snapshot-{index}")
        directory = os.open(".", os.O_RDONLY)
        os.fsync(directory)
        os.close(directory)

    def load_snapshot(self, index: int) -> bytes:
        """Return a snapshot's content."""
        return Path(f"snapshot-{index}").read_bytes() if index else b"0"

    def compact(self, compact: act.Compact) -> None:
        """Delete the entries and the snapshots that are no longer needed."""
        with self.db:
            self.db.execute("delete from log where position <= ?", [compact.before_log.index])
        for path in Path().glob("snapshot-*"):
            if int(path.name.partition("-")[2]) < compact.last_included.index:
                path.unlink()

    def get(self, key: str, default: object) -> object:
        """Return a stored value."""
        row = self.db.execute("select value from state where key = ?", [key]).fetchone()
        return default if row is None else decode_stored(row[0])

    def put(self, key: str, value: object) -> None:
        """Store a value in the current transaction."""
        self.db.execute("replace into state values (?, ?)", [key, encode_stored(value)])


class Driver:
    """One node, which does everything in one thread."""

    def __init__(self, node_id: int) -> None:
        self.node_id, self.store = node_id, Store()
        self.node = Node(CONFIG, self.store.restore(node_id), random.Random())
        self.peers, self.clients = listen(PEER_PORT), listen(CLIENT_PORT)
        self.request_ids, self.senders = itertools.count(1), {}
        self.total, self.results = 0, {}

    def run(self) -> None:
        """Serve until the process ends."""
        while True:
            events = deque([self.next_event()])
            while events:
                for action in self.node.handle(events.popleft(), now_us()):
                    if (event := self.perform(action)) is not None:
                        events.append(event)

    def next_event(self) -> ev.Event:
        """Wait for a message, a client's request, or the node's deadline."""
        timeout_s = max(0, self.node.deadline - now_us()) / 1e6
        ready, _, _ = select.select([self.peers, self.clients], [], [], timeout_s)
        if self.peers in ready:
            data = self.peers.recv(65_535)
            sender, (frame,) = data[0], FrameReader().feed(data[1:])
            return ev.MessageReceived(sender, decode(frame))
        if self.clients in ready:
            request_id = next(self.request_ids)
            data, self.senders[request_id] = self.clients.recvfrom(100)
            if data == b"get":
                return ev.ReadRequested(request_id)
            return ev.CommandsProposed((ev.Proposal(request_id, data),))
        return ev.TimerFired()

    def perform(self, action: act.Action) -> ev.Event | None:
        """Perform an action, and return the event that reports its completion, if it has one."""
        match action:
            case act.Send(to=to, message=message):
                self.peers.sendto(bytes([self.node_id]) + encode(message), (f"n{to}", PEER_PORT))
            case act.Write():
                self.store.write(action)
                return ev.Written(action.seq)
            case act.Apply(entries=entries):
                self.results = {entry.id: self.apply(entry.payload) for entry in entries}
                return ev.Applied(entries[-1].id.index)
            case act.Answer(request_id=request_id, outcome=outcome):
                self.clients.sendto(b"%a" % self.total_for(outcome), self.senders.pop(request_id))
            case act.TakeSnapshot(last_included=last):
                self.store.save_snapshot(last.index, data := b"%d" % self.total)
                size, checksum = len(data), zlib.crc32(data)
                return ev.SnapshotTaken(last_included=last, size_bytes=size, checksum=checksum)
            case act.RestoreSnapshot(snapshot=snapshot):
                self.total = int(self.store.load_snapshot(snapshot.last_included.index))
                return ev.SnapshotRestored(snapshot.last_included)
            case act.ReadSnapshotChunk(transfer=transfer, offset=offset):
                data = self.store.load_snapshot(action.last_included.index)[offset:]
                return ev.SnapshotChunkRead(transfer=transfer, offset=offset, data=data)
            case act.Compact():
                self.store.compact(action)
        return None

    def total_for(self, outcome: act.Outcome) -> int | None:
        """Return the total to reply with, or None if the request has failed."""
        if isinstance(outcome, act.Committed):
            return self.results.get(outcome.id)
        return self.total if isinstance(outcome, act.Readable) else None

    def apply(self, payload: object) -> int:
        """Apply an entry to the counter, and return the total."""
        self.total += int(payload.data) if isinstance(payload, Command) else 0
        return self.total


def listen(port: int) -> socket.socket:
    """Return a UDP socket that is bound to a port."""
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.bind(("", port))
    return udp


def now_us() -> int:
    """Return the monotonic time in microseconds."""
    return time.monotonic_ns() // 1000


def main(node_id: int) -> None:
    """Run a node in the current directory."""
    Driver(node_id).run()
