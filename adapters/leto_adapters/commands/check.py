"""`leto check`: verify a backup file, an archive, or the data directory of a stopped node.

A data directory is read completely, with the same checks as at a node's startup.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import attrs

from leto.archive.histories import (
    LogCopy,
    group_into_histories,
)
from leto.archive.periods import Restorable
from leto.archive.replay import Cutoff
from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.lineage import (
    decode_lineage,
    history_id_of,
)
from leto.raft.entries import SnapshotMark
from leto.wal import Corrupt, Recovered, has_file, segment_name
from leto_adapters.archive.folders import (
    Folder,
    find_folders,
    format_time,
)
from leto_adapters.archive.verification import verify_folder
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup import describe_backup
from leto_adapters.commands.databases import check_machine
from leto_adapters.errors import Failed
from leto_adapters.restoring.bases import (
    parse_id,
)
from leto_adapters.restoring.sources import read_folder
from leto_adapters.stored_files.backup_file import read_backup
from leto_adapters.stored_files.stored_node import (
    describe_damage,
    latest_configuration,
    open_stopped_directory,
    read_log,
    read_snapshot,
)


def main(arguments: Sequence[str]) -> int:
    """Run `leto check`; print a summary and return 0 if the data is intact."""
    parser = subcommand.Parser("check")
    parser.add_path("path", "a backup, an archive, or the data directory of a stopped node", "DIR")
    parser.add_switch("--json", "print the result as JSON")
    options = parser.parse_args(arguments)

    def check() -> int:
        """Verify the file or directory, print its summary, and return the exit code."""
        path: Path = options.path
        if folders := [] if path.is_file() else find_folders(path):
            return _check_archive(path, folders, as_json=options.json)
        summary = _check_backup(path) if path.is_file() else check_directory(path)
        if options.json:
            print(json.dumps(summary, indent=2))
        else:
            print(f"{path} is intact.")
            for name, value in summary.items():
                print(f"{name.replace('_', ' '):<14}{_format_value(value)}")
        return 0

    return subcommand.run("check", check)


def _check_archive(path: Path, folders: Sequence[Folder], *, as_json: bool) -> int:
    """Verify an archive, print the periods that each folder can restore, and return 0.

    Raises:
        Failed: A file is damaged or missing.
    """
    sources = [read_folder(folder, Cutoff()) for folder in folders]
    names = {copy: each.names[0] for each in group_into_histories(sources) for copy in each.copies}
    restorables = [_verify_folder(source, names[source]) for source in sources]
    restorables = [each for each in restorables if not _has_expired(Path(each.path), folders)]
    if as_json:
        print(json.dumps({"folders": list(map(_folder_to_json, restorables))}, indent=2))
    else:
        print("\n".join([line for each in restorables for line in _format_folder(each)]))
    # A node that has left may have had no time for a backup. Other nodes make up for that.
    complete_ids = {each.cluster_id for each in restorables if not each.has_lost_end}
    if any(each.damage or each.cluster_id not in complete_ids for each in restorables):
        raise Failed(
            f"{path} is damaged or incomplete: only the listed periods can be restored from it"
        )
    if not as_json:
        print(f"{path} is intact.")
    return 0


def _has_expired(path: Path, folders: Sequence[Folder]) -> bool:
    """Return whether a folder is gone while its node has another, as after the retention period."""
    name = Folder(path).node_name
    return not path.exists() and any(
        other.node_name == name and other.path.exists() for other in folders
    )


def _verify_folder(copy: LogCopy, history_name: str) -> Restorable:
    path = Path(copy.location)
    report = verify_folder(Folder(path))
    damage = map(str, report.damage) if path.exists() else [f"{path} has vanished during the check"]
    return Restorable(
        path=copy.location,
        cluster_id=copy.cluster_id,
        history_name=history_name,
        slots=copy.slots or range(0),
        periods=report.periods,
        damage=tuple(damage),
        has_lost_end=report.has_lost_end,
    )


def _format_folder(restorable: Restorable) -> Iterator[str]:
    """Yield the lines that describe a folder of an archive."""
    is_shard = 0 < len(restorable.slots) < SLOT_COUNT
    slots_text = f" (slots {format_slot_range(restorable.slots)})" if is_shard else ""
    yield f"{restorable.path}{slots_text} can restore:"
    for period in restorable.periods:
        yield (
            f"  {format_time(period.start_ms)} to {format_time(period.end_ms)}"
            f" (entries {period.first_index} to {period.last_index}) of the history {restorable.history_name}"
        )
    if not restorable.periods:
        yield "  nothing, because it has no intact backup"
    elif restorable.has_lost_end:
        yield "  but not the latest entries that it has received"
    yield from (f"  {damage}" for damage in restorable.damage)


def _folder_to_json(restorable: Restorable) -> Mapping[str, object]:
    return {
        "path": restorable.path,
        "cluster_id": f"{restorable.cluster_id:016x}",
        "history": restorable.history_name,
        "slots": format_slot_range(restorable.slots),
        "periods": [attrs.asdict(period) for period in restorable.periods],
        "damage": list(restorable.damage),
        "has_lost_end": restorable.has_lost_end,
    }


def _check_backup(path: Path) -> Mapping[str, object]:
    """Verify a backup file and return a summary of its contents.

    If the backup has several shards, "groups" lists one line for each.
    """
    descriptions = [backup.description for backup in read_backup(path)]
    if len(descriptions) == 1:
        summary = {name: value for name, value in descriptions[0].items() if name != "lineage"}
        lineage = decode_lineage(str(descriptions[0].get("lineage", "")))
        return {
            **summary,
            "history": f"{history_id_of(lineage, parse_id(summary['cluster_id'])):016x}",
        }
    return {
        "time": descriptions[0]["time"],
        "groups": [describe_backup(description) for description in descriptions],
    }


def check_directory(path: Path) -> Mapping[str, object]:
    """Verify the log and snapshot in a data directory, and return a summary of them.

    The recovered `head` holds the node's identity and snapshot metadata, and is None if the
    directory has no log. The snapshot is verified by loading it into a state machine.

    Raises:
        Failed: The data is corrupt or missing, or a node is using the directory.
    """
    with open_stopped_directory(path) as directory:
        recovered = read_log(directory).outcome
        if isinstance(recovered, Corrupt):
            raise Failed(describe_damage(path, recovered))
        if recovered.head is None:
            raise Failed(f"{path} is not the data directory of a node")
        snapshot = recovered.head.snapshot
        loaded_snapshot = None if snapshot is None else read_snapshot(directory, snapshot)
        machine = check_machine(path)
    if isinstance(loaded_snapshot, Corrupt):
        raise Failed(describe_damage(path, loaded_snapshot))
    summary = _describe_node(recovered, loaded_snapshot)
    return summary if machine is None else {**summary, "machine": machine}


def _describe_node(recovered: Recovered, machine: KeyValueMachine | None) -> Mapping[str, object]:
    """Summarize a recovered log and its snapshot, as the fields that `leto check` prints.

    `recovered.head` holds the node's identity, term, last index and snapshot metadata. `machine` is
    the key-value store that was loaded from the snapshot, if any. `before_log` is the last entry
    that compaction has removed, and `dropped_tail` an incomplete write at the end of the log.
    """
    head = recovered.head
    assert head is not None, "the caller has checked that the directory holds a log"
    snapshot = head.snapshot
    summary: dict[str, object] = {
        "node": head.identity.name,
        "node_id": f"{head.identity.node_id:016x}",
        "cluster_id": f"{head.cluster_id:016x}",
        "members": [
            f"{member.name} ({member.role.value}, {member.address})"
            for member in latest_configuration(recovered).members
        ],
        "term": head.hard_state.current_term,
        "last_entry": head.last_index,
        "first_entry": 1 if snapshot is None else snapshot.before_log.index + 1,
        "segments": [segment_name(segment.number) for segment in recovered.segments],
    }
    if snapshot is not None and has_file(snapshot):
        summary["snapshot"] = _describe_snapshot(snapshot, machine)
    if recovered.dropped_tail is not None:
        summary["torn_end"] = (
            f"{recovered.dropped_tail}; it was never synced, and the node will discard it when it"
            " starts"
        )
    return summary


def _describe_snapshot(snapshot: SnapshotMark, machine: KeyValueMachine | None) -> str:
    """Format a snapshot's last index, its size, and its key count if it was loaded (`machine`)."""
    keys = "" if machine is None else f", {machine.key_count} keys"
    return f"up to entry {snapshot.last_included.index}{keys}, {snapshot.size_bytes} bytes"


def _format_value(value: object) -> str:
    """Format a value of the summary for printing; a list is separated by commas."""
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)
