"""The output of an import: progress, skipped keys and the final summary.

Each key that was not imported completely is printed at once with the reason, up to
`LISTED_KEYS_MAX`. Further ones are only counted.
"""

import sys
import time
from typing import Final

from leto.kv import DATABASE_COUNT
from leto.kv.rdb.reader import RdbTooNew
from leto.resp.quoting import escape_unprintable, quote_arg
from leto_adapters.errors import EXIT_FAILURE

LISTED_KEYS_MAX: Final = 1_000
DATABASE_TOO_HIGH_REASON: Final = f"Leto has {DATABASE_COUNT} databases"

_CLEAR_LINE: Final = "\r\x1b[K"  # erases the terminal's current line
_PROGRESS_INTERVAL_S: Final = 0.5


def describe_too_new(name: str, error: RdbTooNew) -> str:
    """Return the error for a dump that is too new, with the way to import most of its keys."""
    return (
        f"{name} is too new, so it was not imported: {error}. To copy key by key, pass the"
        " server's URL without --follow. That reports the keys in new encodings as missing, and"
        " does not copy them"
    )


class Report:
    """The counts of imported and skipped data, and their output on the terminal."""

    def __init__(self) -> None:
        self.key_count = 0
        self.write_count = 0  # commands replayed from an append-only file
        self._listed_labels: set[str] = set()
        self._unlisted_count = 0
        self._progress_printed_at = 0.0

    @property
    def skipped_count(self) -> int:
        """The number of keys and other items that were not imported completely."""
        return len(self._listed_labels) + self._unlisted_count

    def record_skipped(self, key: bytes, database: int | None, reason: str) -> None:
        """Print and count a key, or another item such as a user, that was not copied completely."""
        database_text = "" if database is None else f" in database {database}"
        label = f"{quote_arg(key)}{database_text}"
        if label in self._listed_labels:
            return
        if len(self._listed_labels) < LISTED_KEYS_MAX:
            self._listed_labels.add(label)
            self.print_message(f"missing or incomplete: {label}: {reason}")
            return
        if not self._unlisted_count:
            self.print_message(
                "more keys are missing or incomplete; from here on, they are counted but not listed"
            )
        self._unlisted_count += 1

    def reset(self) -> None:
        """Clear the key count and the skipped keys before a full resync."""
        self.key_count = self._unlisted_count = 0
        self._listed_labels.clear()

    def print_message(self, text: str) -> None:
        """Print a permanent line to stderr, replacing any progress line.

        Unprintable characters are escaped, because error replies quote a command's arguments. The
        line is written in one piece, because the threads of replication links print too.
        """
        prefix = _CLEAR_LINE if self._progress_printed_at else ""
        print(f"{prefix}{escape_unprintable(text)}\n", end="", file=sys.stderr, flush=True)

    def print_progress(self, text: str) -> None:
        """Update the progress line if stderr is a terminal, at most twice a second."""
        if (
            sys.stderr.isatty()
            and time.monotonic() - self._progress_printed_at > _PROGRESS_INTERVAL_S
        ):
            self._progress_printed_at = time.monotonic()
            print(f"{_CLEAR_LINE}{text} ", end="", file=sys.stderr, flush=True)

    def print_result(self) -> int:
        """Print the final summary, and return the exit code: 1 if anything was skipped."""
        if self._progress_printed_at:
            print(_CLEAR_LINE, end="", file=sys.stderr)
        writes = f" and {self.write_count} writes" if self.write_count else ""
        print(f"{self.key_count} keys{writes} read, {self.skipped_count} missing or incomplete")
        return EXIT_FAILURE if self.skipped_count else 0
