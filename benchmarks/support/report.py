"""The flags, time limit and output formats (text and JSON) that all benchmarks share.

The exit code is 0 for success, 1 if a guarantee was violated, and 2 if the measurement failed.
"""

import argparse
import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Protocol

import attrs

from benchmarks.support.client import NotSent, Refused, Unknown
from benchmarks.support.processes import Failure, time_limit

EXIT_BROKEN = 1
EXIT_NOT_MEASURED = 2
REDIS = "redis-server"  # the heading of its column
_SMALL_RATIO = 0.1


class Result(attrs.AttrsInstance, Protocol):
    """A benchmark's result. It is an attrs class, whose fields become the JSON output."""

    @property
    def violations(self) -> Sequence[str]:
        """A message for each guarantee that was violated."""
        ...

    def lines(self) -> Sequence[str]:
        """Format the result as lines of text."""
        ...


def parser(description: str | None) -> argparse.ArgumentParser:
    """Return an argument parser with the flags that all benchmarks share."""
    flags = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    flags.add_argument("--json", action="store_true", help="print JSON instead of tables")
    flags.add_argument(
        "--directory",
        type=Path,
        metavar="PATH",
        help="keep the nodes' data in a new directory below this one, removed at the end"
        " (default: the system's directory for temporary files)",
    )
    return flags


def add_leto_flag(flags: argparse.ArgumentParser) -> None:
    """Add `--leto`, for a benchmark that measures one installation."""
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")


def add_installations_flag(flags: argparse.ArgumentParser) -> None:
    """Add `--leto`, for a benchmark that compares any number of installations."""
    flags.add_argument(
        "--leto",
        action="append",
        default=[],
        metavar="[NAME=]PATH",
        help="measure this `leto` executable instead of the imported one; can be repeated",
    )


def installations_by_name(flag_values: Sequence[str]) -> dict[str, Path | None]:
    """Return the programs that `--leto` names, by column heading. None is the imported Leto."""
    installations: dict[str, Path | None] = {}
    for flag_value in flag_values:
        name, _, path = flag_value.rpartition("=")
        installations[name or path] = Path(path)
    return installations or {"Leto": None}


def run(measure: Callable[[], Result], *, as_json: bool, within_s: int) -> int:
    """Run a measurement under a time limit, print its result, and return the exit code."""
    try:
        with time_limit(within_s):
            result = measure()
    except (Failure, NotSent, Refused, Unknown) as failure:
        print(f"{type(failure).__name__}: {failure}", file=sys.stderr)
        return EXIT_NOT_MEASURED
    except KeyboardInterrupt:
        return EXIT_NOT_MEASURED
    print(as_text(result) if not as_json else as_document(result))
    return EXIT_BROKEN if result.violations else 0


def as_text(result: Result) -> str:
    """Format a result as text, with the violations last so that they are easy to see."""
    broken = [f"VIOLATION: {violation}" for violation in result.violations]
    return "\n".join([*result.lines(), *broken])


def as_document(result: Result) -> str:
    """Format a result as JSON."""
    fields = attrs.asdict(result) | {"violations": list(result.violations)}
    return json.dumps(fields, indent=2, default=str)


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Format a text table whose columns, except for the first, are aligned to the right."""
    widths = [max(len(row[column]) for row in [header, *rows]) for column in range(len(header))]
    return [_line(row, widths) for row in [header, *rows]]


def markdown_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Format a Markdown table whose columns, except for the first, are aligned to the right."""
    header_line, *row_lines = [f"| {' | '.join(cells)} |" for cells in [header, *rows]]
    return [header_line, "|---|" + "---:|" * (len(header) - 1), *row_lines]


def _line(row: Sequence[str], widths: Sequence[int]) -> str:
    first, *others = (
        cell.ljust(width) if column == 0 else cell.rjust(width)
        for column, (cell, width) in enumerate(zip(row, widths, strict=True))
    )
    return "  ".join([first, *others]).rstrip()


def seconds(value: float) -> str:
    """Format a duration in seconds or milliseconds."""
    return f"{value:.2f} s" if value >= 1 else f"{value * 1000:.0f} ms"


def middle(values: Sequence[float]) -> float:
    """Return the median, or 0 if there are no values."""
    return median(values) if values else 0.0


def ratio(value: float) -> str:
    """Format a ratio with two decimals, or three if it is small."""
    return f"{value:.2f}" if value >= _SMALL_RATIO else f"{value:.3f}"


def with_range(values: Sequence[float], format_value: Callable[[float], str] = ratio) -> str:
    """Format the median of some rounds, followed by their smallest and largest value."""
    typical, smallest, largest = map(format_value, (median(values), min(values), max(values)))
    return f"{typical} ({smallest} to {largest})" if len(values) > 1 else typical


def mebibytes(size_bytes: int) -> str:
    """Format a size in MiB."""
    return f"{size_bytes / 2**20:.0f} MiB"
