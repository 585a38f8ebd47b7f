"""`leto check`: whether the data of a stopped node, or a backup, is whole.

Responsible for the words. Everything is read, and judged as a start of the node would.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

from leto.kv import KeyValueMachine
from leto.raft.entries import SnapshotMark
from leto.wal import Corrupt, Recovered, has_file, segment_name
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup import describe_backup
from leto_adapters.commands.backup_file import read_backup
from leto_adapters.commands.stored_node import (
    latest_configuration,
    open_stopped_directory,
    read_log,
    read_snapshot,
)
from leto_adapters.commands.subcommand import Failed


def main(arguments: Sequence[str]) -> int:
    """Say what a directory holds; 0 if it is whole."""
    parser = subcommand.Parser("check")
    parser.add_path("path", "data directory of a stopped node, or a backup", "DIR")
    parser.add_switch("--json", "print JSON, for programs")
    options = parser.parse_args(arguments)

    def work() -> int:
        path: Path = options.path
        found = _check_backup(path) if path.is_file() else check_directory(path)
        if options.json:
            print(json.dumps(found, indent=2))
        else:
            print(f"{path} is whole.")
            for name, value in found.items():
                print(f"{name.replace('_', ' '):<14}{_format_value(value)}")
        return 0

    return subcommand.run("check", work)


def _check_backup(path: Path) -> Mapping[str, object]:
    descriptions = [backup.description for backup in read_backup(path)]
    if len(descriptions) == 1:
        return descriptions[0]
    return {
        "time": descriptions[0]["time"],
        "groups": [describe_backup(told) for told in descriptions],
    }


def check_directory(path: Path) -> Mapping[str, object]:
    """Read all that is in a data directory.

    Raises:
        Failed: something is damaged, there is no node, or it runs.
    """
    with open_stopped_directory(path) as directory:
        outcome = read_log(directory).outcome
        if isinstance(outcome, Corrupt):
            raise Failed(f"{path} is damaged: {outcome}")
        if outcome.head is None:
            raise Failed(f"{path} holds no data of a node")
        mark = outcome.head.snapshot
        machine = None if mark is None else read_snapshot(directory, mark)
    if isinstance(machine, Corrupt):
        raise Failed(f"{path} is damaged: {machine}")
    return _describe_node(outcome, machine)


def _describe_node(recovered: Recovered, machine: KeyValueMachine | None) -> Mapping[str, object]:
    head = recovered.head
    assert head is not None, "there is a node"
    mark = head.snapshot
    found: dict[str, object] = {
        "node": head.identity.name,
        "node_id": f"{head.identity.node_id:016x}",
        "cluster_id": f"{head.cluster_id:016x}",
        "members": [
            f"{member.name} ({member.role.value}, {member.address})"
            for member in latest_configuration(recovered).members
        ],
        "term": head.hard_state.current_term,
        "last_entry": head.last_index,
        "first_entry": 1 if mark is None else mark.before_log.index + 1,
        "segments": [segment_name(segment.number) for segment in recovered.segments],
    }
    if mark is not None and has_file(mark):
        found["snapshot"] = _describe_snapshot(mark, machine)
    if recovered.dropped_tail is not None:
        found["torn_end"] = f"{recovered.dropped_tail}; it was never synced, and a start drops it"
    return found


def _describe_snapshot(mark: SnapshotMark, machine: KeyValueMachine | None) -> str:
    keys = "" if machine is None else f", {machine.key_count} keys"
    return f"up to entry {mark.last_included.index}{keys}, {mark.size_bytes} bytes"


def _format_value(value: object) -> str:
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)
