"""`leto restore`: from a backup to the first node of a new cluster.

Responsible for a data directory that `leto` starts with as if the node had always been alone: of
a new cluster, with an id of its own, and the backup as its only snapshot. Nodes of the old cluster
and of the new one never listen to each other.
"""

import os
import random
import time
from argparse import ArgumentTypeError
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from leto.control_commands import COMMAND_LEVEL, SHARDING_LEVEL
from leto.kv.sharding import changes
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Command, Entry, SnapshotMark
from leto.raft.types import EntryId
from leto.resp import encode_request
from leto.server.log.boot import bootstrap_log
from leto.server.log.entries import encode_entry
from leto.server.settings import InvalidSettings, Settings
from leto.wal import Recovered, SyncFile, WriteAt, snapshot_name
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup_file import Backup, read_backup
from leto_adapters.commands.shards import ALL_SLOTS, parse_slot_range
from leto_adapters.commands.subcommand import Failed
from leto_adapters.directory import DataDirectory, DirectoryUnusable
from leto_adapters.disk import Files


def main(arguments: Sequence[str]) -> int:
    """Make the data directory; 0 if a node can start with it."""
    parser = subcommand.Parser("restore")
    parser.add_path("file", "a file from `leto backup`")
    parser.add_argument(
        *("-raftdir", "--raftdir"),
        type=Path,
        required=True,
        metavar="DIR",
        help="data directory to create; it must be empty or not exist",
    )
    parser.add_argument(
        *("-id", "--id"),
        type=_parse_node_name,
        required=True,
        metavar="NAME",
        help="name of the node",
    )
    parser.add_argument(
        "--slot",
        type=int,
        metavar="N",
        help="if the backup has several groups: restore the group that owns this slot",
    )
    options = parser.parse_args(arguments)

    def work() -> int:
        backup = _select_backup(read_backup(options.file), options.slot)
        restore(backup, options.raftdir, options.id)
        print(
            f"{options.raftdir}: {backup.description['keys']} keys, in a new cluster of one."
            f" Start it: leto -id {options.id.name} -raftdir {options.raftdir}"
        )
        slots = _slots_of(backup)
        missing = [part for part in (range(slots.start), range(slots.stop, SLOT_COUNT)) if part]
        if missing:
            named = " and ".join([format_slot_range(part) for part in missing])
            print(
                f"This group has the slots {backup.description['slots']}. The slots {named} are missing until"
                " you send RAFT MEET to this node, with the address of a node of another group"
            )
        return 0

    return subcommand.run("restore", work)


def _slots_of(backup: Backup) -> range:
    return parse_slot_range(str(backup.description.get("slots", ALL_SLOTS)))


def _select_backup(backups: Sequence[Backup], slot: int | None) -> Backup:
    """The backup of the group that owns a slot."""
    found = [backup for backup in backups if slot is None or slot in _slots_of(backup)]
    if len(found) != 1:
        ranges = sorted([_slots_of(backup) for backup in backups], key=lambda slots: slots.start)
        named = ", ".join([format_slot_range(slots) for slots in ranges])
        raise Failed(f"{backups[0].path} has the slots {named}: choose one group with --slot")
    return found[0]


def _parse_node_name(name: str) -> Settings:
    try:
        return Settings(name=name)
    except InvalidSettings as error:
        raise ArgumentTypeError(str(error)) from error


def restore(backup: Backup, path: Path, settings: Settings) -> None:
    """Make a data directory of the backup.

    Raises:
        Failed: the directory has data, or the backup needs a newer Leto.
        OSError: it cannot be written.
    """
    if int(backup.description["command_level"]) > COMMAND_LEVEL:
        raise Failed(f"{backup.path} was written by a newer Leto: restore it with that one")
    try:
        directory = DataDirectory(path)
    except DirectoryUnusable as error:
        raise Failed(str(error)) from error
    with closing(directory):
        found = directory.files()
        if found:
            raise Failed(f"{path} is not empty, it has {found[0].name}: give another directory")
        try:
            _write_data_directory(backup, directory, settings)
        except BaseException:
            # Half a directory is not a node: let it be empty again.
            for file in directory.files():
                with suppress(OSError):
                    os.unlink(file.name, dir_fd=directory.descriptor)
            raise


def _write_data_directory(backup: Backup, directory: DataDirectory, settings: Settings) -> None:
    last_included = EntryId(term=1, index=int(backup.description["index"]))
    name = snapshot_name(last_included)
    content = SnapshotMark(
        configuration=EMPTY_CONFIGURATION,  # there will be another one
        last_included=last_included,
        before_log=last_included,
        size_bytes=backup.size_bytes,
        checksum=backup.checksum,
    )
    with closing(Files(directory.descriptor)) as files:
        offset = 0
        for piece in backup.read_chunks():
            files.perform(WriteAt(name, offset, piece))
            offset += len(piece)
        files.perform(SyncFile(name))
        opened = bootstrap_log(Recovered(), settings, random.SystemRandom(), content)
        steps = opened.steps
        if int(backup.description["command_level"]) >= SHARDING_LEVEL:
            # The backup may have a table of groups, in which the restored group needs its new id.
            request = changes.restored_shard_command(
                opened.log.cluster_id, time.time_ns() // 1_000_000
            )
            command = Command(encode_entry(0, [encode_request(request)]).joined())
            first = Entry(EntryId(last_included.term, last_included.index + 1), command)
            steps += opened.log.steps_for(Write(seq=1, entries=(first,)))
        for step in steps:
            files.perform(step)
