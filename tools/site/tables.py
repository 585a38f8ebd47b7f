"""A Markdown extension that makes tables readable, also on a phone.

Side by side, long cells would have one or two words per line there. So such a table gets the
attribute `data-prose`, each cell gets its column's heading, and `site.css` shows the rows as cards.
Short code in a cell gets the attribute `data-short`, and stays on one line.
"""

from typing import Final
from xml.etree.ElementTree import Element

from markdown import Extension, Markdown
from markdown.treeprocessors import Treeprocessor
from markdown.util import AtomicString

_PHONE_ROW_CHARACTERS_MAX: Final = 70
_SHORT_NAME_CHARACTERS_MAX: Final = 40
_SHORT_PHRASE_CHARACTERS_MAX: Final = 22
_AFTER_INLINE_MARKUP: Final = 15  # a priority; cells have their final text below 20


class _LabelCells(Treeprocessor):
    def run(self, root: Element) -> None:
        for table in root.iter("table"):
            for code in table.iter("code"):
                _format_code(code)
            rows = table.findall("tbody/tr")
            has_figures = any("right" in cell.get("style", "") for cell in table.iter("th"))
            if has_figures or all(len(_text_of(row)) <= _PHONE_ROW_CHARACTERS_MAX for row in rows):
                continue
            table.set("data-prose", "")
            headings = [_text_of(heading).removesuffix("?") for heading in table.iter("th")]
            for row in rows:
                for cell, heading in zip(row, headings, strict=True):
                    cell.set("data-heading", heading)


def _format_code(code: Element) -> None:
    """Mark short code, and remove the backslash that GitHub needs before a `|` in a table."""
    text = code.text = AtomicString((code.text or "").replace("\\|", "|"))
    if len(text) <= (_SHORT_PHRASE_CHARACTERS_MAX if " " in text else _SHORT_NAME_CHARACTERS_MAX):
        code.set("data-short", "")


def _text_of(element: Element) -> str:
    return "".join(element.itertext()).strip()


class ProseTables(Extension):
    """The extension that `zensical.toml` names."""

    def extendMarkdown(self, md: Markdown) -> None:  # noqa: N802 - the name is Markdown's
        """Register the step that labels the cells."""
        md.treeprocessors.register(_LabelCells(md), "prose_tables", _AFTER_INLINE_MARKUP)
