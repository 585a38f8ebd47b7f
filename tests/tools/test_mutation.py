"""The mutation tool, on a small project of its own."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools.mutation.index import Index, Record

BEFORE = """
def sign(number):
    return -1 if number < 0 else 1
"""
ADDED = """
class Countdown(list):
    def __init__(self, number):
        super().__init__()
        while number:
            number -= 1
        if number:
            self.clear()
"""
TESTS = """
import numbers_of_test

def test_sign():
    assert -1 == numbers_of_test.sign(-5)

def test_broken():
    assert 0 == numbers_of_test.sign(0)
"""


def create_project(root, packages, files):
    settings = f'root = "../.."\npackages = {packages}\n[levels]\n'
    for name, text in {**files, "tests/mutants/settings.toml": settings}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def run_tool(project, *arguments, **environment):
    return subprocess.run(
        [sys.executable, "-m", "tools.mutation", *arguments, "--tests", "tests", "--levels"],
        cwd=project,
        env={
            **os.environ,
            "PYTHONPATH": str(Path(__file__).parents[2]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            **environment,
        },
        capture_output=True,
        text=True,
        check=False,
    )


def mutate(project, *arguments):
    """Return the verdict on each mutation by its title, and the exit code."""
    result = run_tool(project, *arguments)
    rows = re.findall(r"^M\d+ +([a-z ]+?) +\S+\.py:\S+ (.*)$", result.stdout, re.MULTILINE)
    assert rows, result.stdout + result.stderr
    return [(title, verdict) for verdict, title in rows], result.returncode


def test_a_change_is_mutated_and_meets_its_new_test(tmp_path):
    source, tests = tmp_path / "numbers_of_test/__init__.py", tmp_path / "tests/test_it.py"
    create_project(tmp_path, ["numbers_of_test"], {source: BEFORE, tests: TESTS})
    for command in ("init -b main", "add .", "-c user.name=t -c user.email=t commit -m first"):
        subprocess.run(["git", *command.split()], cwd=tmp_path, capture_output=True, check=True)

    drawn, _ = mutate(tmp_path, "--draw", "9")
    source.write_text(ADDED + BEFORE)
    tests.write_text(f"{TESTS}\ndef test_countdown():\n    numbers_of_test.Countdown(3)\n")
    changed, exit_code = mutate(tmp_path)

    assert {
        "negated condition: number < 0": "found",
        "shifted bound: number < 0": "survived",
    } == dict(drawn)
    assert [
        ("deleted statement: super().__init__()", "survived"),
        ("negated condition: number", "survived"),
        ("deleted statement: number -= 1", "found"),  # because it hangs
        ("negated condition: number", "survived"),
        ("deleted statement: self.clear()", "not executed"),
    ] == changed
    assert 1 == exit_code


CLEANER = """
import os

async def remove_if_temporary(path):
    if path.endswith(".tmp"):
        os.unlink(path)
"""
TEST_OF_CLEANER = """
import subprocess, sys

def test_other_files_stay():
    call = "import asyncio, cleaner; asyncio.run(cleaner.remove_if_temporary('precious'))"
    subprocess.run([sys.executable, "-c", call], check=True)
"""


@pytest.fixture
def project_with_io(tmp_path):
    files = {
        "core/__init__.py": "",
        "cleaner/__init__.py": CLEANER,
        "tests/test_it.py": TEST_OF_CLEANER,
        "precious": "",
    }
    create_project(tmp_path, ["core", "cleaner"], files)
    return tmp_path


@pytest.mark.root  # some systems allow namespaces only to root
def test_a_mutation_reaches_a_child_process_but_not_the_real_files(project_with_io):
    if shutil.which("bwrap") is None and "CI" not in os.environ:
        pytest.skip("bwrap is not installed (Debian: bubblewrap)")

    verdicts, _ = mutate(project_with_io, "--draw", "9")

    assert {
        "negated condition: path.endswith('.tmp')": "found",
        "deleted statement: os.unlink(path)": "not executed",
    } == dict(verdicts)
    assert (project_with_io / "precious").exists()


@pytest.mark.parametrize(
    "arguments,reason",
    [([], "needs Linux and bwrap"), (["--step", "mutate", "cleaner"], "only in a sandbox, but")],
)
def test_code_with_io_is_not_mutated_without_a_sandbox(project_with_io, arguments, reason):
    result = run_tool(project_with_io, "--draw", "9", *arguments, PATH="")

    assert (1, "") == (result.returncode, result.stdout)
    assert reason in result.stderr


def test_a_case_with_new_blocks_is_chosen_before_one_that_repeats_others(tmp_path):
    index = Index(tmp_path / "index")
    index.records = {
        "wide": Record(0, 1, 0b0111),
        "same": Record(0, 1, 0b0011),
        "new": Record(0, 1, 0b1000),
    }

    assert ["wide", "new"] == index.choose(index.records, 0b1111, seconds=2)
