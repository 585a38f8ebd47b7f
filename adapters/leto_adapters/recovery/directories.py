"""The data directories of stopped nodes: their contents, and what a repair would make of them."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from leto.salvage.merge import merge_logs
from leto.salvage.scan import CannotSalvage, LogScan
from leto.server.log.repair.state import REPLACING_FILE
from leto.wal import Recovered, SegmentHead, SegmentReader, segment_number
from leto_adapters.errors import Failed
from leto_adapters.recovery.inventory import NO_ENTRY
from leto_adapters.recovery.observations import Merge, Node, StoredNode
from leto_adapters.recovery.swap import find_set_aside
from leto_adapters.restoring.sources import Source, describe_scan, read_directory
from leto_adapters.stored_files.damaged_logs import (
    has_intact_snapshot,
    last_intact_configuration,
    locate_intact_snapshots,
    scan_log,
)
from leto_adapters.stored_files.stored_node import (
    latest_configuration,
    open_stopped_directory,
    read_log,
)

_HEAD_READ_BYTES: Final = 1 << 16


def has_log(path: Path) -> bool:
    """Return whether a path is a directory with a Raft log."""
    return path.is_dir() and any(segment_number(file.name) is not None for file in path.iterdir())


def is_locked(path: Path) -> bool:
    """Return whether a node is running in a directory."""
    try:
        with suppress(OSError), open_stopped_directory(path):
            pass
    except Failed:
        return True
    return False


def read_owner_name(path: Path) -> str:
    """Return the name of the node whose log is in a directory, or was set aside there.

    The node may be running. The result is empty if no log file has an intact head.
    """
    with suppress(OSError):
        for directory in (path, *find_set_aside(path)):
            for file in sorted(directory.iterdir(), reverse=True):
                if (number := segment_number(file.name)) is not None:
                    with file.open("rb") as segment:
                        frames = SegmentReader(number).feed(segment.read(_HEAD_READ_BYTES))
                    if frames and isinstance(frames[0].record, SegmentHead):
                        return frames[0].record.identity.name
    return ""


@attrs.frozen
class _ReadDirectory:
    """A directory that has been read, with the names, sizes and times of its files at that time."""

    listing: list[tuple[str, int, int]]
    node: StoredNode
    scan: LogScan


class DirectoryReader:
    """A reader of data directories, which reads one again only if its files have changed."""

    def __init__(self) -> None:
        self._directories: dict[Path, _ReadDirectory] = {}
        self._merges: dict[tuple[StoredNode, ...], Merge] = {}
        self._sources: dict[StoredNode, Source] = {}

    def read(self, paths: Iterable[Path]) -> tuple[StoredNode, ...]:
        """Read the logs in these directories, and those that were set aside in them.

        The log of a running node is left out.

        Raises:
            Failed: A newer release has written a log.
            OSError: A directory cannot be read.
        """
        nodes: list[StoredNode] = []
        for path in dict.fromkeys(paths):
            set_aside = find_set_aside(path)
            for directory in filter(has_log, (path, *set_aside)):
                node = self._read_directory(directory, is_set_aside=directory in set_aside)
                if node is not None and all(node.path != other.path for other in nodes):
                    nodes.append(node)
        return tuple(_attribute_nameless_logs(nodes))

    def read_source(self, node: StoredNode, moment_ms: int) -> Source:
        """Read an intact directory as the source for a restore to a moment."""
        if node not in self._sources:
            self._sources[node] = read_directory(Path(node.path), moment_ms)
        return self._sources[node]

    def _read_directory(self, path: Path, *, is_set_aside: bool) -> StoredNode | None:
        """Describe the log in a directory; return None if a node is running there."""
        try:
            with open_stopped_directory(path) as descriptor:
                with os.scandir(descriptor) as files:
                    listing = sorted(
                        [
                            (file.name, file.stat().st_size, file.stat().st_mtime_ns)
                            for file in files
                        ]
                    )
                if path not in self._directories or self._directories[path].listing != listing:
                    scan, outcome = scan_log(path), read_log(descriptor).outcome
                    node = _describe(
                        path, scan, outcome if isinstance(outcome, Recovered) else None
                    )
                    node = attrs.evolve(node, is_set_aside=is_set_aside)
                    self._directories[path] = _ReadDirectory(listing, node, scan)
        except CannotSalvage as error:
            raise Failed(f"{path}: {error}") from error
        except Failed:
            return None
        return self._directories[path].node

    def merge(self, nodes: Sequence[StoredNode]) -> Merge:
        """Return what a repair would make of directories that have been read."""
        nodes = tuple(nodes)
        if nodes not in self._merges:
            paths = [Path(node.path) for node in nodes]
            scans = [self._directories[path].scan for path in paths]
            try:
                merged = merge_logs(scans, list(locate_intact_snapshots(paths, scans)))
            except CannotSalvage as error:
                self._merges[nodes] = Merge(error=str(error))
            else:
                self._merges[nodes] = Merge(
                    last_id=merged.last_id, lost_up_to=merged.gap.last_index if merged.gap else 0
                )
        return self._merges[nodes]


def _attribute_nameless_logs(nodes: Sequence[StoredNode]) -> list[StoredNode]:
    """Give a log whose heads are all damaged the id of the cluster that has the same members."""

    def cluster_id_of(node: StoredNode) -> int:
        ids = {member.node_id for member in node.members}
        relatives = [other for other in nodes if other.node_id in ids and other.cluster_id]
        return node.cluster_id or (relatives[0].cluster_id if relatives else 0)

    return [
        node
        if (cluster_id := cluster_id_of(node)) == node.cluster_id
        else attrs.evolve(
            node, cluster_id=cluster_id, log=attrs.evolve(node.log, cluster_id=cluster_id)
        )
        for node in nodes
    ]


def _describe(path: Path, scan: LogScan, recovered: Recovered | None) -> StoredNode:
    """Describe a directory. `recovered` is None if a starting node would find its log damaged."""
    snapshot = recovered.head.snapshot if recovered and recovered.head else None
    is_snapshot_damaged = (
        snapshot is not None
        and not snapshot.is_checkpoint
        and not has_intact_snapshot(path, snapshot)
    )
    is_damaged = recovered is None or is_snapshot_damaged or (path / REPLACING_FILE).exists()
    if recovered is not None:
        entry_ids = [entry.id for entry in recovered.entries[-1:]]
        last_id = max([*entry_ids, snapshot.last_included if snapshot else NO_ENTRY])
        configuration = latest_configuration(recovered)
    else:
        last_id = max([*scan.entries, *[mark.last_included for mark in scan.snapshots], NO_ENTRY])
        configuration = last_intact_configuration(scan)
    # Damage that the scan does not see is a missing file, or entries that the leader has missed.
    is_damage_located = is_snapshot_damaged or (bool(scan.damaged_at) and not scan.is_end_damaged)
    return StoredNode(
        path=str(path),
        name=scan.owner.name if scan.owner else "",
        node_id=scan.owner.node_id if scan.owner else 0,
        cluster_id=scan.cluster_id if configuration.members or last_id.index else 0,
        last_id=last_id,
        members=tuple(
            [
                Node(name=member.name, node_id=member.node_id, role=member.role.value)
                for member in sorted(configuration.members, key=lambda member: member.name)
            ]
        ),
        log=describe_scan(path, scan),
        is_damaged=is_damaged,
        has_complete_end=not is_damaged or is_damage_located,
    )
