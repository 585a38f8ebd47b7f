"""The tutorial and the how-to about simulated hosts, run as a user would."""

import json
import re
import shlex
from pathlib import Path
from textwrap import indent

import pytest

ROOT = Path(__file__).parents[2]
TUTORIAL = (ROOT / "docs" / "tutorial" / "cut-the-power.md").read_text()
HOW_TO = (ROOT / "docs" / "how-to" / "test-your-own-driver.md").read_text()
SERVICE = (ROOT / "examples" / "two_phase_commit.py").read_text()
DRIVER = (ROOT / "examples" / "sqlite_driver.py").read_text()


def block(page, label):
    return re.search(f"<!-- {label} -->\n```python\n(.*?)```", page, re.DOTALL)[1]


@pytest.fixture
def run(pytester, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    plugins = ["-p", "leto_sim.pytest_plugin", "-p", "no:cacheprovider"]
    return lambda *arguments: pytester.runpytest(*plugins, *arguments)


def report_of(result):
    return [line[1:].strip() for line in result.outlines if line.startswith("E ")]


def test_the_tutorial_finds_the_missing_sync_and_repeats_the_run(run, pytester):
    pytester.makepyfile(two_phase_commit=SERVICE, test_transfers=block(TUTORIAL, "the test"))

    # The first seeds only take time. A slow machine must not cut the shrinking short.
    found = run("--leto-seeds", "5..20", "--leto-shrink", "600")
    (command,) = [line for line in report_of(found) if line.startswith("rerun")]
    again = run(*shlex.split(command)[2:])

    found.stdout.fnmatch_lines(
        [
            "E*seed *: fails with ? of the storm's * faults",
            "E*coordinator  loses power",
            "E*lost        coordinator/log, at *: lost * bytes",
            "E*missing: a sync of the file, opened at two_phase_commit.py:19",
            "E*checked     no Raft nodes",
            "E*view        leto-runs/test_transfers.py-test_all_agree.html",
        ]
    )
    assert [line for line in report_of(found) if not line.startswith(("seed", "shrunk"))] == [
        line for line in report_of(again) if not line.startswith(("seed", "shrunk"))
    ]
    page = (pytester.path / "leto-runs" / "test_transfers.py-test_all_agree.html").read_text()
    document = json.loads(re.search(r'id="run"[^>]*>(.*?)</script>', page, re.DOTALL)[1])
    assert ["coordinator", "bank-a", "bank-b", "test"] == document["names"]
    assert [0, 1, "prepare 1\\n"] in [message[:3] for message in document["messages"]]


@pytest.mark.parametrize("seeds", [3, pytest.param(200, marks=pytest.mark.thorough)])
def test_the_fix_of_the_tutorial_passes(run, pytester, seeds):
    bug, fix = (
        indent(block(TUTORIAL, label), "    ")
        for label in ("examples/two_phase_commit.py", "the fix")
    )
    assert bug in SERVICE
    pytester.makepyfile(
        two_phase_commit=SERVICE.replace(bug, fix), test_transfers=block(TUTORIAL, "the test")
    )

    result = run("-rP", "--leto-seeds", str(seeds))

    result.stdout.fnmatch_lines([f"{seeds} runs passed, in * simulated s", "faults      * power*"])


@pytest.mark.thorough
def test_the_how_to_finds_a_store_that_does_not_sync(run, pytester):
    wrong = DRIVER.replace("synchronous = full", "synchronous = normal")
    pytester.makepyfile(sqlite_driver=wrong, test_driver=block(HOW_TO, "the test"))

    run().stdout.fnmatch_lines(
        [
            "E*PropertyViolated: *",
            "*seed *: fails with 1 of the storm's *",
            "*lost        n?/raft.db-wal, at *",
            "*missing: a sync of the file*",
            "*checked     3 Raft nodes, * starts, * events",
        ]
    )


@pytest.mark.thorough
def test_the_test_of_the_how_to_passes(run, pytester):
    pytester.makepyfile(sqlite_driver=DRIVER, test_driver=block(HOW_TO, "the test"))

    run("-rP").stdout.fnmatch_lines(["checked     60 Raft nodes, *"])
