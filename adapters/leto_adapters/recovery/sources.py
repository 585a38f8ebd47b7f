"""The archives and backups from which shards can be restored, on file systems that may hang."""

from collections.abc import Callable, Sequence
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeAlias

from leto.archive.replay import Cutoff
from leto_adapters.archive.disk import start_thread
from leto_adapters.archive.folders import find_folders
from leto_adapters.errors import Failed
from leto_adapters.recovery import swap
from leto_adapters.recovery.directories import has_log
from leto_adapters.restoring.sources import Source, read_sources

RESPONSE_TIMEOUT_S = 10.0

_Listing: TypeAlias = list[tuple[str, int, int]]


class NoResponse(Failed):
    """The error for a path whose file system hangs."""


class SourceReader:
    """A reader of the paths that the operator has passed, and of the archive in the settings.

    Attributes:
        directories: The paths that are data directories.
        explicit_ids: The clusters in the other paths that the operator has passed.
        warning: Why the archive in the settings is left out, or empty.
    """

    def __init__(self, paths: Sequence[Path], archive: Path | None, moment_ms: int | None) -> None:
        """Read the paths.

        Raises:
            Failed: A path has no data of Leto, or does not respond.
            OSError: A file cannot be read.
        """
        self._cutoff = Cutoff(unix_ms=moment_ms)
        self._contents: dict[Path, tuple[_Listing, list[Source]]] = {}
        self.directories: list[Path] = []
        self.warning = ""
        for given in paths:
            path = _wait_for(partial(given.resolve, strict=True), given)
            if _wait_for(partial(_is_data_directory, path), path):
                self.directories.append(path)
            else:
                self._read(path)
        self.explicit_ids = frozenset({source.cluster_id for source in self.sources})
        try:
            if archive and (found := _wait_for(partial(_find_archive, archive), archive)):
                self._read(found)
        except NoResponse as error:
            self.warning = f"{error}, so this plan cannot use the writes in that archive"

    @property
    def sources(self) -> tuple[Source, ...]:
        """The folders and backups. A folder may have been passed beside its archive."""
        return tuple(
            {
                (source.location, source.cluster_id): source
                for _, sources in self._contents.values()
                for source in sources
            }.values()
        )

    def refresh(self) -> None:
        """Read again what has changed."""
        for path in list(self._contents):
            self._read(path)

    def _read(self, path: Path) -> None:
        listing = _wait_for(partial(_list_files, path), path)
        if path in self._contents and self._contents[path][0] == listing:
            return
        reading = start_thread(partial(read_sources, [path], self._cutoff))
        while not wait([reading], RESPONSE_TIMEOUT_S).done:
            _wait_for(partial(_list_files, path), path)  # a large archive may take long
        self._contents[path] = listing, reading.result()


def _is_data_directory(path: Path) -> bool:
    if not path.is_dir() or find_folders(path):
        return False
    if not (has_log(path) or swap.find_set_aside(path) or swap.is_interrupted(path)):
        raise Failed(f"{path} is neither an archive nor the data directory of a node")
    return True


def _find_archive(path: Path) -> Path | None:
    return path.resolve() if path.is_dir() and find_folders(path) else None


def _list_files(path: Path) -> _Listing:
    """Return the names, sizes and times of the files. Each is opened, since listings are cached."""
    files = (
        [file for folder in find_folders(path) for file in folder.path.glob("*")]
        if path.is_dir()
        else [path]
    )
    listing: _Listing = []
    for file in sorted(files):
        with suppress(OSError), file.open("rb") as opened:
            opened.read(1)
            listing.append((str(file), file.stat().st_size, file.stat().st_mtime_ns))
    return listing


def _wait_for[ResultT](work: Callable[[], ResultT], path: Path) -> ResultT:
    """Return the result of a quick operation on `path`, or raise `NoResponse`."""
    result = start_thread(work)
    if not wait([result], RESPONSE_TIMEOUT_S).done:
        raise NoResponse(f"{path} has not responded for {RESPONSE_TIMEOUT_S:.0f} s")
    return result.result()
