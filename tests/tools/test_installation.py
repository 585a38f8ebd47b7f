"""How `make` finds a Python and installs the pinned dependencies."""

import re
import shutil
import subprocess
import sys
import tarfile
from itertools import pairwise
from pathlib import Path

import pytest

from tools.constraints.choose import STAGES

ROOT = Path(__file__).parents[2]
WORKS = f'exec "{sys.executable}" "$@"'
FAILS = "exit 127"  # a shim of pyenv for a version that is not selected
TOO_OLD = "exit 1"


def pins_of(stage):
    text = (ROOT / "tools" / "constraints" / f"{stage}.txt").read_text()
    return dict(re.findall(r"^([\w.-]+)(?:\[.*\])?==(\S+)", text, re.MULTILINE))


def make_demo_with(folder, programs):
    for name, script in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    command = [shutil.which("make"), "--dry-run", "demo", f"VENV={folder}/venv"]
    return subprocess.run(
        command, cwd=ROOT, env={"PATH": str(folder)}, capture_output=True, text=True, check=False
    )


def test_each_stage_has_the_pins_of_the_previous_one():
    stages = [pins_of(stage).items() for stage in STAGES]

    assert [] == [pin for old, new in pairwise(stages) for pin in old - new]


def test_the_demo_needs_no_cryptography():
    assert "cryptography" not in pins_of("demo")


@pytest.mark.extended
@pytest.mark.parametrize(
    "programs, chosen",
    [
        ({"python3": WORKS, "python3.15": FAILS}, "python3"),
        ({"python3": WORKS, "python3.15": WORKS}, "python3"),
        ({"python3": TOO_OLD, "python3.15": WORKS}, "python3.15"),
    ],
)
def test_make_prefers_the_active_python(programs, chosen, tmp_path):
    assert f"{tmp_path / chosen} -m venv" in make_demo_with(tmp_path, programs).stdout


@pytest.mark.extended
def test_make_says_which_python_it_needs(tmp_path):
    assert "needs Python 3.15 or newer" in make_demo_with(tmp_path, {"python3": TOO_OLD}).stderr


@pytest.mark.extended
def test_a_build_is_announced_before_it_fails(tmp_path):
    pytest.importorskip("pip")
    (tmp_path / "pyproject.toml").write_text('[build-system]\nrequires = []\nbuild-backend = "no"')
    with tarfile.open(tmp_path / "moon-2.8.tar.gz", "w:gz") as archive:
        archive.add(tmp_path / "pyproject.toml", "moon-2.8/pyproject.toml")
    arguments = ["--no-deps", "--no-build-isolation", archive.name]

    done = subprocess.run(
        [sys.executable, ROOT / "tools/constraints/install.py", *arguments],
        capture_output=True,
        text=True,
        check=False,
    )

    assert 0 != done.returncode
    assert "moon 2.8 has no wheel for Python" in done.stderr
