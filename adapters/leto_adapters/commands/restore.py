"""`leto restore`: its arguments and its output. `leto_adapters.restoring` does the work."""

import tempfile
from argparse import ArgumentTypeError, Namespace
from collections.abc import Sequence
from pathlib import Path

from leto.archive.histories import Medium
from leto.archive.replay import Cutoff
from leto.kv.sharding.changes import HeldSlots
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range, parse_slots
from leto.lineage import merge_ends
from leto_adapters.cluster_client.info import ALL_SLOTS
from leto_adapters.commands import subcommand
from leto_adapters.commands.advice import describe_start
from leto_adapters.commands.restore_flags import (
    add_cutoff_flags,
    add_history_flag,
    add_new_node_flags,
    add_replaces_flag,
    print_warning,
)
from leto_adapters.recovery.directories import DirectoryReader
from leto_adapters.restoring.bases import slots_in
from leto_adapters.restoring.reports import describe_entry
from leto_adapters.restoring.restore import restore, restore_empty
from leto_adapters.restoring.selection import Selection, select_state
from leto_adapters.restoring.staging import Staged, stage
from leto_adapters.stored_files.new_node import create_empty_directory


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
    add_history_flag(parser)
    add_replaces_flag(parser)
    parser.add_path(
        "--replaces-log",
        "like --replaces, for the whole log in this data directory of a stopped node;"
        " `leto recover` adds this flag for a directory on another machine",
        metavar="DIR",
    )
    add_new_node_flags(parser)
    parser.add_argument(
        "--slot",
        type=int,
        metavar="N",
        help="restore only the shard that owns this slot, as a separate copy; to replace a lost shard, use --slots",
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
    body = _restore_empty if options.empty else _restore_sources
    return subcommand.run("restore", lambda: body(options))


def _parse_slots_flag(text: str) -> range:
    """Parse the value of `--slots`, a range of hash slots such as `0-8191`."""
    slots = parse_slots(text)
    if slots is None:
        raise ArgumentTypeError(f"{text!r} is not a range of slots within {ALL_SLOTS}")
    return slots


def _restore_empty(options: Namespace) -> int:
    """Create a shard without keys for `--slots`, print the next steps, and return 0."""
    held_slots = HeldSlots(options.slots)
    restore_empty(options.raftdir, options.id, held_slots)
    _print_held_instructions(options, held_slots, "no keys")
    return 0


def _restore_sources(options: Namespace) -> int:
    """Restore a backup file, or the result of a replay up to a past moment, and return 0."""
    selection = Selection(
        paths=options.sources,
        cutoff=Cutoff(index=options.before_index, unix_ms=options.before),
        slot=options.slot,
        slots=options.slots,
        history_names=options.history,
        is_loss_accepted=options.accept_loss,
    )
    state = select_state(selection, print_warning)
    stored = DirectoryReader().read([options.replaces_log] if options.replaces_log else [])
    logs = [node.log for node in stored if node.cluster_id and not node.is_set_aside]
    replaced = merge_ends([*options.replaces, *[(log.history_id, log.last_index) for log in logs]])
    with create_empty_directory(options.raftdir):
        pass  # fail before the replay
    # The disk of the new directory is meant to hold this much data.
    with tempfile.TemporaryDirectory(dir=options.raftdir) as scratch:
        staged = stage(state, Path(scratch))
        is_store = staged.base.is_store()
        restored = restore(
            staged,
            options.raftdir,
            options.id,
            slot=options.slot,
            slots=options.slots,
            replaced=replaced,
        )
    if state.source.medium is not Medium.BACKUP:
        print(
            f"{state.source.location}: replayed up to {describe_entry(state.index, staged.unix_ms)}"
        )
    for line in (*staged.notes, *restored.warnings):
        print(line)
    if restored.held_slots is not None:
        _print_held_instructions(options, restored.held_slots, f"a backup with {staged.contents}")
    elif is_store:
        _print_instructions(options, staged)
    else:
        as_node = f" as the node {options.id.name}" if restored.is_named else ""
        print(
            f"{options.raftdir}: restored the data as of entry {state.index} ({staged.contents})."
            f" Start your program{as_node} with this directory, and with empty"
            " directories on the other hosts. The nodes then form a new cluster"
        )
    return 0


def _print_instructions(options: Namespace, staged: Staged) -> None:
    """Print how to start a restored server, and how to connect it to any other shards."""
    print(
        f"{options.raftdir}: {staged.contents}, in a new single-node cluster."
        f" {describe_start(options.id.name, options.raftdir)}"
    )
    slots = slots_in(staged.base.description)
    if missing_ranges := list(filter(None, (range(slots.start), range(slots.stop, SLOT_COUNT)))):
        print(
            f"This shard has the slots {format_slot_range(slots)}. The slots"
            f" {' and '.join(map(format_slot_range, missing_ranges))} are missing. To connect this"
            " shard to the others, send RAFT MEET to this node, with the address of a node of"
            " another shard"
        )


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
