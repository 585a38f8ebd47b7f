"""The pytest plugin of `make quick`, which leaves out the tests that are known to be slow.

A new or renamed test is not in the list, so it runs until `make slow-tests` has measured it.
"""

import time
from collections import defaultdict
from pathlib import Path
from statistics import mean

import pytest

SLOW_TESTS = Path(__file__).parents[1] / "slow_tests.txt"
SECONDS_MAX = 0.1  # processor time; for a parametrized test, the mean of its cases
HEADER = "# The tests that `make quick` leaves out. `make slow-tests` generates this file."


def pytest_addoption(parser):
    parser.addoption("--list-slow", action="store_true", help=f"rewrite {SLOW_TESTS.name}")


def pytest_configure(config):
    config.pluginmanager.register(Stopwatch() if config.getoption("--list-slow") else Filter())


def function_of(item):
    return item.nodeid.partition("[")[0].partition("@")[0]  # xdist appends "@group"


class Filter:
    def pytest_collection_modifyitems(self, config, items):
        slow = set(SLOW_TESTS.read_text(encoding="utf-8").splitlines())
        config.hook.pytest_deselected(items=[item for item in items if function_of(item) in slow])
        items[:] = [item for item in items if function_of(item) not in slow]


class Stopwatch:
    def __init__(self):
        self.seconds = defaultdict(list)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        started = time.process_time()
        result = yield
        self.seconds[function_of(item)].append(time.process_time() - started)
        return result

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus == pytest.ExitCode.OK:
            slow = sorted(name for name, times in self.seconds.items() if mean(times) > SECONDS_MAX)
            SLOW_TESTS.write_text("\n".join([HEADER, *slow, ""]), encoding="utf-8")
