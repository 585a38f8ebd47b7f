"""The writer of the log files in an archive's folder. It blocks, so it runs in a thread."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from leto.archive.log_files import Batch, LogEnd, encode_batch, encode_file_header
from leto.raft.entries import Entry
from leto_adapters.archive.folders import Folder
from leto_adapters.runtime.directory import sync_directory, sync_file
from leto_adapters.runtime.disk import sync_descriptor

FILE_BYTES: Final = 16 << 20  # the size at which a file is full; a reader loads a whole file


class LogWriter:
    """A writer that appends the entries which a folder lacks. Replace it after an `OSError`.

    Attributes:
        end: The extent of the latest run of entries, or None while the folder has no entries.
    """

    def __init__(self, folder: Folder) -> None:
        """Find out where the folder's log ends. Raise `OSError` if the folder has vanished."""
        # A process that was killed may not have synced what this one will build on.
        for log in folder.read_catalog().logs[-1:]:
            sync_file(folder.path / log.file_name)
        sync_directory(folder.path)
        sync_directory(folder.path.parent)
        self.folder = folder
        self.end = folder.read_log_end()
        self._path: Path | None = None  # the file to append to; None to begin a new one
        self._file_bytes = 0

    def finish_file(self) -> None:
        """Put further entries into a new file, so that the current one can expire."""
        self._path = None

    def append(self, batches: Iterable[Batch]) -> None:
        """Append the batches to the log files and sync them; skip entries that are there.

        A new file begins after a gap, or when the current one is full; its header records where the
        run began.

        Raises:
            OSError: A file cannot be written.
        """
        for batch in _merge(batches, 0 if self.end is None else self.end.last_index):
            first_index = batch.entries[0].id.index
            if self.end is not None and first_index == self.end.last_index + 1:
                run_first_index = self.end.run_first_index
            else:
                run_first_index, self._path = first_index, None
            encoded = encode_batch(batch)
            if self._path is None or self._file_bytes >= FILE_BYTES:
                self._path, self._file_bytes = self.folder.log_path(first_index), 0
                encoded = encode_file_header(run_first_index) + encoded
            self._write_durably(self._path, encoded)
            self.end = LogEnd(run_first_index, batch.entries[-1].id.index)

    def _write_durably(self, path: Path, encoded: bytes) -> None:
        """Append to the current file and sync it; on failure, try to remove what was appended.

        The file is opened each time, so that its deletion is noticed. After a failed sync, the new
        bytes could be read back although they are not on the disk.
        """
        is_new = self._file_bytes == 0
        descriptor = os.open(path, os.O_WRONLY | (os.O_CREAT | os.O_TRUNC if is_new else 0), 0o600)
        try:
            written_bytes = 0
            while written_bytes < len(encoded):
                rest = memoryview(encoded)[written_bytes:]
                written_bytes += os.pwrite(descriptor, rest, self._file_bytes + written_bytes)
            sync_descriptor(descriptor)
            if is_new:
                sync_directory(self.folder.path)
        except OSError:
            os.ftruncate(descriptor, self._file_bytes)
            raise
        finally:
            os.close(descriptor)
        self._file_bytes += len(encoded)


def _merge(batches: Iterable[Batch], last_index: int) -> Iterator[Batch]:
    """Yield the entries after `last_index` in few batches, since each costs a sync."""
    merged, correction_ms = list[Entry](), 0
    for batch in batches:
        entries = batch.entries[max(0, last_index + 1 - batch.entries[0].id.index) :]
        if not entries:
            continue
        if merged and (entries[0].id.index, batch.correction_ms) != (last_index + 1, correction_ms):
            yield Batch(tuple(merged), correction_ms)
            merged = []
        merged += entries
        last_index, correction_ms = entries[-1].id.index, batch.correction_ms
    if merged:
        yield Batch(tuple(merged), correction_ms)
