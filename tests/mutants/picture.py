"""Take the manual's screenshot docs/images/time-machine.png: `python tests/mutants/picture.py`.

It plants a bug in a copy of the source, searches for it, and shows the shrunk run in chromium.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from playwright.sync_api import sync_playwright

from leto_sim.search.mutants.catalog import read_catalog

MUTANTS = Path(__file__).resolve().parent
PICTURE = MUTANTS.parents[1] / "docs" / "images" / "time-machine.png"
BUG = "follower_commits_beyond_what_matches"


def main():
    collection = read_catalog(MUTANTS)
    bug = next(bug for bug in collection.mutants if bug.name == BUG)
    with TemporaryDirectory() as name:
        page = Path(name) / "run.html"
        write_page(collection, bug, Path(name) / "source", page)
        take_picture(page, PICTURE)


def write_page(collection, bug, source, page):
    """Write the page of the first failing run on three nodes, after shrinking it."""
    source.mkdir()
    collection.copy_with_mutant(bug, source)
    size = ["--level", "node", "--nodes", "3", "--events", "2000"]
    report, scenario = source / "report.json", str(source / "small.toml")
    leto_sim(source, "campaign", "--seeds", "0..999", *size, "--maxfail", "1", "--json", report)
    seed = min(failure["seed"] for failure in json.loads(report.read_text())["violations"])
    leto_sim(source, "shrink", str(seed), *size, "--time", "1m", "--output", scenario)
    leto_sim(source, "view", scenario, "-o", str(page))


def leto_sim(source, *arguments):
    """Run `leto-sim` on the broken source, and exit unless it finds a violation."""
    search_path = os.pathsep.join((str(source), os.environ.get("PYTHONPATH", "")))
    ended = subprocess.run(
        [sys.executable, "-P", "-m", "leto_sim.command_line", *arguments],
        env={**os.environ, "PYTHONPATH": search_path},
        check=False,
    )
    if ended.returncode != 1:
        sys.exit("nothing is violated")


def take_picture(page, file):
    """Save a screenshot of the page as it opens, with the light theme."""
    executable = shutil.which("chromium")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=executable, args=["--disable-gpu"])
        tab = browser.new_page(viewport={"width": 1440, "height": 860}, color_scheme="light")
        tab.goto(page.as_uri())
        tab.wait_for_timeout(500)
        tab.screenshot(path=file)
        browser.close()


if __name__ == "__main__":
    main()
