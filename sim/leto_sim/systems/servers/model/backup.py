"""A client that takes a backup as `leto backup` does, while other clients write.

Invariants:
    1. A backup is the state after the log entry that it names, apart from the value that the
       `CorruptKey` fault has changed in memory.
    2. That entry is no older than what was committed when the backup was requested.
"""

from collections.abc import Callable, Sequence
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.raft.types import Index
from leto.resp import Reply
from leto_sim.systems.servers.checks.key_comparison import restore_machine
from leto_sim.systems.servers.cluster import ServerCluster
from leto_sim.systems.servers.model.connection import ClientCall, Connection, words
from leto_sim.systems.servers.model.logs import LogReplay
from leto_sim.systems.servers.nemesis import CORRUPTED_KEY, corrupt_key_in
from leto_sim.world.exemptions import Exemption
from leto_sim.world.result import PropertyViolated

BACKUP_IS_COMPLETE: Final = "a backup contains all that was committed before it began"


@attrs.define(eq=False)
class Backup:
    """One backup of the shard of a node. It is abandoned after any error."""

    _cluster: ServerCluster
    _connection: Connection
    _log_of_node: Callable[[], LogReplay]
    _first_log: LogReplay = attrs.field(init=False)  # a split may move the node afterwards
    _index_min: Index = 0
    _index: Index = 0
    _content: bytes = b""

    def begin(self) -> None:
        """Request the backup, and then its chunks, one after the other."""
        self._first_log = self._log_of_node()
        self._index_min = len(self._first_log.entries)
        self._connection.queue(ClientCall([words("RAFT BACKUP BEGIN")], self._on_begun))
        self._connection.flush()

    def _on_begun(self, replies: Sequence[Reply]) -> None:
        """Check the index of the backup, and request the first chunk."""
        fields = replies[0]
        if isinstance(fields, tuple):
            index = fields[fields.index(b"index") + 1]
            index_min = self._index_min if self._log_of_node() is self._first_log else 0
            if not isinstance(index, int) or index < index_min:
                raise self._violation(f"backs up entry {index!r}, not {self._index_min} or later")
            self._index = index
            self._on_chunk([b""])

    def _on_chunk(self, replies: Sequence[Reply]) -> None:
        """Collect a chunk and request the next one, or check the content after the last one."""
        chunk = replies[0]
        if isinstance(chunk, bytes):
            self._content += chunk
            self._connection.queue(ClientCall([words("RAFT BACKUP NEXT")], self._on_chunk))
            self._connection.flush()
        elif chunk is None:
            self._check_content()

    def _check_content(self) -> None:
        """Compare the backup with a replay of the log."""
        expected = LogReplay(self._log_of_node().entries[: self._index]).state_machine
        if self._content == b"".join(expected.snapshot()):
            return
        if not self._differs_only_by_corrupted_key(expected):
            raise self._violation(f"sends a backup that differs from entry {self._index}")
        self._cluster.journal.count_exemption(Exemption.BACKUP_OF_CORRUPTED_MEMORY)

    def _differs_only_by_corrupted_key(self, expected: KeyValueMachine) -> bool:
        """Return whether `CorruptKey` explains the difference. This changes `expected`."""
        if not self._cluster.checker_set.safety.may_differ:  # snapshots can spread it to any node
            return False
        actual = restore_machine(self._content)
        if actual.read((b"HGET", CORRUPTED_KEY, b"field"), actual.stamp_ms) != b"wrong":
            return False
        for store in (actual, expected):  # the fault has also changed the key's version
            store.begin_entry(self._index + 1)
            corrupt_key_in(store)
        return b"".join(actual.snapshot()) == b"".join(expected.snapshot())

    def _violation(self, explanation: str) -> PropertyViolated:
        """Return the error for a wrong backup."""
        name = self._connection.machine.name
        return PropertyViolated(BACKUP_IS_COMPLETE, f"{name} {explanation}", node=name)
