"""The limit and the end point of a search in the comparison of tools."""

import os
import sys

import pytest

from benchmarks.speed import search, search_worker
from benchmarks.support.processes import Failure
from leto_sim.programs import world
from leto_sim.reports.notices import collectors

BEGIN = """
import json, os, sys, time
messages = open(sys.argv[1], "w", buffering=1)
print(json.dumps([os.getpid(), time.process_time()]), file=messages)
"""


def run(source):
    return search.run_worker([sys.executable, "-c", source], dict(os.environ), limit_s=0.2)


@pytest.mark.skipif(sys.platform != "linux", reason="reads the clock of another process")
@pytest.mark.parametrize(
    "work, verdict",
    [
        ("while True: pass", "limit"),
        ("time.sleep(0.5); print(json.dumps(['fails', 0]), file=messages)", "fails"),
        ("os._exit(1)", "ends early"),
    ],
)
def test_only_processor_time_uses_up_the_budget(work, verdict):
    assert verdict == run(BEGIN + work)[0]


def test_a_tool_that_cannot_start_is_an_error_and_no_miss():
    with pytest.raises(Failure, match="ModuleNotFoundError"):
        run("import no_such_tool")


def test_letos_search_ends_at_its_first_failure(request):
    request.addfinalizer(collectors.pop)
    seeds = []

    @world.test(hosts=1)
    def fail(w):
        seeds.append(w.seed)
        assert w.seed < 1

    assert "fails" == search_worker.verdict_of_leto(fail)
    assert [0, 1] == seeds
