"""The parts of the manual that are generated from the code."""

from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def assert_generated(request, page, text):
    """The page has this text between its two marks; `--update` writes the text there."""
    path = DOCS / page
    before, mark, rest = path.read_text().partition("<!-- generated")
    mark += rest[: rest.index("\n") + 1]
    _, end, after = rest.partition("<!-- the end of it -->\n")
    whole = f"{before}{mark}\n{text}\n\n{end}{after}"
    if request.config.getoption("--update"):
        path.write_text(whole)

    assert whole == path.read_text()
