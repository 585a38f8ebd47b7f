"""The report of a failed run: its calls, answers and faults, and the lines at which it hangs."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Final

from leto_sim.hosts.frames import describe_line, is_internal, package_of
from leto_sim.hosts.hangs import stack_of_task, stacks_of_threads
from leto_sim.hosts.journal import Entry
from leto_sim.hosts.process import Process
from leto_sim.hosts.report import format_row
from leto_sim.reports.text import pluralize

FAULT_MARK: Final = "* "
_ROWS_MAX: Final = 30
_ROWS_AROUND_FAULT: Final = 5
_ROWS_AT_END: Final = 10
_NOT_THE_USERS: Final = {"leto", "leto_adapters", "_pytest", "pluggy"}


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


def describe_waits(processes: Iterable[Process]) -> Iterator[str]:
    """Yield the innermost line of the user's code in each thread and task that has one."""
    for process in processes:
        stacks = [stack for _, stack in stacks_of_threads(process.threads)]
        for loop in process.loops:
            stacks += map(stack_of_task, sorted(asyncio.all_tasks(loop), key=hash))
        for stack in stacks:
            for frame in stack:
                if not is_internal(frame) and package_of(frame) not in _NOT_THE_USERS:
                    yield f"waits at    {describe_line(frame)}"
                    break
