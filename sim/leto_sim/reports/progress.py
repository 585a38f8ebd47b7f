"""A status line on the terminal, for a search that takes long."""

import os
import sys
import time
from contextlib import suppress
from typing import Final, TextIO

DELAY_S = 2.0
_INTERVAL_S: Final = 0.2
_COLUMNS: Final = 80

terminals: Final[list[int | None]] = []
"""For each running pytest session, a descriptor of its terminal that is not captured, if any."""


class StatusLine:
    """A text below the cursor, which appears after a delay, and only on a terminal."""

    def __init__(self) -> None:
        self._terminal = terminals[-1] if terminals else terminal_of(sys.stderr)
        self._due_s, self._is_shown = time.monotonic() + DELAY_S, False

    def show(self, text: str) -> None:
        if time.monotonic() >= self._due_s:
            self._due_s, self._is_shown = time.monotonic() + _INTERVAL_S, True
            self._write("".join(filter(str.isprintable, text)))

    def close(self) -> None:
        if self._is_shown:
            self._write("")

    def _write(self, text: str) -> None:
        if self._terminal is not None:
            with suppress(OSError):  # the terminal is gone
                columns = os.get_terminal_size(self._terminal).columns or _COLUMNS
                # Go down, save the column, replace that line, and return. pytest's line stays.
                line = f"\x1bD\x1b7\r\x1b[K{text[: columns - 1]}\x1b8\x1b[A"
                os.write(self._terminal, line.encode())


def terminal_of(file: TextIO | None) -> int | None:
    """Return the descriptor of a file, if that is a terminal which can move its cursor."""
    with suppress(AttributeError, OSError, ValueError):  # it only imitates a file, or is closed
        if file is not None and file.isatty() and os.environ.get("TERM") != "dumb":
            return file.fileno()
    return None
