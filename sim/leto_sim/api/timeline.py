"""The calls, answers and faults of one example of a `ClusterStateMachine`, for its report."""

from collections.abc import Iterator
from typing import Final

import attrs

from leto.raft.types import Micros
from leto_sim.checkers.state_machine import Notation
from leto_sim.reports.text import pluralize
from leto_sim.runs.answers import MaybeApplied
from leto_sim.world.time import MS, SECOND

_ROWS_MAX: Final = 200  # only an example that is not shrunk has more


@attrs.define
class Row:
    """An event, or a call from its start to its outcome."""

    time_us: Micros
    text: str

    def end(self, time_us: Micros, outcome: str) -> None:
        """Add the outcome of a call, and for a slow one its duration."""
        self.text += f"  ->  {outcome}"
        if (duration_us := time_us - self.time_us) >= 100 * MS:
            self.text += f"  (after {duration_us / SECOND:,.3f} s)"


class Timeline:
    """The rows in the order of their start. `notation` formats the machine's calls and results."""

    def __init__(self, notation: Notation) -> None:
        self.notation = notation
        self._rows: list[Row] = []

    def add(self, time_us: Micros, text: str) -> Row:
        self._rows.append(row := Row(time_us, text))
        return row

    def render(self) -> Iterator[str]:
        """Yield the lines as comments, so that they can be pasted with the printed steps."""
        if len(self._rows) > _ROWS_MAX:
            yield f"# ({pluralize(len(self._rows) - _ROWS_MAX, 'earlier row')})"
        for row in self._rows[-_ROWS_MAX:]:
            text = " ".join(row.text.splitlines())
            yield f"# {row.time_us / SECOND:>8,.3f} s  {text}"


def describe_missing_answer(error: Exception) -> str:
    """Describe the `error` of an `Attempt`."""
    return f"{'unknown' if isinstance(error, MaybeApplied) else 'not done'}: {error}"
