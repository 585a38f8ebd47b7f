"""The reading paths of the manual stay short; CONTRIBUTING says where other text belongs."""

import re

import pytest

from tests.support.pages import DOCS

README_WORDS_MAX = 1_000  # outside of its code and tables
GUARANTEES_WORDS_MAX = 1_200
PATH_WORDS_MAX = 14_000
MANUAL_WORDS_MAX = 97_000
ADVICE = "move rare cases to a page of limits; see 'The manual' in CONTRIBUTING.md"

PAGES_BY_PATH = {
    goal: re.findall(r"\]\((.+?)[#)]", links)
    for goal, links in re.findall(r"(?m)^\| \*\*(.+?)\*\* \|(.+)", (DOCS / "README.md").read_text())
}


def count_words(page):
    """Count as `wc -w` does, with code blocks and the bars of tables."""
    return len((DOCS / page).read_text("utf-8").split())


def test_the_manual_begins_with_six_reading_paths():
    assert 6 == len(PAGES_BY_PATH)
    assert all(PAGES_BY_PATH.values())


def test_the_readme_is_short():
    prose = re.sub(r"(?ms)^```.*?^```|^\|.*?$", "", (DOCS.parent / "README.md").read_text("utf-8"))

    assert len(prose.split()) <= README_WORDS_MAX, "link to the manual instead"


def test_guarantees_is_short():
    assert count_words("explanation/guarantees.md") <= GUARANTEES_WORDS_MAX, ADVICE


@pytest.mark.parametrize("goal", PAGES_BY_PATH)
def test_a_reading_path_is_short(goal):
    words = {
        page: count_words(page) for page in ["../README.md", "install.md", *PAGES_BY_PATH[goal]]
    }

    assert sum(words.values()) <= PATH_WORDS_MAX, f"{ADVICE}: {words}"


def test_the_whole_manual_is_short():
    words = sum(count_words(page) for page in DOCS.rglob("*.md"))

    assert words <= MANUAL_WORDS_MAX, "replace what another page or a docstring says with a link"
