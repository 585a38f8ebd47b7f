"""The pages of guarantees agree with the simulator's checks, and with their exemptions."""

import re

from leto_sim.world.exemptions import Exemption
from tests.support.pages import DOCS

DETAILS = (DOCS / "reference" / "guarantees-in-detail.md").read_text()
CHECKS = (DOCS / "reference" / "checks.md").read_text()


def section(page, heading):
    return page.partition(f"# {heading}\n")[2].partition("\n## ")[0]


def test_every_named_check_exists():
    names = re.findall(r"\*(.+?)\*", section(DETAILS, "The checks"))
    source = "".join(path.read_text() for path in (DOCS.parent / "sim").rglob("*.py"))

    assert len(names) > 15
    assert [] == [name for name in names if f'Final = "{name}"' not in source]


def test_every_exemption_has_a_row_that_says_when_it_applies_and_what_happens():
    tables = section(DETAILS, "Exceptions") + section(CHECKS, "Caused by the simulator")
    rows = [line.strip("|").split("|") for line in tables.splitlines() if line.startswith("| ")]

    explained = [
        name
        for when, what_happens, *_, exemptions in rows
        if when.strip() and what_happens.strip()
        for name in re.findall("`(.+?)`", exemptions)
    ]

    assert sorted(each.title for each in Exemption) == sorted(explained)
