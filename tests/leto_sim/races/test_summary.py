"""The summary of `--leto-races` counts all tests, and names a few."""

import pytest

from leto_sim.races import summary
from leto_sim.races.jobs import Result


def unsearched(name, reason):
    report = pytest.TestReport(name, (name, 1, name), {}, "passed", None, "call")
    summary.attach(report, Result.not_searched(reason))
    return report


def test_each_reason_names_its_first_ten_tests():
    reports = [unsearched(f"slow {n}", "it is slow") for n in range(12)]
    reports += [unsearched(f"odd {n}", "it is odd") for n in range(10)]

    lines = list(summary.summarize(reports))

    assert [
        *(f"slow {n}" for n in range(10)),
        "and 2 more",
        "  not searched: it is slow",
        *(f"odd {n}" for n in range(10)),
        "  not searched: it is odd",
        "0 searched (0 with a race), 0 without a thread, 22 could not be searched",
    ] == lines
