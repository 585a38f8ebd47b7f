"""`leto restore`: create the data directory of a new single-node cluster from a backup.

The backup becomes the node's only snapshot. The cluster gets a new id, so its nodes and those of
the old cluster reject each other's messages.
"""

import random
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from leto.kv.sharding import changes
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.levels import COMMAND_LEVEL, SHARDING_LEVEL
from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Command, Entry, SnapshotMark
from leto.raft.types import EntryId
from leto.resp import encode_request
from leto.server.log.boot import bootstrap_log
from leto.server.log.entries import encode_entry
from leto.server.settings import Settings
from leto.wal import Recovered, SyncFile, WriteAt, snapshot_name
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup_file import Backup, read_backup
from leto_adapters.commands.new_node import add_new_node_flags, create_empty_directory
from leto_adapters.commands.shards import ALL_SLOTS, parse_slot_range
from leto_adapters.commands.subcommand import Failed
from leto_adapters.directory import DataDirectory
from leto_adapters.disk import Files


def main(arguments: Sequence[str]) -> int:
    """Run `leto restore`; return 0 once the data directory is ready."""
    parser = subcommand.Parser("restore")
    parser.add_path("file", "a file from `leto backup`")
    add_new_node_flags(parser)
    parser.add_argument(
        "--slot",
        type=int,
        metavar="N",
        help="if the backup has several shards: restore the shard that owns this slot",
    )
    options = parser.parse_args(arguments)

    def restore_and_report() -> int:
        """Restore the chosen shard, print the next steps for the operator, and return 0."""
        backup = _select_backup(read_backup(options.file), options.slot)
        restore(backup, options.raftdir, options.id)
        print(
            f"{options.raftdir}: {backup.description['keys']} keys, in a new cluster of one."
            f" Start it: leto -id {options.id.name} -raftdir {options.raftdir}"
        )
        slots = _slots_of(backup)
        missing_ranges = [
            slot_range
            for slot_range in (range(slots.start), range(slots.stop, SLOT_COUNT))
            if slot_range
        ]
        if missing_ranges:
            missing_text = " and ".join(
                [format_slot_range(slot_range) for slot_range in missing_ranges]
            )
            print(
                f"This shard has the slots {backup.description['slots']}. The slots {missing_text} are missing until"
                " you send RAFT MEET to this node, with the address of a node of another shard"
            )
        return 0

    return subcommand.run("restore", restore_and_report)


def _slots_of(backup: Backup) -> range:
    """Return the hash slots that a shard's backup covers."""
    return parse_slot_range(str(backup.description.get("slots", ALL_SLOTS)))


def _select_backup(backups: Sequence[Backup], slot: int | None) -> Backup:
    """Return the backup of the shard that owns `slot`; None is allowed if there is only one."""
    matches = [backup for backup in backups if slot is None or slot in _slots_of(backup)]
    if len(matches) != 1:
        ranges = sorted([_slots_of(backup) for backup in backups], key=lambda slots: slots.start)
        ranges_text = ", ".join([format_slot_range(slots) for slots in ranges])
        raise Failed(f"{backups[0].path} has the slots {ranges_text}: choose one shard with --slot")
    return matches[0]


def restore(backup: Backup, path: Path, settings: Settings) -> None:
    """Create a data directory at `path` from a backup. On failure, leave the directory empty.

    The backup's command level is the version of the commands' behaviour with which it was written,
    and `COMMAND_LEVEL` is the highest that this release supports.

    Raises:
        Failed: The directory is not empty, or the backup needs a newer release of Leto.
        OSError: The directory cannot be written.
    """
    if int(backup.description["command_level"]) > COMMAND_LEVEL:
        raise Failed(f"{backup.path} was written by a newer Leto: restore it with that one")
    with create_empty_directory(path) as directory:
        _write_data_directory(backup, directory, settings)


def _write_data_directory(backup: Backup, directory: DataDirectory, settings: Settings) -> None:
    """Write the backup as a snapshot file, and bootstrap a new cluster's log on top of it.

    `SnapshotMark` is the snapshot's metadata, in which `before_log` is the entry just before the
    log's first one. The log does no I/O itself: it returns file operations (steps), which `files`
    performs. The backup's command level is the version of the commands' behaviour, and shards exist
    from `SHARDING_LEVEL` on.
    """
    last_included = EntryId(term=1, index=int(backup.description["index"]))
    file_name = snapshot_name(last_included)
    snapshot = SnapshotMark(
        configuration=EMPTY_CONFIGURATION,  # `bootstrap_log` supplies the real one
        last_included=last_included,
        before_log=last_included,
        size_bytes=backup.size_bytes,
        checksum=backup.checksum,
    )
    with closing(Files(directory.descriptor)) as files:
        offset = 0
        for chunk in backup.read_chunks():
            files.perform(WriteAt(file_name, offset, chunk))
            offset += len(chunk)
        files.perform(SyncFile(file_name))
        new_log = bootstrap_log(Recovered(), settings, random.SystemRandom(), snapshot)
        file_operations = new_log.steps
        if int(backup.description["command_level"]) >= SHARDING_LEVEL:
            # The backup may contain a shard map, which must learn this shard's new cluster id.
            request = changes.restored_shard_command(
                new_log.log.cluster_id, time.time_ns() // 1_000_000
            )
            command = Command(encode_entry(0, [encode_request(request)]).joined())
            first_entry = Entry(EntryId(last_included.term, last_included.index + 1), command)
            file_operations += new_log.log.steps_for(Write(seq=1, entries=(first_entry,)))
        for file_operation in file_operations:
            files.perform(file_operation)
