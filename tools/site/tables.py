"""A Markdown extension that makes tables of prose readable on a phone.

Side by side, long cells would have one or two words per line there. So such a table gets the
attribute `data-prose`, each cell gets its column's heading, and `site.css` shows the rows as cards.
"""

from typing import Final
from xml.etree.ElementTree import Element

from markdown import Extension, Markdown
from markdown.treeprocessors import Treeprocessor

_PHONE_ROW_CHARACTERS_MAX: Final = 90
_AFTER_INLINE_MARKUP: Final = 15  # a priority; cells have their final text below 20


class _LabelCells(Treeprocessor):
    def run(self, root: Element) -> None:
        for table in root.iter("table"):
            rows = table.findall("tbody/tr")
            if all(len(_text_of(row)) <= _PHONE_ROW_CHARACTERS_MAX for row in rows):
                continue
            table.set("data-prose", "")
            headings = [_text_of(heading) for heading in table.iter("th")]
            for row in rows:
                for cell, heading in zip(row, headings, strict=True):
                    cell.set("data-heading", heading)


def _text_of(element: Element) -> str:
    return "".join(element.itertext()).strip()


class ProseTables(Extension):
    """The extension that `zensical.toml` names."""

    def extendMarkdown(self, md: Markdown) -> None:  # noqa: N802 - the name is Markdown's
        """Register the step that labels the cells."""
        md.treeprocessors.register(_LabelCells(md), "prose_tables", _AFTER_INLINE_MARKUP)
