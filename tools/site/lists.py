"""Lists, which the site must show as the repository does.

The manual is CommonMark. The site's generator reads an older dialect, in which the content of an
item must be indented by four spaces, and blocks need empty lines between them. It silently ends a
list otherwise. So each page is rewritten for that dialect, and the build then compares the lists
of the finished page with those of its source.
"""

from html.parser import HTMLParser
from itertools import pairwise
from typing import Final, override

import attrs
from markdown_it import MarkdownIt
from markdown_it.tree import SyntaxTreeNode

_COMMONMARK: Final = MarkdownIt("commonmark").enable("table")
_INDENT: Final = 4


def adapt_lists(text: str) -> str:
    """Return a CommonMark page with the indentation and the empty lines that the site needs."""
    lines = text.splitlines()
    needs_empty_line: set[int] = set()
    for node in SyntaxTreeNode(_COMMONMARK.parse(text)).walk():
        if node.type == "list_item":
            first, end = node.map
            marker_width = len(node.info + node.markup) + 1
            for number in range(first + 1, end):
                lines[number] = lines[number] and " " * (_INDENT - marker_width) + lines[number]
        if node.type in {"root", "list_item", "bullet_list", "ordered_list"}:
            needs_empty_line |= {
                block.map[0]
                for previous, block in pairwise(node.children)
                if previous.type != "list_item" or len(previous.children) > 1
            }
    return "".join(
        f"\n{line}\n" if number in needs_empty_line and lines[number - 1] else f"{line}\n"
        for number, line in enumerate(lines)
    )


def find_changed_list(text: str, html: str) -> str | None:
    """Describe the first list of a CommonMark page that its finished `html` shows differently."""
    written = _outline(_COMMONMARK.render(text))
    shown = _outline(html[html.index("<article") : html.index("</article>")])
    for position, item in enumerate(written):
        if shown[position : position + 1] != [item]:
            return f"the site does not show this item as it is written: {item}"
    return f"the site shows a further item: {shown[len(written)]}" if shown != written else None


@attrs.define
class _Item:
    """An item of a list. `number` is None for a bullet, and `blocks` counts code and tables."""

    depth: int
    number: int | None
    blocks: int = 0
    text: str = attrs.field(default="", eq=False, repr=lambda text: repr(text.strip()[:60]))


def _outline(html: str) -> list[_Item]:
    parser = _ListParser()
    parser.feed(html)
    return parser.items


class _ListParser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.items: list[_Item] = []
        self._open_items: list[_Item] = []
        self._next_numbers: list[int | None] = []  # for each open list

    @override
    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag in {"ol", "ul"}:
            self._next_numbers.append(int(dict(attrs).get("start") or 1) if tag == "ol" else None)
        elif tag == "li":
            number = self._next_numbers.pop()
            self._next_numbers.append(None if number is None else number + 1)
            self.items.append(_Item(len(self._next_numbers), number))
            self._open_items.append(self.items[-1])
        elif tag in {"pre", "table"} and self._open_items:
            self._open_items[-1].blocks += 1

    @override
    def handle_endtag(self, tag: str) -> None:
        if tag in {"ol", "ul"}:
            self._next_numbers.pop()
        elif tag == "li":
            self._open_items.pop()

    @override
    def handle_data(self, data: str) -> None:
        if self._open_items:
            self._open_items[-1].text += data
