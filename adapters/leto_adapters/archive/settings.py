"""The settings of a node's archive, from the flags `-archive` and `-archive-keep`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

from leto_adapters.option_values import WrongOption, parse_duration_us

_RETENTION_MIN_US: Final = 60_000_000


@attrs.frozen(kw_only=True)
class ArchiveSettings:
    """The directory of the archive, and how far back it must be able to restore."""

    directory: Path
    retention_ms: int


def archive_settings_from(flags: Mapping[str, str]) -> ArchiveSettings | None:
    """Return the archive's settings, or None if the node has no archive.

    Raises:
        WrongOption: A value is invalid.
    """
    retention_us = parse_duration_us(flags["archive-keep"])
    if retention_us is None or retention_us < _RETENTION_MIN_US:
        raise WrongOption(
            f"-archive-keep {flags['archive-keep']!r} is not a duration of at least 1min: use a"
            " value such as 12h or 7d"
        )
    if not flags["archive"]:
        return None
    directory = Path(flags["archive"]).resolve()
    if directory == Path(flags["raftdir"]).resolve():
        raise WrongOption(f"-archive and -raftdir are both {directory}: choose two directories")
    return ArchiveSettings(directory=directory, retention_ms=retention_us // 1000)
