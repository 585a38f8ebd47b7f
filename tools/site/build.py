"""Build the documentation site as a folder of static files, build/site: `make docs`.

The build fails on a broken link, a mermaid block, a list that differs from its source, and a public
name without documentation. The site loads nothing from other hosts, and its search also works when
the pages are opened as local files.
"""

import json
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

import tomli_w

from tools.playground.build import build as build_playground
from tools.site.api import SOURCE_ROOTS, write_api_pages
from tools.site.lists import find_changed_list
from tools.site.pages import ROOT, copy_pages, read_navigation

HERE: Final = Path(__file__).resolve().parent
WORK: Final = ROOT / "build" / "site-sources"
TARGET: Final = ROOT / "build" / "site"
_API_NAME_LEVEL: Final = 2  # of the heading of a class or function
_PLAYGROUND_ITEM: Final = {
    "location": "playground/index.html",
    "level": 1,
    "title": "Playground",
    "text": "<p>Three real servers in a web page, with short lessons about Raft.</p>",
    "path": ["Start"],
    "tags": [],
}


def build() -> Path:
    """Rebuild the site from scratch, and return its folder."""
    shutil.rmtree(WORK, ignore_errors=True)
    shutil.rmtree(TARGET, ignore_errors=True)
    sources = WORK / "docs"
    texts = copy_pages(sources)
    parts = read_navigation()
    parts["Start"].insert(2, {"Playground": "playground/index.html"})
    parts["API"] += write_api_pages(sources)
    shutil.copytree(build_playground(), sources / "playground")
    shutil.copy(HERE / "site.css", sources)
    shutil.copy(HERE / "node_modules/iframe-worker/shim/index.js", sources / "iframe-worker.js")

    config = tomllib.loads((HERE / "zensical.toml").read_text())
    project = config["project"]
    project["nav"] = [{title: entries} for title, entries in parts.items()]
    project["plugins"]["mkdocstrings"]["handlers"]["python"]["paths"] = [*map(str, SOURCE_ROOTS)]
    (WORK / "zensical.toml").write_text(tomli_w.dumps(config))
    generator = subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict", "-f", WORK / "zensical.toml"],
        cwd=ROOT,  # so that the generator can import its extensions from `tools.site`
        check=False,
    )
    if generator.returncode:
        raise SystemExit(generator.returncode)
    _check_lists(texts, WORK / "site")
    _adjust_search_index(WORK / "site")
    return (WORK / "site").rename(TARGET)


def _check_lists(texts: dict[Path, str], site: Path) -> None:
    problems = []
    for page, text in texts.items():
        html = page.with_name("index.html") if page.stem == "README" else page.with_suffix(".html")
        if problem := find_changed_list(text, (site / html).read_text()):
            problems.append(f"{page}: {problem}")
    if problems:
        raise SystemExit("\n".join(problems))


def _adjust_search_index(site: Path) -> None:
    """Add the playground, and list each member of a class under the name of that class.

    The search shows all matches in a title first, so hundreds of members would hide the manual.
    """
    index = json.loads((site / "search.json").read_text())
    items = [_PLAYGROUND_ITEM]
    for item in index["items"]:
        if item["location"].startswith("api/") and item["level"] > _API_NAME_LEVEL:
            items[-1]["text"] += f" <p>{item['title']}</p> {item['text']}"
        else:
            items.append(item)
    index["items"] = items
    (site / "search.json").write_text(json.dumps(index))
    (site / "search.js").write_text(f"var __index = {json.dumps(index)};")  # for local files


if __name__ == "__main__":
    sys.stdout.write(f"{build() / 'index.html'}\n")
