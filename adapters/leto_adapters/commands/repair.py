"""`leto repair`: its arguments and its output. `leto_adapters.restoring.repair` does the work."""

from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from leto.salvage.scan import LogScan
from leto.wal import (
    segment_name,
)
from leto_adapters.commands import subcommand
from leto_adapters.commands.advice import describe_start
from leto_adapters.commands.restore_flags import (
    add_history_flag,
    add_new_node_flags,
    add_replaces_flag,
    print_warning,
)
from leto_adapters.restoring.repair import repair


def main(arguments: Sequence[str]) -> int:
    """Run `leto repair`; return 0 once the new data directory is ready."""
    parser = subcommand.Parser("repair")
    parser.add_argument(
        "directories",
        type=Path,
        nargs="+",
        metavar="DIR",
        help="data directories of all voters, or copies of them; they are not changed",
    )
    add_new_node_flags(parser)
    add_history_flag(parser)
    add_replaces_flag(parser)
    parser.add_switch(
        "--accept-loss",
        "continue even if a voter's directory is missing, or an entry is damaged in every"
        " directory; acknowledged writes may be lost",
    )
    options = parser.parse_args(arguments)
    return subcommand.run("repair", lambda: _repair_and_report(options))


def _repair_and_report(options: Namespace) -> int:
    """Merge the directories, write the new one, print the next steps, and return 0."""
    repaired = repair(
        options.directories,
        options.raftdir,
        options.id,
        is_loss_accepted=options.accept_loss,
        history_names=options.history,
        replaced=options.replaces,
        on_scanned=_print_scan,
    )
    for loss in repaired.losses:
        print_warning(loss)
    print(
        f"{options.raftdir}: created a new single-node cluster with the log up to entry"
        f" {repaired.last_index}. {describe_start(options.id.name, options.raftdir)}"
        "\nIf the node is embedded, start your program with that name and directory"
    )
    for warning in repaired.warnings:
        print(warning)
    if repaired.is_shard:
        print(
            "The new node holds one shard of a larger cluster. Send it RAFT MEET with the"
            " address of a node of another shard."
        )
    return 0


def _print_scan(path: Path, scan: LogScan) -> None:
    """Print how much of a log is intact, and where it is damaged."""
    owner_text = "unknown node" if scan.owner is None else f"node {scan.owner.name}"
    print(f"{path}: {owner_text}, {len(scan.entries)} intact entries")
    for position in scan.damaged_at:
        print(f"  {segment_name(position.segment)} is damaged at offset {position.offset}")
