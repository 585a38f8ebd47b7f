"""Raft cores in virtual time, with links, disks and state machines of a given speed.

Links are ordered and lose nothing, like TCP connections. Tests use this cluster to measure how long
something takes, and how many bytes it costs.
"""

import heapq
import random
from collections import Counter, defaultdict
from functools import partial
from itertools import count

import attrs

from leto.raft import Config, Restored
from leto.raft.actions import Committed
from leto.raft.configuration import Configuration
from leto.raft.entries import SnapshotMark
from leto.raft.events import PeerGone
from tests.support.hosts import Host, member

MS = 1_000
SECOND = 1_000_000
WRITE_INTERVAL_US = 20 * MS


class TimedCluster:
    """Voters with the ids 1 to n, one for each priority. Each snapshot has `snapshot_bytes`."""

    def __init__(
        self,
        priorities=(1, 1, 1),
        *,
        seed=0,
        now=0,
        round_trip_us=MS,
        sync_us=MS,
        lease_us=0,
        snapshot_bytes=10,
        **settings,
    ):
        self.now, self.rng = now, random.Random(seed)
        self.config = Config(**settings)
        self.round_trip_us = round_trip_us
        self.sync_us = defaultdict(lambda: sync_us)  # these five are keyed by node id
        self.distance_us = Counter()  # added to the delay of each message to the node
        self.machine_us = defaultdict(lambda: 100)
        self.bytes_per_second = defaultdict(lambda: 1e10)
        self.payload_bytes = Counter()  # of the entries and chunks that were sent to each node
        self.hosts, self.down = {}, set()
        self._content = bytes(snapshot_bytes)
        self._queue, self._order = [], count()
        self._busy_until = {}
        self._scheduled = Counter()  # how many items of each host's work lists are in the queue
        members = [attrs.evolve(member(n), priority=p) for n, p in enumerate(priorities, 1)]
        mark = SnapshotMark(configuration=Configuration(members, lease_us=lease_us))
        for voter in members:
            self._start(Restored(node_id=voter.node_id, incarnation=1, snapshot=mark))

    @property
    def leader(self):
        ready = [host for host in self._running if host.status.is_ready]
        return max(ready, key=lambda host: host.term, default=None)

    def elect(self):
        """Wait for a leader, and return all hosts, with the leader first."""
        assert self.run(60 * SECOND, until=lambda: self.leader) is not None
        self.run(500 * MS + self.rng.randrange(100 * MS))
        return sorted(self._running, key=lambda host: host is not self.leader)

    def kill(self, host, *, is_reported=False):
        self.down.add(host.id)
        for other in self._running if is_reported else ():
            at = self.now + int(self.round_trip_us * self.rng.uniform(1.4, 1.6))
            self._schedule(at, other, partial(other.handle, PeerGone(host.id)))

    def restart(self, host):
        self.down.discard(host.id)
        restarted = self._start(host.on_restored)
        restarted.disk.contents = host.disk.contents
        return restarted

    def run(self, duration_us, until=lambda: False):
        """Run for a time, or until a condition holds. Return how long that took, or None."""
        started_at, ends_at = self.now, self.now + duration_us
        while not until():
            running = self._running
            for host in running:
                self._start_work(host)
            host = min(running, key=lambda host: host.deadline)
            at, work = host.deadline, host.tick
            if self._queue and self._queue[0][0] <= min(at, ends_at):
                at, _, host, work = heapq.heappop(self._queue)
            elif at > ends_at:
                self._set_time(ends_at)
                return None
            self._set_time(max(at, self.now))
            if host in running:
                work()
        return self.now - started_at

    def longest_outage_us(self, duration_us):
        """Write steadily, and return the longest time in which no write was committed."""
        committed_at, longest_us, pending = self.now, 0, []
        for _ in range(duration_us // WRITE_INTERVAL_US):
            if leader := self.leader:
                pending.append((leader, leader.propose(b"x")))
            self.run(WRITE_INTERVAL_US)
            longest_us = max(longest_us, self.now - committed_at)
            if any(isinstance(host.answers.get(request), Committed) for host, request in pending):
                committed_at = self.now
            pending = [(host, request) for host, request in pending if request not in host.answers]
        return longest_us

    @property
    def _running(self):
        return [host for host in self.hosts.values() if host.id not in self.down]

    def _start(self, restored):
        host = Host(restored, self.config, seed=self.rng.random(), now=self.now)
        self.hosts[host.id] = host
        return host

    def _set_time(self, now):
        self.now = now
        for host in self.hosts.values():
            host.now = now

    def _schedule(self, at, host, work):
        heapq.heappush(self._queue, (at, next(self._order), host, work))

    def _start_work(self, host):
        """Schedule the delivery of the host's messages, and the completion of its new actions."""
        for send in host.outbox:
            self._transmit(host, send.to, send.message)
        host.outbox.clear()
        for name, duration_us, complete in (
            ("writes", self.sync_us[host.id], lambda: host.written(writes=1)),
            ("applies", self.machine_us[host.id], host.apply),
            ("restores", self.machine_us[host.id], host.restore),
            ("takes", 100, lambda: host.take(self._content)),
            ("chunk_reads", 100, host.read_chunk),
            ("entry_reads", 100, host.read_entries),
        ):
            while self._scheduled[host, name] < len(getattr(host, name)):
                self._scheduled[host, name] += 1
                at = self.now + int(duration_us * self.rng.uniform(0.9, 1.1))
                self._schedule(at, host, partial(self._complete, (host, name), complete))

    def _complete(self, key, complete):
        self._scheduled[key] -= 1
        complete()

    def _transmit(self, sender, to, message):
        size_bytes = len(getattr(message, "data", b""))
        size_bytes += sum(entry.size_bytes for entry in getattr(message, "entries", ()))
        self.payload_bytes[to] += size_bytes
        starts_at = max(self.now, self._busy_until.get((sender.id, to), self.now))
        sent_at = starts_at + int(size_bytes * SECOND / self.bytes_per_second[to])
        self._busy_until[sender.id, to] = sent_at
        if receiver := self.hosts.get(to):
            arrives_at = sent_at + self.round_trip_us // 2 + self.distance_us[to]
            self._schedule(arrives_at, receiver, partial(receiver.receive, sender.id, message))
