"""The pages that have figures. Each section of figures stands between two comments."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from benchmarks.support.processes import Failure

PAGES: Final = (Path("README.md"), Path("docs", "explanation", "performance.md"))
IMAGES: Final = Path("docs", "images")
_SECTION: Final = re.compile(
    r"(?P<start><!-- make figures: (?P<name>[\w ]+) -->\n).*?(?P<end><!-- end of figures -->\n)",
    re.DOTALL,
)


def write_pages(
    source: Path, target: Path, sections: Mapping[str, str], charts: Mapping[str, str]
) -> None:
    """Copy the pages from the checkout `source` to `target`, with new sections and charts.

    Raises:
        Failure: The pages do not have exactly these sections. Nothing is written.
    """
    texts = {page: (source / page).read_text("utf-8") for page in PAGES}
    names = [section["name"] for text in texts.values() for section in _SECTION.finditer(text)]
    if sorted(names) != sorted(sections):
        raise Failure(f"the pages have the sections {sorted(names)}, instead of {sorted(sections)}")

    def replace(section: re.Match[str]) -> str:
        return f"{section['start']}\n{sections[section['name']]}\n\n{section['end']}"

    files = {page: _SECTION.sub(replace, text) for page, text in texts.items()}
    files |= {IMAGES / name: chart for name, chart in charts.items()}
    for path, text in files.items():
        (target / path).parent.mkdir(parents=True, exist_ok=True)
        (target / path).write_text(text, "utf-8")
