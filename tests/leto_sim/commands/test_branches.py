"""`leto-sim branches`, as its users see it."""

import re
import subprocess
import sys

import pytest

from leto_sim.command_line import main
from leto_sim.runs.limits import is_compiled

pytestmark = pytest.mark.skipif(is_compiled(), reason="compiled code cannot be measured")


def branches(*arguments):
    # In a process of its own, because this one may be measured too.
    command = [sys.executable, "-m", "leto_sim.command_line", "branches", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.thorough
def test_it_lists_the_missed_branches_and_the_share_of_each_path():
    printed = branches(
        "leto/wal/chain.py", "leto/sessions/", "--level", "session-walk", "--for", "1s"
    )

    assert re.search(r"^leto/wal/chain.py:\d+ to \d+: if ", printed, re.MULTILINE)
    assert ["leto/sessions", "leto/wal/chain.py"] == re.findall(r"(\S+) +[\d.]+%", printed)
    assert re.search(r"^leto/sessions +[1-9]\d\.\d%", printed, re.MULTILINE)


@pytest.mark.thorough
def test_without_paths_it_prints_only_the_share_of_each_package():
    printed = branches("--level", "session-walk", "--for", "1s")

    assert re.search(r"^leto/sessions +[1-9]\d\.\d%", printed, re.MULTILINE)
    assert re.search(r"^leto/wal +\d\.\d%", printed, re.MULTILINE)
    assert ".py:" not in printed


def test_a_path_outside_leto_is_an_error(capsys):
    assert 2 == main(["branches", "leto/nothing"])
    assert "leto/nothing is not a folder or file of Leto" in capsys.readouterr().err
