"""The rules for releases in changelog.d/README.md, and the versions that Leto supports."""

import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.version import Version

from leto.version import NUMBER

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
MAKEFILE = (ROOT / "Makefile").read_text()


def test_the_version_agrees_with_the_changelog():
    newest = re.search(r"^## (\d\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[1]

    if Version(NUMBER).is_devrelease:
        assert Version(NUMBER) > Version(newest)
    else:
        assert newest == NUMBER
        assert [] == list((ROOT / "changelog.d").rglob("+*.md"))


@pytest.mark.skipif(Version(NUMBER).is_devrelease, reason="only a release needs new figures")
def test_a_release_has_its_own_figures():
    page = " ".join((ROOT / "docs/explanation/performance.md").read_text().split())

    measured = re.findall(r"the compiled wheel of Leto (\d+\.\d+)", page)

    assert [NUMBER.rpartition(".")[0]] == measured, "run `make figures`"


def test_only_one_commit_has_the_number_of_a_release():
    command = ["git", "show", "HEAD^:leto/version.py"]
    try:
        before = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("not a git checkout with history")

    assert Version(NUMBER).is_devrelease or f'"{NUMBER}"' not in before.stdout


def test_every_supported_python_is_tested():
    supported = re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["classifiers"]))

    assert supported == re.search(r"^VERSIONS := (.*)", MAKEFILE, re.MULTILINE)[1].split()


def test_every_dependency_of_users_has_a_lower_bound_that_is_tested():
    extras = PROJECT["optional-dependencies"]
    for_users = sorted(extras.keys() - {"test", "test-all", "bench", "check", "docs"})
    requirements = [*PROJECT["dependencies"], *(one for name in for_users for one in extras[name])]

    assert [] == [one for one in requirements if ">=" not in one]
    assert for_users == re.search(r"addprefix --extra ,(.*)\)", MAKEFILE)[1].split()
