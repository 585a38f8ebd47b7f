"""The files with which a restored node starts: the backup as its snapshot, and a log of one entry.

That entry tells the shard map in the backup that it now belongs to a new shard. `leto restore`
performs the file operations that this module yields.

The restored data begins a new epoch (see `leto.sessions.epochs`). For a key-value store, that is
done in the snapshot and not by an entry, so that it works at every command level.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from zlib import crc32

import attrs

from leto.control_commands import epoch_command, level_command
from leto.kv.sharding import changes
from leto.kv.sharding.slots import first_session_id
from leto.kv.storage.snapshot import MAGIC_PREFIX, change_sessions
from leto.levels import EPOCHS_LEVEL, OLDEST_SERVED_LEVEL, SHARDING_LEVEL
from leto.lineage import Lineage
from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Command, Entry, SnapshotMark
from leto.raft.types import EntryId, Index, Rng
from leto.resp import Request, encode_requests
from leto.server.log.boot import bootstrap_log
from leto.server.log.entries import encode_entry
from leto.server.settings import Settings
from leto.sessions import SessionTable
from leto.wal import Recovered, SyncFile, WriteAt, snapshot_name
from leto.wal.disk_ops import DiskOperation


@attrs.frozen(kw_only=True)
class RestoredLog:
    """A backup, and the way in which it is restored.

    Attributes:
        index: The last log entry that the backup contains.
        command_level: The command level of the log from which the backup was taken.
        held: The slots to take after RAFT MEET or SERVE; None to serve the backup's slots at once.
        store_id: The cluster that a held shard may join; 0 for any.
        lineage: The records of the new history; see `bootstrap_log`.
    """

    index: Index
    command_level: int
    held: changes.HeldSlots | None = None
    store_id: int = 0
    lineage: Lineage = ()

    def create(
        self, snapshot: Iterable[bytes], settings: Settings, rng: Rng, unix_ms: int
    ) -> Iterator[DiskOperation]:
        """Yield the file operations that create a new single-node cluster from a snapshot's chunks.

        Raises:
            SnapshotUnreadable: A key-value snapshot is invalid.
        """
        chunks = iter(snapshot)
        start = b""
        while len(start) < len(MAGIC_PREFIX) and (chunk := next(chunks, None)) is not None:
            start += chunk
        chunks, is_store = chain([start], chunks), start.startswith(MAGIC_PREFIX)
        if is_store:
            chunks = change_sessions(chunks, partial(self._begin_epoch, unix_ms))
        last_included = EntryId(term=1, index=self.index)
        file_name, size_bytes, checksum = snapshot_name(last_included), 0, 0
        for chunk in chunks:
            yield WriteAt(file_name, size_bytes, chunk)
            size_bytes, checksum = size_bytes + len(chunk), crc32(chunk, checksum)
        yield SyncFile(file_name)
        mark = SnapshotMark(
            configuration=EMPTY_CONFIGURATION,  # `bootstrap_log` supplies the real one
            last_included=last_included,
            before_log=last_included,
            size_bytes=size_bytes,
            checksum=checksum,
        )
        bootstrapped = bootstrap_log(Recovered(), settings, rng, mark, self.lineage)
        yield from bootstrapped.steps
        if is_store:
            requests = self._shard_requests(bootstrapped.log.cluster_id, unix_ms)
        else:
            requests = [epoch_command(unix_ms)] if self.command_level >= EPOCHS_LEVEL else []
        if requests:
            command = Command(encode_entry(0, [encode_requests(requests)]).joined())
            first_entry = Entry(EntryId(last_included.term, self.index + 1), command)
            yield from bootstrapped.log.operations_for(Write(seq=1, entries=(first_entry,)))

    def _begin_epoch(self, unix_ms: int, sessions: SessionTable) -> None:
        """Begin an epoch, in the range of ids of the shard that this one is going to replace."""
        sessions.begin_epoch(unix_ms)
        if self.held is not None:
            sessions.number_from(first_session_id(self.held.slots.start), keeps_epoch=True)

    def _shard_requests(self, shard_id: int, unix_ms: int) -> list[Request]:
        """Return the commands of the first log entry, which assign the backup to its new shard.

        A held shard serves no keys until RAFT MEET or RAFT SERVE. A backup from before the sharding
        command level needs no commands.
        """
        if self.held is not None:
            return [
                level_command(OLDEST_SERVED_LEVEL),
                changes.hold_shard_command(shard_id, self.held),
                changes.set_store_id_command(shard_id, self.store_id),
            ]
        if self.command_level >= SHARDING_LEVEL:
            return [changes.restored_shard_command(shard_id, unix_ms)]
        return []
