"""The pages that a transaction has written. They move to a temporary file if there are many."""

import os
import tempfile
from pathlib import Path
from typing import IO, Final

from leto_adapters.database.storage.tree import PAGE_BYTES

_PAGES_IN_MEMORY_MAX: Final = 4096


class Overlay:
    """Pages by their numbers. The temporary file is in `directory`, as /tmp may be in memory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._pages: dict[int, bytes | int] = {}  # the content, or its offset in the file
        self._file: IO[bytes] | None = None
        self._file_bytes = 0

    def __len__(self) -> int:
        return len(self._pages)

    def numbers(self) -> list[int]:
        """Return the numbers of the pages in ascending order."""
        return sorted(self._pages)

    def get(self, number: int) -> bytes | None:
        """Return a page, or None if it has not been written."""
        page = self._pages.get(number)
        if not isinstance(page, int):
            return page
        assert self._file is not None, "an offset refers to the file"
        return os.pread(self._file.fileno(), PAGE_BYTES, page)

    def put(self, number: int, content: bytes) -> None:
        """Store a whole page."""
        place = self._pages.get(number)
        if isinstance(place, bytes) or (place is None and len(self._pages) < _PAGES_IN_MEMORY_MAX):
            self._pages[number] = content
            return
        if self._file is None:
            self._file = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115 - `clear` closes it
        offset, written = self._file_bytes if place is None else place, 0
        while written < PAGE_BYTES:  # after a short write, the next one raises the error
            written += os.pwrite(self._file.fileno(), content[written:], offset + written)
        self._pages[number] = offset
        self._file_bytes = max(self._file_bytes, offset + PAGE_BYTES)

    def truncate(self, page_count: int) -> None:
        """Forget the pages from this number on."""
        self._pages = {number: page for number, page in self._pages.items() if number < page_count}

    def clear(self) -> None:
        """Forget all pages, and delete the temporary file."""
        file, self._file, self._file_bytes = self._file, None, 0
        self._pages = {}
        if file is not None:
            file.close()
