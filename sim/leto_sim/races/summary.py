"""The part of pytest's summary that says which tests were searched."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import pytest

from leto_sim.races.jobs import Result, Status

_ATTRIBUTE: Final = "leto_races"  # xdist sends the attributes of a report along
_TESTS_NAMED_MAX: Final = 10


def attach(report: pytest.TestReport, result: Result) -> None:
    setattr(report, _ATTRIBUTE, [result.status.value, result.reason])


def summarize(reports: Iterable[object]) -> Iterator[str]:
    """Yield the counts of the tests, and the reasons why some were not searched."""
    counts = Counter[str]()
    tests_by_reason: dict[str, list[str]] = {}
    for report in reports:
        if isinstance(report, pytest.TestReport) and hasattr(report, _ATTRIBUTE):
            status, reason = getattr(report, _ATTRIBUTE)
            counts[status] += 1
            if status == Status.NOT_SEARCHED:
                tests_by_reason.setdefault(reason, []).append(report.nodeid)
    for reason, tests in tests_by_reason.items():
        yield from tests[:_TESTS_NAMED_MAX]
        if len(tests) > _TESTS_NAMED_MAX:
            yield f"and {len(tests) - _TESTS_NAMED_MAX} more"
        yield f"  not searched: {reason}"
    yield (
        f"{counts[Status.PASSED] + counts[Status.FAILED]} searched"
        f" ({counts[Status.FAILED]} with a race), {counts[Status.NO_THREAD]} without a thread,"
        f" {counts[Status.NOT_SEARCHED]} could not be searched"
    )
