"""The site shows a list of the manual as the repository does."""

import pytest

markdown = pytest.importorskip("markdown", reason="comes with `make docs`")
lists = pytest.importorskip("tools.site.lists")

PAGES = {
    "code in a step": "1. Stop:\n\n   ```\n   leto stop\n   ```\n2. Start.\n3. Repeat step 2.\n",
    "steps after a sentence": "Do this:\n1. Stop.\n2. Start.\n",
    "bullets in a step": "1. Choose:\n   - a backup\n   - an archive\n2. Restore it.\n",
}


def finished_page(text):
    body = markdown.markdown(text, extensions=["sane_lists", "pymdownx.superfences"])
    return f"<ul><li>navigation</li></ul><article>{body}</article>"


@pytest.mark.parametrize("text", PAGES.values(), ids=PAGES)
def test_the_build_notices_a_list_that_the_generator_misreads(text):
    assert "does not show this item" in lists.find_changed_list(text, finished_page(text))


@pytest.mark.parametrize("text", PAGES.values(), ids=PAGES)
def test_an_adapted_page_has_the_numbers_of_its_source(text):
    assert lists.find_changed_list(text, finished_page(lists.adapt_lists(text))) is None
