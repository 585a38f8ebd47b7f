"""The reference pages of the simulator name every fault, and the properties that catch bugs."""

import re
from pathlib import Path
from typing import get_args

from leto_sim.faults import AnyFault, Fault, HostFault, ServerFault
from leto_sim.search.mutants.catalog import read_catalog

ROOT = Path(__file__).parents[2]
PAGES = ROOT / "docs" / "reference"


def test_every_fault_is_on_its_page_with_the_systems_that_have_it():
    levels_by_heading = {
        "At both levels": (True, True),
        "At node level": (True, False),
        "At server level": (False, True),
    }
    sections = (PAGES / "faults.md").read_text().split("\n## ")

    described = [
        (name, *levels_by_heading[section.partition("\n")[0]], rest.endswith("| yes |"))
        for section in sections
        for name, rest in re.findall(r"(?m)^\| `(\w+)` (.+)", section)
    ]

    assert sorted(described) == sorted(
        (fault.__name__, *(issubclass(fault, system) for system in (Fault, ServerFault, HostFault)))
        for fault in get_args(AnyFault)
    )


def test_every_property_that_catches_a_planted_bug_is_on_its_page():
    bugs = read_catalog(ROOT / "tests" / "mutants").mutants
    properties = {name for bug in bugs for name in bug.description.caught_by or ()}
    page = (PAGES / "checks.md").read_text()

    assert [] == sorted(name for name in properties if name not in page)
