"""What an import tells: how far it is, and what it could not take.

Responsible for the lines that people read. A key that was not taken as a whole is named, with the
reason; if there are very many, the rest is counted.
"""

import sys
import time
from typing import Final

from leto.kv import DATABASE_COUNT
from leto_adapters.commands import subcommand
from leto_adapters.commands.subcommand import quote_arg

LISTED_KEYS_MAX: Final = 1_000
NO_DATABASE: Final = f"Leto has {DATABASE_COUNT} databases"

_CLEAR_LINE: Final = "\r\x1b[K"  # the line that a terminal shows
_PROGRESS_INTERVAL_S: Final = 0.5


class Report:
    """What was taken so far, and what was not."""

    def __init__(self) -> None:
        self.key_count = 0
        self.write_count = 0  # of an append-only file
        self._skipped: dict[str, str] = {}
        self._unlisted_count = 0
        self._progress_printed_at = 0.0

    def record_skipped(self, key: bytes, database: int | None, reason: str) -> None:
        """A key, or something else, was not taken as a whole."""
        where = "" if database is None else f" in database {database}"
        what = f"{quote_arg(key)}{where}"
        if len(self._skipped) < LISTED_KEYS_MAX:
            self._skipped.setdefault(what, reason)
        elif what not in self._skipped:
            self._unlisted_count += 1

    def reset(self) -> None:
        """Everything is copied once more."""
        self.key_count = self._unlisted_count = 0
        self._skipped.clear()

    def print_skipped(self) -> None:
        """Name what was not taken so far."""
        for what, reason in self._skipped.items():
            self.print_message(f"not taken, or not all of it: {what}: {reason}")
        if self._unlisted_count:
            self.print_message(f"not taken, or not all of it: {self._unlisted_count} more")

    def print_message(self, text: str) -> None:
        """Tell something that stays to be read."""
        print(
            f"{_CLEAR_LINE if self._progress_printed_at else ''}{text}", file=sys.stderr, flush=True
        )

    def print_progress(self, how_far: str) -> None:
        """Tell a terminal how far it is, once in a while."""
        if (
            sys.stderr.isatty()
            and time.monotonic() - self._progress_printed_at > _PROGRESS_INTERVAL_S
        ):
            self._progress_printed_at = time.monotonic()
            print(f"{_CLEAR_LINE}{how_far} ", end="", file=sys.stderr, flush=True)

    def print_result(self) -> int:
        """Say what became of everything; the exit code."""
        if self._progress_printed_at:
            print(_CLEAR_LINE, end="", file=sys.stderr)
        self.print_skipped()
        untaken_count = len(self._skipped) + self._unlisted_count
        writes = f" and {self.write_count} writes" if self.write_count else ""
        print(f"{self.key_count} keys{writes} read, {untaken_count} not taken or not whole")
        return subcommand.EXIT_FAILURE if untaken_count else 0
