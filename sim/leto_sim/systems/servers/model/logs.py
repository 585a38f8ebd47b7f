"""The committed log of each shard, replayed as it was logged.

Invariant: the log of a shard has each Pub/Sub message at most once.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from leto.control_commands import control_command
from leto.kv import KeyValueMachine
from leto.kv.requests.envelope import RELAYED
from leto.kv.sharding.slots import slot_of
from leto.raft.entries import Command, Entry
from leto.raft.types import Index
from leto.resp import Reply, Request
from leto.steps import run_to_end
from leto_sim.checkers import Checkers
from leto_sim.systems.servers.checks.eviction import apply_and_check_eviction, is_eviction
from leto_sim.systems.servers.checks.key_comparison import client_requests_in
from leto_sim.systems.servers.checks.server_log import timestamp_of
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.observer import ServerIncarnation
from leto_sim.world.result import PropertyViolated

MESSAGES_IN_ORDER: Final = "a subscriber receives every message once, in order"
GUEST: Final = b"guest"


class LoggedRequest(NamedTuple):
    """A request in a committed entry, and its reply. That of EVICT is the evicted keys."""

    request: Request
    reply: Reply


class LogReplay:
    """One shard's committed log, and a machine that executes it as it was logged.

    Its replies tell whether a logged request was turned down, for example because a watched key had
    changed.

    Attributes:
        entries: The entries, from index 1.
        state_machine: The state after them.
        messages: The clients' Pub/Sub messages in them, in order.
        positions: For each entry, the position of the reference model after it.
    """

    def __init__(self, inherited: Sequence[Entry] = ()) -> None:
        self.entries: list[Entry] = []
        self.state_machine = KeyValueMachine()
        self.messages: list[bytes] = []
        self.positions: list[int] = []
        self._message_indexes: list[Index] = []
        for entry in inherited:
            self.append(entry)

    def fork(self, split_index: Index) -> LogReplay:
        """Return the log of a new shard, which is this one up to the split entry."""
        log = LogReplay(self.entries[:split_index])
        log.positions = self.positions[:split_index]
        log._message_indexes = [index for index in self._message_indexes if index <= split_index]
        log.messages = self.messages[: len(log._message_indexes)]
        return log

    def append(self, entry: Entry) -> Sequence[LoggedRequest]:
        """Apply the next entry at the leader's timestamp in it; return its requests and replies."""
        self.entries.append(entry)
        if not isinstance(entry.payload, Command):
            return ()
        data, machine = entry.payload.data, self.state_machine
        machine.begin_entry(entry.id.index)
        run_to_end(machine.advance_time(timestamp_of(data)))
        return [
            LoggedRequest(request, self._apply(request, timestamp_of(data)))
            for request in client_requests_in(data)
        ]

    def _apply(self, request: Request, timestamp_ms: int) -> Reply:
        if is_eviction(request):
            return apply_and_check_eviction(self.state_machine, request, timestamp_ms)
        return self.state_machine.apply(request, timestamp_ms)

    def add_message(self, message: bytes) -> None:
        """Record that the last entry has published a message, which must be new to this shard."""
        if message in self.messages:
            explanation = f"entry {len(self.entries)} publishes {message!r} a second time"
            raise PropertyViolated(MESSAGES_IN_ORDER, explanation)
        self.messages.append(message)
        self._message_indexes.append(len(self.entries))

    def position_at(self, index: Index) -> int:
        """Return the position of the reference model after the entry `index`."""
        known_count = min(index, len(self.positions))
        return self.positions[known_count - 1] if known_count else 0

    def serves(self, key: bytes) -> bool:
        shard_map = self.state_machine.shard_map
        return shard_map is None or shard_map.serves_slot(slot_of(key))

    @property
    def admits_guest(self) -> bool:
        """True if the rules of the user `guest` allow all keys."""
        user = self.state_machine.users[GUEST]
        return user is not None and b"~*" in bytes(user).split()


def is_relayed_message(request: Request) -> bool:
    """Return whether a request of the log delivers a message from another shard."""
    return request[:3] == control_command(RELAYED)


class ShardLogs:
    """The replays of all shards' logs, in the order in which the shards were created."""

    def __init__(self, system: KeyValueSystem) -> None:
        self._system = system
        self._logs = [LogReplay()]

    def __iter__(self) -> Iterator[LogReplay]:
        return iter(self._logs)

    @property
    def first(self) -> LogReplay:
        return self._logs[0]

    def log_of(self, node: ServerIncarnation | None) -> LogReplay:
        """Return the log of the shard that a node is in, or was in when it ended."""
        checkers = node and node.connection_checker.checkers
        shards_and_logs = zip(self._system.shards, self._logs, strict=False)
        return next(
            (log for shard, log in shards_and_logs if shard.checker_set is checkers), self.first
        )

    def feed(self, apply: Callable[[Entry, LogReplay], None]) -> None:
        """Call `apply` for each newly committed entry, which it must append to the given log."""
        shards = self._system.shards
        for shard in shards[len(self._logs) :]:
            parent, split_index = [*shard.last_shared_indexes.items()][-1]
            self._logs.append(self._logs[shards.index(parent)].fork(split_index))
        for shard, log in zip(shards, self._logs, strict=True):
            for entry in self._new_entries(shard.checker_set, len(log.entries)):
                apply(entry, log)

    def _new_entries(self, checkers: Checkers, known_index: Index) -> Sequence[Entry]:
        """Return a shard's committed entries after `known_index`, if a node has them in memory."""
        last_committed = checkers.committed_log.last
        if last_committed.index <= known_index:
            return ()
        for node in filter(None, (each.incarnation for each in self._system.cluster.machines)):
            log, is_in_shard = node.memory_log, node.connection_checker.checkers is checkers
            if is_in_shard and log.contains(last_committed) and log.before_log.index <= known_index:
                return log.entries_between(known_index, last_committed.index)
        return ()
