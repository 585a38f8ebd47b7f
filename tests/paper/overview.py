"""Print what Ongaro's dissertation demands, section by section, and what shows that Leto does it.

A demand is told once: by a script, in a sentence that names its sections in parentheses, or by the
docstring of a test here: where it stands, a colon, what is demanded.
`make dissertation` writes the page to build/dissertation.md.
"""

import ast
import re
from pathlib import Path

FOLDER = Path(__file__).parent
PLACE = r"(?:§|figure )\d+(?:\.\d+)*"
PLACES = rf"({PLACE}(?:, {PLACE})*)"
DOCSTRING = re.compile(rf"{PLACES}: (.+)")
IN_PARENTHESES = re.compile(rf" \({PLACES}\)")


def told_by_tests():
    """Places, demand and test of each test in this folder that shows something."""
    for path in sorted(FOLDER.glob("test_[0-9]*.py")):
        for node in ast.parse(path.read_text(encoding="utf-8")).body:
            if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
                docstring = " ".join((ast.get_docstring(node) or "").split())
                told = DOCSTRING.fullmatch(docstring)
                assert told is not None, f"{path.name}: {node.name} says no section and demand"
                yield told[1], told[2], f"{path.name}::{node.name}"


def told_by_scripts():
    """Places, sentence and script of each sentence of a script that names a section."""
    for path in sorted((FOLDER.parent / "traces").glob("*.script")):
        for line in path.read_text(encoding="utf-8").splitlines():
            if places := IN_PARENTHESES.findall(line):
                sentence = IN_PARENTHESES.sub("", line).removeprefix("# ")
                yield ", ".join(places), sentence, path.name


def in_order(place):
    """Sections before figures, each by its numbers."""
    return not place.startswith("§"), [int(number) for number in re.findall(r"\d+", place)]


def page():
    """The page, as Markdown."""
    rows = {}
    for places, text, shown_by in [*told_by_scripts(), *told_by_tests()]:
        for place in places.split(", "):
            rows.setdefault(place, []).append(f"| {text} | `{shown_by}` |")
    lines = ["# What the dissertation demands, and what shows it", ""]
    for place in sorted(rows, key=in_order):
        lines += [f"## {place}", "", "| Demand | Shown by |", "|---|---|", *rows[place], ""]
    return "\n".join(lines)


if __name__ == "__main__":
    print(page())
