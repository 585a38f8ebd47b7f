"""The pages of the site, and its navigation.

The manual is written to be read in the repository, so its links also lead to files outside docs/.
Each such file becomes a page of the site too. The navigation is read from docs/README.md, which is
the manual's table of contents in the repository. A comment `<!-- site: TEXT -->` becomes TEXT on
the site, and replaces the paragraph directly below it, if there is one.
"""

import os
import re
import shutil
from functools import partial
from pathlib import Path
from typing import Final

from tools.site.lists import adapt_lists

ROOT: Final = Path(__file__).resolve().parents[2]
DOCS: Final = ROOT / "docs"
CONTENTS: Final = DOCS / "README.md"

Navigation = list[dict[str, "str | Navigation"]]

_LINK: Final = re.compile(r"\]\((?!\w+://|#)(?P<path>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)")
_CONTENTS_LINE: Final = re.compile(
    r"^(?:## (?P<part>.+)|### (?P<section>.+)|- \[(?P<title>.+?)\]\((?P<path>.+?)\))", re.MULTILINE
)
_SITE_ONLY: Final = re.compile(r"<!-- site:\s*((?s:.*?))-->\n(?:.+\n)*")
_MERMAID: Final = re.compile(r"^ *(?:```|~~~)+ *mermaid", re.MULTILINE)
_LANGUAGES: Final = {".py": "python", ".yaml": "yaml", ".json": "json", ".service": "ini"}


def copy_pages(target: Path) -> dict[Path, str]:
    """Copy the README, the manual and every file that they link to into `target`.

    Returns:
        The CommonMark text of each page, by its path within `target`.
    """
    texts = {}
    shutil.copytree(DOCS / "images", target / "images")
    pending = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
    while pending:
        source = pending.pop()
        page = target / _site_path(source)
        if page.exists():
            continue
        if source.suffix == ".md":
            text = _SITE_ONLY.sub(r"\1\n", source.read_text())
            text = _LINK.sub(partial(_adjust_link, source, pending), text)
            if _MERMAID.search(text):
                raise SystemExit(
                    f"{source.relative_to(ROOT)} has a mermaid block, which the site would show as"
                    " source text; draw the diagram as an SVG file in docs/images"
                )
        else:
            text = _render_source_files(source)
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(adapt_lists(text))
        texts[page.relative_to(target)] = text
    return texts


def read_navigation() -> dict[str, Navigation]:
    """Return the entries of each part of the table of contents, in the generator's format."""
    parts: dict[str, Navigation] = {}
    part: Navigation = []
    entries = part
    for line in _CONTENTS_LINE.finditer(CONTENTS.read_text()):
        if line["part"]:
            entries = part = parts[line["part"]] = []
        elif line["section"]:
            entries = []
            part.append({line["section"]: entries})
        else:
            entries.append({line["title"]: _site_path((DOCS / line["path"]).resolve()).as_posix()})
    return parts


def _site_path(source: Path) -> Path:
    """Return the path within the site's sources for a file or folder of the repository."""
    if source == ROOT / "README.md":
        return Path("index.md")
    if source == CONTENTS:
        return Path("contents.md")
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS)
    path = "repository" / source.relative_to(ROOT)
    return path if path.suffix == ".md" else path.with_name(f"{path.name}.md")


def _adjust_link(source: Path, pending: list[Path], link: re.Match[str]) -> str:
    """Return `link` of the page `source` as the site needs it, and add its target to `pending`."""
    linked = (source.parent / link["path"]).resolve()
    if not linked.exists():
        raise SystemExit(
            f"{source.relative_to(ROOT)} links to {link['path']}, which does not exist"
        )
    if (linked / "README.md").exists():
        linked /= "README.md"
    if not linked.is_relative_to(DOCS):
        pending.append(linked)
    path = os.path.relpath(_site_path(linked), _site_path(source).parent)
    return f"]({path}{link['anchor'] or ''})"


def _render_source_files(source: Path) -> str:
    """Return a page that shows the file `source`, or each file in the folder `source`."""
    blocks = [f"# `{source.relative_to(ROOT)}`"]
    for file in sorted(filter(Path.is_file, source.iterdir())) if source.is_dir() else [source]:
        if file != source:
            blocks.append(f"## `{file.name}`")
        blocks.append(f"`````{_LANGUAGES.get(file.suffix, 'text')}\n{file.read_text()}`````")
    return "\n\n".join(blocks) + "\n"
