"""The packages that the manual lists run on simulated hosts, and known bugs of others are found.

Each test runs in a new process, with the packages of a requirements file installed beside Leto's.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

FOLDER = Path(__file__).parent
ROOT = FOLDER.parents[2]
PIP_INSTALL = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target"]
PAGE = ROOT / "docs" / "reference" / "simulated-hosts.md"

pytestmark = pytest.mark.xdist_group("packages")


def names_in(module):
    return re.findall(r"def test_(\w+)", (FOLDER / f"{module}.py").read_text())


def install(module, directory):
    """Install the packages of a module; return a function that runs pytest and gives its output."""
    target = directory / "site-packages"  # by this name, Leto knows that they are installed
    subprocess.run([*PIP_INSTALL, target, "-r", FOLDER / f"{module}.txt"], check=True)
    shutil.copy(FOLDER / f"{module}.py", directory)
    environment = os.environ | {"PYTHONPATH": str(target), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def run(*arguments, **variables):
        command = [sys.executable, "-m", "pytest", "-p", "leto_sim.pytest_plugin", *arguments]
        return subprocess.run(
            command,
            cwd=directory,
            env=environment | variables,
            capture_output=True,
            text=True,
            check=False,
        ).stdout

    return run


@pytest.fixture(scope="module")
def run_trial(tmp_path_factory):
    return install("trials", tmp_path_factory.mktemp("trials"))


@pytest.fixture(scope="module")
def run_known_bug(tmp_path_factory):
    return install("known_bugs", tmp_path_factory.mktemp("known_bugs"))


@pytest.fixture(scope="module")
def run_broken_class(tmp_path_factory):
    return install("broken_classes", tmp_path_factory.mktemp("broken_classes"))


@pytest.mark.thorough
@pytest.mark.parametrize("version", ["oldest", "newest"])
def test_each_supported_hypothesis_works(version, tmp_path):
    lower_bound = re.search(r"hypothesis>=([\d.]+)", (ROOT / "pyproject.toml").read_text())[1]
    requirement = f"hypothesis=={lower_bound}" if version == "oldest" else "hypothesis"
    target = tmp_path / "site-packages"
    subprocess.run([*PIP_INSTALL, target, requirement], check=True)
    tests = ["programs/test_with_pytest.py", "class_check/test_check.py"]

    done = subprocess.run(
        [sys.executable, "-m", "pytest", *(f"tests/leto_sim/{test}" for test in tests)],
        cwd=ROOT,
        env=os.environ | {"PYTHONPATH": str(target)},
        check=False,
    )

    assert 0 == done.returncode


def test_the_manual_lists_the_packages_that_have_a_trial():
    bullets = PAGE.read_text().partition("<!-- packages -->")[2].partition("\n\n")[0]
    listed = re.findall(r"\w+", re.sub(r"\*\*.*?\*\*|\([^)]*\)", "", bullets).lower())

    assert sorted("_".join(names_in("trials")).split("_")) == sorted(listed)


@pytest.mark.thorough
@pytest.mark.parametrize("name", names_in("trials"))
def test_a_package_runs(run_trial, name):
    output = run_trial(f"trials.py::test_{name}")

    assert " 1 passed" in output, output


@pytest.mark.thorough
@pytest.mark.parametrize("name", names_in("known_bugs"))
def test_a_known_bug_is_found_and_repeated_by_the_printed_command(run_known_bug, name):
    found = run_known_bug(f"known_bugs.py::test_{name}")
    command = re.search(r"^E? +rerun +pytest (.*)", found, re.MULTILINE)
    assert command, found
    again = run_known_bug(*shlex.split(command[1]))

    errors = [
        re.findall(r"^E {3,}(\w[^:\s]*)", output, re.MULTILINE)[:1] for output in (found, again)
    ]
    assert errors[0] == errors[1]
    # A failure without a stall, a fault or a deadlock would be a mistake in the test itself.
    assert re.search(
        r"^E +(stalled|seed \d+: fails with [1-9]|\S*Deadlock)", found, re.MULTILINE
    ), found


@pytest.mark.thorough
@pytest.mark.parametrize("name", names_in("broken_classes"))
def test_check_class_finds_a_known_bug_and_the_printed_command_repeats_it(run_broken_class, name):
    found = run_broken_class(f"broken_classes.py::test_{name}")
    command = re.search(r"rerun +LETO_POINT=(\S+) pytest (.*)", found)
    assert command, found

    assert command[0] in run_broken_class(command[2], LETO_POINT=command[1])
