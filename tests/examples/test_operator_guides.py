"""The exercises for backups, recovery and upgrades, each typed into one shell."""

import re

import pytest

from tests.support.installations import write_program
from tests.support.pages import DOCS, run_in_shell
from tests.support.real_nodes import is_free
from tests.support.releases import PREVIOUS_RELEASE, unpack

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.timeout(900),
    pytest.mark.xdist_group("the default ports"),
]

SEPARATOR = "--next-command--"


@pytest.mark.parametrize("heading", ["Back up and restore", "Recover", "Upgrade"])
def test_the_exercise_prints_what_the_page_shows(heading, tmp_path):
    if not all(map(is_free, (7001, 7002, 7003, 17001, 17002, 17003))):
        pytest.skip("something listens at the ports that the page names")
    sections = (DOCS / "tutorial/rehearse-operations.md").read_text("utf-8").split("\n## ")
    text_by_heading = dict(section.split("\n", 1) for section in sections)
    exercise = text_by_heading["Prepare"] + text_by_heading[heading]
    steps = re.findall(r"(?m)^\$ (.+)\n((?:[^$`].*\n)*)", exercise)
    if "$OLD" in exercise:
        write_program(tmp_path / "old", unpack(PREVIOUS_RELEASE, tmp_path / "previous"))

    script = f"\necho {SEPARATOR}\n".join(command for command, _ in steps)
    screen = run_in_shell(script, tmp_path, timeout_s=600, environment={"OLD": "./old"})

    (tmp_path / "screen").write_text(screen)
    for (command, shown), printed in zip(steps, screen.split(SEPARATOR), strict=True):
        pattern = ".*".join(re.escape(part.strip()) for part in shown.split("..."))
        assert re.search(pattern, printed, re.DOTALL), f"$ {command}{printed}"
