"""Each check that the page of guarantees names is a property of the simulator."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_named_check_exists():
    page = " ".join((ROOT / "docs" / "explanation" / "guarantees.md").read_text().split())
    names = re.findall(r"(?<!\*)\*([^*]+)\*(?!\*)", page)
    source = "".join(path.read_text() for path in (ROOT / "sim").rglob("*.py"))

    assert len(names) > 15
    assert [] == [name for name in names if f'Final = "{name}"' not in source]
