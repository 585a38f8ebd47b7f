"""Access to what `check_class` reports."""

import shlex

import pytest

from leto_sim import ClassBroken, check_class
from leto_sim.reports.notices import collectors


def report_of(*arguments, **options):
    with pytest.raises(ClassBroken) as caught:
        check_class(*arguments, **options)
    return str(caught.value)


def choose_point(report, monkeypatch):
    monkeypatch.setenv("LETO_POINT", shlex.split(report.partition("LETO_POINT=")[2])[0])


def take_notices():
    return "\n".join(collectors[-1].popitem()[1])
