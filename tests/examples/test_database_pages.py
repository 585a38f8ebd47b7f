"""The pages of the replicated database, typed as they are printed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("the default ports")]

DOCS = Path(__file__).parents[2] / "docs"
GUIDE = (DOCS / "how-to/replicate-a-database.md").read_text()
# As in a terminal, each job has its own process group, which `kill %1` ends.
SHELL_SETUP = "set -em; trap 'kill -9 %1 %2 %3 || true' EXIT"


def example(page, name):
    return re.search(rf"<!-- {name} -->\n```python\n(.*?)```", page, re.DOTALL)[1]


def type_in_bash(directory, *commands):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    done = subprocess.run(
        ["bash", "-c", "\n".join([SHELL_SETUP, *commands])],
        cwd=directory,
        env=os.environ | {"PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )
    assert 0 == done.returncode, done.stderr
    return done.stdout.splitlines()


def test_the_site_of_the_guide_survives_the_loss_of_a_host(tmp_path):
    type_in_bash(tmp_path, "python -m django startproject shop .")
    with (tmp_path / "shop/settings.py").open("a") as settings:
        settings.write(example(GUIDE, "settings.py"))
    lines = "".join(re.findall(r"\n```console\n(.*?)```", GUIDE, re.DOTALL)).splitlines()
    shown = [line for line in lines if not line.startswith(("$ ", "..."))]

    printed = type_in_bash(tmp_path, *(line[2:] for line in lines if line.startswith("$ ")))

    assert shown == printed[-len(shown) :]


def test_the_program_of_the_reference_counts_its_runs(tmp_path):
    page = (DOCS / "reference/database.md").read_text()
    (tmp_path / "visits.py").write_text(example(page, "visits.py"))

    assert ["1", "2"] == type_in_bash(tmp_path, "python visits.py", "python visits.py")
