"""The commands that a user's machine has applied in a run, with the faults between them."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from leto_sim.checkers.state_machine import Notation
from leto_sim.reports.text import pluralize
from leto_sim.reports.trace import Journal

_FAULTS_MAX: Final = 6
_OTHER_EVENTS_MAX: Final = 3
_COMMANDS_BEFORE_FAULT: Final = 1
_COMMANDS_AT_END: Final = 5


class _Row(NamedTuple):
    event: int
    content: bytes | str  # a command, or the text of a fault or a restore


def format_timeline(journal: Journal, notation: Notation) -> Sequence[str]:
    """Return lines with the last faults and restores of a traced run, and the commands near them.

    A command stands at the event at which the first node has applied it.
    """
    applied = journal.applied_commands
    passed = notation.passed([command for _, command in applied])
    rows = [
        _Row(event, call)
        for (event, command), call in zip(applied, passed, strict=True)
        if call or not command
    ]
    if not rows:
        return ()
    faults = journal.fault_lines[-_FAULTS_MAX:]
    others = journal.outside_lines[-_OTHER_EVENTS_MAX:]  # such as restarts, and a test's own faults
    rows += dict.fromkeys(_Row(line.event, line.text) for line in (*faults, *others))
    rows += [
        _Row(event, f"{node} restores a snapshot")
        for node, event in journal.restored_at_event.items()
    ]
    rows.sort(key=lambda row: row.event)
    title = "commands and faults, by event"
    if earlier_count := len(journal.fault_lines) - len(faults):
        title += f", without {pluralize(earlier_count, 'earlier fault')}"
    return [f"{title}:", *_format_rows(rows, notation)]


def _format_rows(rows: Sequence[_Row], notation: Notation) -> Iterator[str]:
    last_command = next(row for row in reversed(rows) if isinstance(row.content, bytes))
    for are_commands, group in groupby(rows, key=lambda row: isinstance(row.content, bytes)):
        shown = list(group)
        count = _COMMANDS_AT_END if shown[-1] is last_command else _COMMANDS_BEFORE_FAULT
        if are_commands and len(shown) > count + 1:
            yield f"{'':8}({len(shown) - count} commands)"
            shown = shown[-count:]
        for event, content in shown:
            yield f"{event:>6}  {content if isinstance(content, str) else notation.command(content)}"
