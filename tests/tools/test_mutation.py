"""The mutation tool, on a small project of its own."""

import os
import re
import subprocess
import sys
from pathlib import Path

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


def mutate(project, *arguments):
    """Return the verdict on each mutation by its title, and the exit code."""
    result = subprocess.run(
        [sys.executable, "-m", "tools.mutation", *arguments, "--tests", "tests", "--levels"],
        cwd=project,
        env={
            **os.environ,
            "PYTHONPATH": str(Path(__file__).parents[2]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        capture_output=True,
        text=True,
        check=False,
    )
    rows = re.findall(r"^M\d+ +([a-z ]+?) +\S+\.py:\S+ (.*)$", result.stdout, re.MULTILINE)
    assert rows, result.stdout + result.stderr
    return [(title, verdict) for verdict, title in rows], result.returncode


def test_a_change_is_mutated_and_meets_its_new_test(tmp_path):
    source, tests = tmp_path / "numbers_of_test/__init__.py", tmp_path / "tests/test_it.py"
    settings = 'root = "../.."\npackages = ["numbers_of_test"]\n[levels]\n'
    for file, text in {
        source: BEFORE,
        tests: TESTS,
        tmp_path / "tests/mutants/settings.toml": settings,
    }.items():
        file.parent.mkdir()
        file.write_text(text)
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


def test_a_case_with_new_blocks_is_chosen_before_one_that_repeats_others(tmp_path):
    index = Index(tmp_path / "index")
    index.records = {
        "wide": Record(0, 1, 0b0111),
        "same": Record(0, 1, 0b0011),
        "new": Record(0, 1, 0b1000),
    }

    assert ["wide", "new"] == index.choose(index.records, 0b1111, seconds=2)
