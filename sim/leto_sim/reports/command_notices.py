"""The notices about a class's generated calls, which count all tools and seeds of one test."""

from typing import cast

from leto_sim.reports.notices import collectors, publish_notices
from leto_sim.workloads.tally import Tally


def publish_tally(tally: Tally) -> None:
    """Add a tally to the current test's. Without pytest, show its notices at once."""
    source = Tally, tally.machine_class
    if collectors:
        cast("Tally", collectors[-1].setdefault(source, Tally(tally.machine_class))).add(tally)
    else:
        publish_notices(source, tally, UserWarning, stacklevel=4)
