"""The settings of a node's archive, from the flags `-archive` and `-archive-keep`."""

import re
from collections.abc import Mapping
from os.path import normpath
from pathlib import Path
from typing import Final

import attrs

from leto.server.wording import SERVER_WORDING, Wording
from leto_adapters.startup.option_values import WrongOption, parse_duration_us

_RETENTION_MIN_US: Final = 60_000_000
_RETENTION_MAX_MS: Final = 10**15  # 30,000 years, which still fits into a folder's record
_CAPITAL_M: Final = re.compile(r"(?<=[\d. ])M\s*$")  # months to systemd, minutes to many others
_OFF_WORDS: Final = frozenset({"", "no", "false", "off"})
_ON_WORDS: Final = frozenset({"yes", "true", "on"})
_UNITS_MS: Final = (("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1000))


@attrs.frozen(kw_only=True)
class ArchiveSettings:
    """The directory of the archive, and how far back it must be able to restore.

    `has_ambiguous_unit` is true if the retention period was given with the unit `M`.
    """

    directory: Path
    retention_ms: int
    has_ambiguous_unit: bool = False

    @property
    def retention_text(self) -> str:
        """The retention period in words, such as `1 day 12 hours`."""
        parts, rest_ms = [], self.retention_ms
        for unit, unit_ms in _UNITS_MS:
            count, rest_ms = divmod(rest_ms, unit_ms)
            if count:
                parts.append(f"{count} {unit}{'' if count == 1 else 's'}")
        return " ".join(parts)


def archive_settings_from(flags: Mapping[str, str]) -> ArchiveSettings | None:
    """Call `parse_archive` with the values of the server's flags."""
    return parse_archive(
        flags["archive"], flags["archive-keep"], Path(flags["raftdir"]), SERVER_WORDING
    )


def parse_archive(
    path_text: str, keep: str, data_directory: Path, wording: Wording
) -> ArchiveSettings | None:
    """Return the archive's settings, or None if the node has no archive.

    Raises:
        WrongOption: A value is invalid.
    """
    # Of the two meanings of M, take the one that deletes nothing by mistake.
    retention_text, capital_m_count = _CAPITAL_M.subn("mo", keep)
    retention_us = parse_duration_us(retention_text)
    if retention_us is None or retention_us < _RETENTION_MIN_US:
        raise WrongOption(
            f"{wording.setting('archive_keep', repr(keep))} is not a duration of at least 1min:"
            " use a value such as 12h, 7d, 2w or 6mo"
        )
    if path_text.lower() in _OFF_WORDS:
        return None
    if path_text.lower() in _ON_WORDS:
        raise WrongOption(
            f"{wording.setting('archive', repr(path_text))} is not a directory: give its path,"
            " such as /backups/archive"
        )
    # Resolving symbolic links would wait for the archive's file system, which may hang.
    directory = Path(path_text).absolute()
    if Path(normpath(directory)) in (data_directory.absolute(), data_directory.resolve()):
        raise WrongOption(
            f"{wording.option('archive')} and {wording.option('directory')} are both {directory}:"
            " choose two directories"
        )
    return ArchiveSettings(
        directory=directory,
        retention_ms=min(retention_us // 1000, _RETENTION_MAX_MS),
        has_ambiguous_unit=capital_m_count > 0,
    )
