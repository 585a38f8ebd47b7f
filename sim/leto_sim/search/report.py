"""The report of a failure, which has the same frame for every kind of test.

The smallest failed run is repeated with recording. That gives the explanation and the page, and
shows whether the run is deterministic.
"""

from pathlib import Path
from typing import Final

import attrs

from leto_sim.reports.artifacts import write_artifact
from leto_sim.reports.text import format_commands
from leto_sim.search.interface import Outcome, SimulatedTest
from leto_sim.search.shrinking import Budget, Shrunk, shrink

NOT_REPEATABLE: Final = (
    "The run behaved differently when it was replayed. It depends on something that the seed does"
    " not\ndetermine, such as the order of a set of strings (which PYTHONHASHSEED=0 fixes)."
)


@attrs.frozen
class Report[CaseT, RunT]:
    """The text of a report, and the run that it describes."""

    text: str
    shown: Outcome[CaseT, RunT]


def write_report[CaseT, RunT](
    test: SimulatedTest[CaseT, RunT], shrunk: Shrunk[CaseT, RunT], path: Path | None
) -> Report[CaseT, RunT]:
    """Explain a shrunk failure, and write its page to `path` plus `.html` if a path is given."""
    shown = shrunk.smallest
    if not test.is_repeatable:
        return Report(describe_run(test, shown, None, shrunk.summary), shown)
    recorded = test.run(shown.case, recorded=True)
    if _identify(test, recorded) != _identify(test, shown):
        text = describe_run(test, shown, None, shrunk.summary)
        return Report(f"{text}\n\n{NOT_REPEATABLE}", shown)
    return Report(describe_run(test, recorded, path, shrunk.summary), recorded)


def describe_run[CaseT, RunT](
    test: SimulatedTest[CaseT, RunT],
    failed: Outcome[CaseT, RunT],
    path: Path | None,
    shrunk: str = "",
) -> str:
    """Explain a failed run. With a `path`, the run must be recorded, and its page is written."""
    commands, page_path = test.commands(failed), ""
    if path is not None:
        page = test.draw(failed, next(iter(commands.values()), ""))
        page_path = write_artifact(path.with_name(f"{path.name}.html"), page)
    footer = format_commands(**commands, view=page_path, shrunk=shrunk)
    return "\n".join([*test.explain(failed), *footer])


def shrink_and_report[CaseT, RunT](
    test: SimulatedTest[CaseT, RunT],
    failed: Outcome[CaseT, RunT],
    budget: Budget,
    path: Path | None,
) -> BaseException:
    """Shrink a failure, and return the smallest run's error with the report attached as a note.

    If Ctrl-C or a timeout has ended the shrinking, return that exception with the report instead.
    """
    shrunk = shrink(test, failed, budget)
    error = shrunk.smallest.error
    assert error is not None, "shrinking keeps the failure"
    if shrunk.ended_by is not None:
        shrunk.ended_by.__cause__ = error
        error = shrunk.ended_by
    error.add_note(write_report(test, shrunk, path).text)
    return error


def _identify[CaseT, RunT](
    test: SimulatedTest[CaseT, RunT], outcome: Outcome[CaseT, RunT]
) -> object:
    return outcome.signature, test.fingerprint(outcome)
