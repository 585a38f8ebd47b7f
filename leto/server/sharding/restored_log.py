"""The log with which a restored node starts: the backup as its snapshot, and one entry after it.

That entry tells the shard map in the backup that it now belongs to a new shard. `leto restore`
performs the file operations that this module returns.
"""

import attrs

from leto.control_commands import level_command
from leto.kv.sharding import changes
from leto.levels import HELD_SHARDS_LEVEL, SHARDING_LEVEL
from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Command, Entry, SnapshotMark
from leto.raft.types import EntryId, Index, Rng
from leto.resp import Request, encode_requests
from leto.server.log.boot import bootstrap_log
from leto.server.log.entries import encode_entry
from leto.server.settings import Settings
from leto.wal import Recovered, snapshot_name
from leto.wal.disk_ops import DiskOperation


@attrs.frozen(kw_only=True)
class RestoredLog:
    """A backup, and the way in which it is restored.

    Attributes:
        index: The last log entry that the backup contains.
        size_bytes: The size of the backup's snapshot.
        checksum: The snapshot's CRC-32.
        command_level: The command level of the log from which the backup was taken.
        held: The slots to take after RAFT MEET or SERVE; None to serve the backup's slots at once.
        store_id: The cluster that a held shard may join; 0 for any.
    """

    index: Index
    size_bytes: int
    checksum: int
    command_level: int
    held: changes.HeldSlots | None = None
    store_id: int = 0

    @property
    def snapshot_file(self) -> str:
        """The name of the file into which the caller must first write the snapshot."""
        return snapshot_name(EntryId(term=1, index=self.index))

    def create(self, settings: Settings, rng: Rng, unix_ms: int) -> list[DiskOperation]:
        """Return the file operations that create the log of a new single-node cluster."""
        last_included = EntryId(term=1, index=self.index)
        snapshot = SnapshotMark(
            configuration=EMPTY_CONFIGURATION,  # `bootstrap_log` supplies the real one
            last_included=last_included,
            before_log=last_included,
            size_bytes=self.size_bytes,
            checksum=self.checksum,
        )
        bootstrapped = bootstrap_log(Recovered(), settings, rng, snapshot)
        requests = self._first_requests(bootstrapped.log.cluster_id, unix_ms)
        if not requests:
            return list(bootstrapped.steps)
        command = Command(encode_entry(0, [encode_requests(requests)]).joined())
        first_entry = Entry(EntryId(last_included.term, self.index + 1), command)
        return [
            *bootstrapped.steps,
            *bootstrapped.log.operations_for(Write(seq=1, entries=(first_entry,))),
        ]

    def _first_requests(self, shard_id: int, unix_ms: int) -> list[Request]:
        """Return the commands of the first log entry, which assign the backup to its new shard.

        A *held* shard serves no keys until RAFT MEET or RAFT SERVE. A backup from before the
        sharding command level needs no commands.
        """
        if self.held is not None:
            return [
                level_command(HELD_SHARDS_LEVEL),
                changes.hold_shard_command(shard_id, self.held),
                changes.set_store_id_command(shard_id, self.store_id),
            ]
        if self.command_level >= SHARDING_LEVEL:
            return [changes.restored_shard_command(shard_id, unix_ms)]
        return []
