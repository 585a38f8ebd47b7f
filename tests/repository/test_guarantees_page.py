"""The page of guarantees agrees with the simulator's checks, and with their exemptions."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_named_check_exists():
    page = " ".join((ROOT / "docs" / "explanation" / "guarantees.md").read_text().split())
    names = re.findall(r"(?<!\*)\*([^*]+)\*(?!\*)", page)
    source = "".join(path.read_text() for path in (ROOT / "sim").rglob("*.py"))

    assert len(names) > 15
    assert [] == [name for name in names if f'Final = "{name}"' not in source]


def plain_words(markdown):
    return " ".join(re.sub(r"\]\(.*?\)|[\[*]", "", markdown).lower().split())


def test_every_exemption_that_users_can_notice_quotes_its_exception():
    sections = {}
    for section in (ROOT / "docs/explanation/guarantees.md").read_text().split("\n## "):
        heading, _, text = section.partition("\n")
        sections[re.sub(r"\W+", "-", heading.lower())] = plain_words(text)
    table = (ROOT / "docs/reference/checks.md").read_text().partition("## Relaxed checks")[2]
    rows = re.findall(r"^\| `.*", table.partition("### Caused by the simulator")[0], re.MULTILINE)

    assert rows
    for row in rows:
        link = re.search(r"\[([^]]+)\]\(\.\./explanation/guarantees\.md#([\w-]+)\)", row)
        assert link, f"link to the exception in guarantees.md: {row}"
        assert plain_words(link[1]) in sections[link[2]], "the link's text must be a quotation"
