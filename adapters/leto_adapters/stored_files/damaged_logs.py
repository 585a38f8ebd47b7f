"""The reading of data directories that may be damaged, for `leto repair` and `leto recover`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.entries import SnapshotMark
from leto.salvage.scan import LogScan
from leto.wal import SnapshotReader, has_file, segment_name, segment_number
from leto_adapters.errors import Failed

_SECTOR_BYTES: Final = 4096


def scan_log(path: Path) -> LogScan:
    """Find everything that is intact in the log of a data directory.

    Raises:
        Failed: The directory has no log.
        CannotSalvage: A newer release has written the log.
    """
    numbers = [segment_number(file.name) for file in path.iterdir()]
    segment_numbers = sorted([number for number in numbers if number is not None])
    if not segment_numbers:
        raise Failed(f"{path} contains no Raft log: remove it from the arguments")
    scan = LogScan()
    for number in segment_numbers:
        scan.add_segment(number, _read_around_bad_sectors(path / segment_name(number)))
    scan.finish()
    return scan


def _read_around_bad_sectors(path: Path) -> bytes:
    """Return a file's content, with invalid bytes in place of sectors that cannot be read."""
    with path.open("rb", buffering=0) as file:
        try:
            return file.readall()
        except OSError:
            size_bytes = path.stat().st_size
        sectors: list[bytes] = []
        for offset in range(0, size_bytes, _SECTOR_BYTES):
            try:
                file.seek(offset)
                sectors.append(file.read(_SECTOR_BYTES))
            except OSError:
                sectors.append(b"\xff" * _SECTOR_BYTES)
        return b"".join(sectors)


def locate_intact_snapshots(
    paths: Sequence[Path], scans: Sequence[LogScan]
) -> Mapping[SnapshotMark, Path]:
    """Map each snapshot that a log mentions to a directory that has an intact copy, if any."""
    directory_by_snapshot: dict[SnapshotMark, Path] = {}
    for snapshot in dict.fromkeys([snapshot for scan in scans for snapshot in scan.snapshots]):
        directory = next((path for path in paths if has_intact_snapshot(path, snapshot)), None)
        if directory is not None:
            directory_by_snapshot[snapshot] = directory
    return directory_by_snapshot


def has_intact_snapshot(directory: Path, snapshot: SnapshotMark) -> bool:
    """Return whether the directory has a file with the snapshot's size and checksum.

    A snapshot without a file needs none, unless it is a checkpoint of a state machine on disk.
    `reader.step` is the next read to perform, and `feed` returns any corruption that it finds.
    """
    if not has_file(snapshot):
        return not snapshot.is_checkpoint
    reader = SnapshotReader(snapshot)
    try:
        with (directory / reader.file).open("rb") as file:
            while reader.step is not None:
                if reader.feed(file.read(reader.step.size_bytes)) is not None:
                    return False
    except OSError:
        return False
    return True


def last_intact_configuration(scan: LogScan) -> Configuration:
    """Return the latest configuration in a scanned log or in the metadata of its snapshots."""
    configurations = {mark.last_included: mark.configuration for mark in scan.snapshots}
    configurations |= {
        entry_id: entry.payload
        for entry_id, entry in scan.entries.items()
        if isinstance(entry.payload, Configuration)
    }
    return configurations[max(configurations)] if configurations else EMPTY_CONFIGURATION
