"""`leto restore`: create the data directory of a new single-node cluster from a backup.

If only some slots are restored, they are *held*: the node serves no keys until RAFT MEET or RAFT
SERVE, and then deletes those of other slots.

The backup becomes the node's only snapshot. The cluster gets a new id, so its nodes and those of
the old cluster reject each other's messages. It also begins a new epoch, which ends all sessions.
"""

import random
import time
from argparse import ArgumentTypeError, Namespace
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path

from leto.archive.replay import Cutoff
from leto.kv import KeyValueMachine
from leto.kv.sharding.changes import HeldSlots
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range, parse_slots
from leto.kv.storage.snapshot import MAGIC_PREFIX
from leto.levels import COMMAND_LEVEL, EPOCHS_LEVEL, HELD_SHARDS_LEVEL
from leto.machine import SnapshotUnreadable
from leto.server.sharding.restored_log import RestoredLog
from leto_adapters.archive.origin import write_restored_from
from leto_adapters.cluster_client.info import ALL_SLOTS
from leto_adapters.commands import subcommand
from leto_adapters.commands.restore_flags import add_cutoff_flags, add_new_node_flags
from leto_adapters.errors import Failed
from leto_adapters.restoring.disk_backup import restore_disk_machine
from leto_adapters.restoring.point_in_time import Selection, open_backups
from leto_adapters.restoring.sources import slots_in
from leto_adapters.runtime.disk import Files
from leto_adapters.stored_files.backup_file import Backup
from leto_adapters.stored_files.new_node import NO_EPOCH_WARNING, create_empty_directory


def main(arguments: Sequence[str]) -> int:
    """Run `leto restore`; return 0 once the data directory is ready."""
    parser = subcommand.Parser("restore")
    parser.add_argument(
        "sources",
        type=Path,
        nargs="*",
        metavar="PATH",
        help=(
            "a file from `leto backup`. For point-in-time recovery, pass an archive or the data"
            " directory of a stopped node; you can add backup files from which the replay starts"
        ),
    )
    add_cutoff_flags(parser)
    parser.add_switch(
        "--accept-loss",
        "if the log is damaged, has a gap or ends too early, restore the last state before that",
    )
    add_new_node_flags(parser)
    parser.add_argument(
        "--slot", type=int, metavar="N", help="restore only the shard that owns this slot"
    )
    parser.add_argument(
        "--slots",
        type=_parse_slots_flag,
        metavar="FIRST-LAST",
        help="restore only these slots, to replace a lost shard. A backup from before the split"
        " that created the shard works too. The new node serves the slots once you send it"
        " RAFT MEET or RAFT SERVE",
    )
    parser.add_switch(
        "--empty", "create the shard for --slots without any data, instead of restoring a file"
    )
    options = parser.parse_args(arguments)
    if options.slot is not None and options.slots is not None:
        parser.error("give either --slot or --slots")
    if options.empty == bool(options.sources) or (options.empty and options.slots is None):
        parser.error("give a PATH, or --empty with --slots")
    restore = _restore_empty if options.empty else _restore_sources
    return subcommand.run("restore", lambda: restore(options))


def _parse_slots_flag(text: str) -> range:
    """Parse the value of `--slots`, a range of hash slots such as `0-8191`."""
    slots = parse_slots(text)
    if slots is None:
        raise ArgumentTypeError(f"{text!r} is not a range of slots within {ALL_SLOTS}")
    return slots


def _restore_empty(options: Namespace) -> int:
    """Create a shard without keys for `--slots`, print the next steps, and return 0."""
    held_slots = HeldSlots(options.slots)
    log = RestoredLog(index=1, command_level=1, held=held_slots)
    _write_data_directory(options, log, KeyValueMachine().snapshot())
    _print_held_instructions(options, held_slots, "no keys")
    return 0


def _restore_sources(options: Namespace) -> int:
    """Restore a backup file, or the result of a replay up to a past moment, and return 0."""
    selection = Selection(
        sources=options.sources,
        cutoff=Cutoff(index=options.before_index, unix_ms=options.before),
        slot=options.slots[0] if options.slots else options.slot,
        is_loss_accepted=options.accept_loss,
    )
    with open_backups(selection, options.raftdir, print) as backups:
        return _restore_backup(options, backups)


def _restore_backup(options: Namespace, backups: Sequence[Backup]) -> int:
    """Restore the chosen part of the backup, print the next steps, and return 0.

    Raises:
        Failed: The backup lacks the slots or needs a newer release, or the directory is not empty.
        OSError: A file cannot be read or written.
    """
    backup = _select_backup(backups, options.slot, options.slots)
    description, slots = backup.description, _slots_of(backup)
    if int(description["command_level"]) > COMMAND_LEVEL:
        raise Failed(
            f"{backup.path} was written by a newer version of Leto: use that version to restore it"
        )
    if description.get("storage") == "file":
        print(restore_disk_machine(backup, options.raftdir))
        return 0
    held_slots = None
    if options.slots is not None:
        held_slots = HeldSlots(options.slots)
    elif options.slot is not None and "slots" not in description:  # from before the first split
        held_slots = HeldSlots(slots, options.slot)
    log = RestoredLog(
        index=int(description["index"]),
        command_level=int(description["command_level"]),
        held=held_slots,
        store_id=_store_id_of(backups),
    )
    former_id = int(str(description["cluster_id"]), 16)
    _write_data_directory(options, log, backup.read_chunks(), former_id)
    _print_level_notes(backup, held_slots)
    if held_slots is not None:
        _print_held_instructions(options, held_slots, f"a backup with {description['keys']} keys")
        return 0
    print(
        f"{options.raftdir}: {description['keys']} keys, in a new single-node cluster. Start it"
        f" with: leto -id {options.id.name} -raftdir {options.raftdir}"
    )
    if missing_ranges := list(filter(None, (range(slots.start), range(slots.stop, SLOT_COUNT)))):
        print(
            f"This shard has the slots {description['slots']}. The slots"
            f" {' and '.join(map(format_slot_range, missing_ranges))} are missing. To connect this"
            " shard to the others, send RAFT MEET to this node, with the address of a node of"
            " another shard"
        )
    return 0


def _print_held_instructions(options: Namespace, held_slots: HeldSlots, source_text: str) -> None:
    """Print how to start a restored node, and how to make it serve its slots."""
    slots_text = (
        f"the slots {format_slot_range(held_slots.slots)}"
        if held_slots.chosen_slot is None
        else f"the shard that owns slot {held_slots.chosen_slot}"
    )
    print(
        f"{options.raftdir}: {slots_text}, from {source_text}.\nStart the node {options.id.name}"
        " with its usual settings, including -secret. It serves no keys until you send it RAFT"
        " MEET, with the address of a node of another shard. If no other shard is left, send RAFT"
        " SERVE.\nUntil you send one of these commands, log in with a password from the backup."
        " If you used --empty, log in with the password in the node's settings"
    )


def _slots_of(backup: Backup) -> range:
    """Return the hash slots that a shard's backup covers; none if the shard had been replaced."""
    return slots_in(backup.description)


def _store_id_of(backups: Sequence[Backup]) -> int:
    """Return the store id of the cluster from which a file was taken, or 0 if it is unknown.

    The store id identifies a whole sharded cluster, whereas each shard has its own `cluster_id`. A
    cluster that has no store id yet will get the id of the shard that owns slot 0.
    """
    ids = [backup.description.get("store_id") for backup in backups]
    ids += [backup.description.get("cluster_id") for backup in backups if 0 in _slots_of(backup)]
    return next((int(str(hex_id), 16) for hex_id in ids if hex_id), 0)


def _select_backup(backups: Sequence[Backup], slot: int | None, slots: range | None) -> Backup:
    """Return the backup of the one shard that has `slot`, or all `slots`, or else the only one."""
    path = backups[0].path
    if len(backups) == 1 and not _slots_of(backups[0]):
        if slots is None:
            raise Failed(
                f"{path} comes from a shard that owned no slots: specify the slots with --slots"
            )
        return backups[0]
    required_slots = [slots[0], slots[-1]] if slots else [] if slot is None else [slot]
    matches = [
        backup
        for backup in backups
        if all(required_slot in _slots_of(backup) for required_slot in required_slots)
    ]
    if len(matches) != 1:
        ranges = sorted(
            [_slots_of(backup) for backup in backups], key=lambda slot_range: slot_range.start
        )
        remedy = "--slots must lie within one shard" if slots else "choose one shard with --slot"
        raise Failed(f"{path} has the slots {', '.join(map(format_slot_range, ranges))}: {remedy}")
    return matches[0]


def _write_data_directory(
    options: Namespace, log: RestoredLog, chunks: Iterable[bytes], former_cluster_id: int = 0
) -> None:
    """Write the snapshot's chunks, and then the log. On failure, leave the directory empty."""
    with (
        create_empty_directory(options.raftdir) as directory,
        closing(Files(directory.descriptor)) as files,
    ):
        if former_cluster_id:
            write_restored_from(options.raftdir, former_cluster_id)
        rng, unix_ms = random.SystemRandom(), time.time_ns() // 1_000_000
        try:
            for operation in log.create(chunks, options.id, rng, unix_ms):
                files.perform(operation)
        except SnapshotUnreadable as error:
            raise Failed(f"the backup cannot be read: {error}") from error


def _print_level_notes(backup: Backup, held_slots: HeldSlots | None) -> None:
    """Print what follows from an old command level of the backup."""
    level = int(backup.description["command_level"])
    if held_slots is not None and level < HELD_SHARDS_LEVEL:
        print(
            f"note: the command level rises from {level} to {HELD_SHARDS_LEVEL}, so this shard"
            " needs Leto 0.3 or later"
        )
    if level >= EPOCHS_LEVEL:
        return
    if not next(backup.read_chunks(), b"").startswith(MAGIC_PREFIX):
        print(NO_EPOCH_WARNING)
    elif held_slots is not None and held_slots.chosen_slot is not None:
        print(f"{NO_EPOCH_WARNING}, or restore with --slots instead of --slot")
