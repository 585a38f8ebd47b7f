"""`leto restore`: from a backup to the first node of a new cluster.

Responsible for a data directory that `leto` starts with as if the node had always been alone: of
a new cluster, with an id of its own, and the backup as its only snapshot. Nodes of the old cluster
and of the new one never listen to each other.
"""

import os
import random
from argparse import ArgumentTypeError
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from leto.log_words import COMMAND_LEVEL
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import SnapshotMark
from leto.raft.types import EntryId
from leto.server.log.boot import founded_log
from leto.server.settings import InvalidSettings, Settings
from leto.wal import Recovered, SyncFile, WriteAt, snapshot_name
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup_file import BackupFile, read_backup
from leto_adapters.commands.subcommand import Failed
from leto_adapters.directory import DataDirectory, DirectoryUnusable
from leto_adapters.disk import Files


def main(arguments: Sequence[str]) -> int:
    """Make the data directory; 0 if a node can start with it."""
    parser = subcommand.Parser("restore")
    parser.add_argument("file", type=Path, metavar="FILE", help="a file from `leto backup`")
    parser.add_argument(
        *("-raftdir", "--raftdir"),
        type=Path,
        required=True,
        metavar="DIR",
        help="data directory to create; it must be empty or not exist",
    )
    parser.add_argument(
        *("-id", "--id"), type=_settings, required=True, metavar="NAME", help="name of the node"
    )
    options = parser.parse_args(arguments)

    def work() -> int:
        backup = read_backup(options.file)
        restore(backup, options.raftdir, options.id)
        print(
            f"{options.raftdir}: {backup.description['keys']} keys, in a new cluster of one."
            f" Start it: leto -id {options.id.name} -raftdir {options.raftdir}"
        )
        return 0

    return subcommand.run("restore", work)


def _settings(name: str) -> Settings:
    try:
        return Settings(name=name)
    except InvalidSettings as error:
        raise ArgumentTypeError(str(error)) from error


def restore(backup: BackupFile, path: Path, settings: Settings) -> None:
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
            _fill(backup, directory, settings)
        except BaseException:
            # Half a directory is not a node: let it be empty again.
            for file in directory.files():
                with suppress(OSError):
                    os.unlink(file.name, dir_fd=directory.descriptor)
            raise


def _fill(backup: BackupFile, directory: DataDirectory, settings: Settings) -> None:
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
        for piece in backup.pieces():
            files.perform(WriteAt(name, offset, piece))
            offset += len(piece)
        files.perform(SyncFile(name))
        for step in founded_log(Recovered(), settings, random.SystemRandom(), content).steps:
            files.perform(step)
