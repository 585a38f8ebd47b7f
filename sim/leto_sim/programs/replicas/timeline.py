"""The table of a failed run's calls, answers and faults."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

from leto_sim.hosts.journal import Entry
from leto_sim.hosts.report import format_row
from leto_sim.reports.text import pluralize

FAULT_MARK: Final = "* "
_ROWS_MAX: Final = 30
_ROWS_AROUND_FAULT: Final = 5
_ROWS_AT_END: Final = 10


def format_timeline(entries: Sequence[Entry]) -> Iterator[str]:
    """Yield a row for each entry. Of a long run, yield those around the faults and at the end."""
    shown = set(range(len(entries))[-_ROWS_AT_END if len(entries) > _ROWS_MAX else 0 :])
    for position, entry in enumerate(entries):
        if entry.text.startswith(FAULT_MARK):
            shown.update(range(position - _ROWS_AROUND_FAULT, position + _ROWS_AROUND_FAULT + 1))
    width = max(len(entry.source) for entry in entries)
    for is_shown, group in groupby(enumerate(entries), lambda pair: pair[0] in shown):
        rows = [format_row(each.time_us, each.source, width, each.text) for _, each in group]
        yield from rows if is_shown else [f"{'…':>10}  ({pluralize(len(rows), 'line')} omitted)"]
