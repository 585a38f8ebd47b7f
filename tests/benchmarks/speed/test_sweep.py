"""The sweep's arithmetic, and a tiny run on real servers."""

import re
import shutil

import pytest

from benchmarks.speed import sweep
from benchmarks.speed.sweep_cases import CASES, DATABASES, RUSH, Case
from benchmarks.support.processes import Failure
from benchmarks.support.report import REDIS

needs_redis = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")


def measure(folder, only):
    return sweep.Benchmark(
        parent=folder,
        installations={"Leto": None},
        round_count=1,
        run_s=0,
        selection=re.compile(only),
    ).measure()


def test_the_median_is_that_of_paired_rounds_and_leaves_out_the_rush():
    times_us = {
        "GET": {"Leto": [2, 9, 4], REDIS: [1, 3, 4]},  # ratios of 2, 3 and 1
        "SET": {"Leto": [4, 4, 4], REDIS: [1, 1, 1]},
        RUSH: {"Leto": [50, 50, 50], REDIS: [1, 1, 1]},
    }

    lines = sweep.Sweep(
        installations=["Leto"], times_us=times_us, database_ratios={}, elections=[]
    ).lines()

    assert "| GET | 3.0 | 4.0 | 2.00 (1.00 to 3.00) |" in lines
    assert "- median of 2 cases: 3.00 times redis-server" in lines
    assert "- worst case, SET: 4.00 times redis-server" in lines


@needs_redis
def test_each_kind_of_case_is_measured(tmp_path):
    labels = ["GET", "PUBLISH to 1", "GET at a follower", "connect, PING"]

    result = measure(tmp_path, f"^({'|'.join([*labels, DATABASES])})$")

    assert labels == list(result.times_us)
    assert all(result.ratios(label, "Leto")[0] > 0 for label in labels)
    assert result.database_ratios["Leto"][0] > 0


@needs_redis
def test_an_error_inside_a_reply_is_not_timed_as_a_success(tmp_path, monkeypatch):
    monkeypatch.setitem(CASES, "wrong", Case(["MULTI", "INCR a", "EXEC"], ["SET a text"]))

    with pytest.raises(Failure, match="wrong: -ERR value is not an integer"):
        measure(tmp_path, "^wrong$")
