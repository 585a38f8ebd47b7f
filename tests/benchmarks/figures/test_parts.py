"""The parts of `make figures`, and how a run continues after a failure or an interruption."""

import json
import sys
from importlib import import_module
from pathlib import Path
from subprocess import CompletedProcess

import attrs
import pytest

from benchmarks.figures import installation
from benchmarks.figures.__main__ import measure_missing_parts
from benchmarks.figures.parts import COMMANDS, DATABASE_CASES, Part, SavedResults, list_parts
from benchmarks.speed import database_peers, workloads
from benchmarks.support import report
from benchmarks.support.processes import Failure

PARTS = [Part(f"speed.{name}", []) for name in ("first", "second", "third")]
SUCCESS = json.dumps({"violations": []})


@pytest.mark.parametrize("is_trial", [False, True])
def test_each_benchmark_accepts_the_arguments_of_its_part(is_trial, monkeypatch):
    class Started(Exception):
        pass

    def start(seconds):
        raise Started

    monkeypatch.setattr(report, "time_limit", start)

    for part in list_parts(Path("compiled"), Path("plain"), is_trial=is_trial):
        monkeypatch.setattr(sys, "argv", [part.name, "--json", *part.arguments])
        with pytest.raises(Started):
            import_module(f"benchmarks.{part.module}").main()


def test_the_published_cases_exist():
    commands = workloads.COMMON_COMMANDS | workloads.SCRIPTS | workloads.ONE_CLIENT

    assert COMMANDS.keys() <= {*commands, *workloads.WITH_LEASES}
    assert DATABASE_CASES.keys() <= {*database_peers.cases(1, 0), *database_peers.cases(1, 2)}


@attrs.define
class FakeWheel:
    """`second` is that part's output, or the exception that interrupts it."""

    second: str | BaseException = SUCCESS
    measured: list[str] = attrs.Factory(list)

    def run(self, module, arguments):
        self.measured.append(module.rpartition(".")[2])
        output = self.second if module.endswith("second") else SUCCESS
        if isinstance(output, BaseException):
            raise output
        return CompletedProcess(module, 0, output)


@pytest.fixture
def saved(tmp_path, monkeypatch):
    monkeypatch.setattr(installation, "current_commit", lambda: "0123abcd")
    return SavedResults(tmp_path, {"peers": {"etcd": "3.4"}})


@pytest.mark.parametrize(
    "second, error, remaining",
    [
        (KeyboardInterrupt(), KeyboardInterrupt, ["second", "third"]),
        ("", Failure, ["second"]),
        (json.dumps({"violations": ["a write is lost"]}), Failure, ["second"]),
    ],
)
def test_the_next_run_measures_only_what_is_missing(saved, second, error, remaining):
    with pytest.raises(error):
        measure_missing_parts(FakeWheel(second), PARTS, saved, None)

    measurements = measure_missing_parts(wheel := FakeWheel(), PARTS, saved, None)

    assert remaining == wheel.measured
    assert ["first", "second", "third"] == list(measurements)


def test_a_saved_result_does_not_count_for_other_arguments_or_peers(saved):
    measure_missing_parts(FakeWheel(), PARTS, saved, None)

    assert saved.load(PARTS[0]) is not None
    assert saved.load(attrs.evolve(PARTS[0], arguments=["a_new_bug"])) is None
    assert attrs.evolve(saved, conditions={"peers": {"etcd": "3.6"}}).load(PARTS[0]) is None
