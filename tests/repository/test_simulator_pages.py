"""The reference pages of the simulator name every fault, and the properties that catch bugs."""

import re
from pathlib import Path
from typing import get_args

from leto_sim.faults import AnyFault, Fault, HostFault, ServerFault
from leto_sim.search.mutants.catalog import read_catalog
from leto_sim.world.exemptions import Exemption

ROOT = Path(__file__).parents[2]
PAGES = ROOT / "docs" / "reference"


def first_cells(page):
    text = (PAGES / page).read_text().partition("## Which system has")[0]
    rows = re.findall(r"^\| (.+?) \|", text, re.MULTILINE)
    return {row.strip("`") for row in rows} - {"---", "Fault", "Property"}


def test_every_fault_is_on_its_page():
    faults = {fault.__name__ for fault in get_args(AnyFault)}

    assert faults == first_cells("faults.md")


def test_the_page_says_which_system_has_which_fault(request):
    names_by_row = {}
    for fault in sorted(get_args(AnyFault), key=lambda fault: fault.__name__):
        cells = [
            "yes" if issubclass(fault, has) else "no" for has in (Fault, ServerFault, HostFault)
        ]
        names_by_row.setdefault(" | ".join(cells), []).append(f"`{fault.__name__}`")
    table = "| Faults | Node level | Server level | Hosts |\n| --- | --- | --- | --- |\n"
    for row in sorted(names_by_row, key=lambda row: row.split()[::-1], reverse=True):
        table += f"| {', '.join(names_by_row[row])} | {row} |\n"
    page = PAGES / "faults.md"
    expected = re.sub(r"(?s)(by system -->\n).*?(<!-- end)", rf"\1\n{table}\n\2", page.read_text())
    if request.config.getoption("--update"):
        page.write_text(expected)

    assert table in page.read_text(), "run this test with --update"


def test_every_property_that_catches_a_planted_bug_is_on_its_page():
    bugs = read_catalog(ROOT / "tests" / "mutants").mutants
    properties = {name for bug in bugs for name in bug.description.caught_by or ()}
    page = (PAGES / "checks.md").read_text()

    assert [] == sorted(name for name in properties if name not in page)


def test_every_exemption_is_on_its_page():
    section = (PAGES / "checks.md").read_text().partition("## Relaxed checks")[2]
    cells = " ".join(re.findall(r"^\| (`.+?`) \|", section, re.MULTILINE))

    assert {each.title for each in Exemption} == set(re.findall(r"`(.+?)`", cells))
