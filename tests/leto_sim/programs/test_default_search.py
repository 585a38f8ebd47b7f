"""How many seeds a test gets, what its pass says, and whether its failure can be repeated."""

import asyncio
import shlex
import time

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from leto_sim.programs import runner, world
from leto_sim.reports.notices import collectors

pytestmark = pytest.mark.extended


def count_runs(test, **options):
    seeds = []
    world.test(hosts=1, **options)(lambda w: (seeds.append(w.seed), test(w)))()
    return len(seeds)


def test_a_cheap_test_gets_100_seeds_unless_it_names_a_number():
    assert 100 == count_runs(lambda _: None)
    assert 21 == count_runs(lambda _: None, seeds=21)


def test_an_explicit_example_keeps_20_seeds():
    seeds = []

    @settings(phases=[Phase.explicit])
    @example(number=1)
    @given(number=st.integers())
    @world.test(hosts=1)
    def test(w, number):
        seeds.append(w.seed)

    test(None)

    assert 20 == len(seeds)


def test_a_test_with_many_events_gets_20_seeds(monkeypatch):
    monkeypatch.setattr(runner, "WORK_MAX", runner.WORK_MAX // 10)

    assert 20 == count_runs(lambda _: [time.sleep(1) for _ in range(500)])


def test_a_test_with_large_imports_gets_20_seeds(tmp_path, monkeypatch):
    (tmp_path / "many_names.py").write_text("".join(f"n{n} = 0\n" for n in range(6_000)))
    monkeypatch.syspath_prepend(tmp_path)

    assert 20 == count_runs(lambda w: w.hosts[0].run(lambda: __import__("many_names").n0))


def test_a_test_with_many_fresh_fixtures_gets_20_seeds(pytester):
    pytester.makepyfile("""
from leto_sim.programs import world

@world.test(hosts=1, fresh_fixtures=True)
def test(w, tmp_path, monkeypatch, caplog, recwarn): ...
""")

    result = pytester.runpytest("-rP", "-p", "leto_sim.pytest_plugin")

    result.stdout.fnmatch_lines(["20 runs passed*"])


async def wait(seconds):
    await asyncio.sleep(seconds)


async def in_a_fixed_order(seed):
    await asyncio.gather(wait(1), wait(2))


async def in_a_varying_order(seed):
    await asyncio.gather(wait(1), wait(2 * seed))


async def one_after_the_other(seed):
    await asyncio.create_task(wait(1))
    await asyncio.wait_for(wait(1), 2)


@pytest.mark.parametrize("main", [in_a_fixed_order, in_a_varying_order, one_after_the_other])
def test_a_notice_says_that_concurrent_tasks_always_had_the_same_order(main):
    world.test(hosts=1, seeds=3)(lambda w: w.hosts[0].run(main, w.seed))()

    assert (main is in_a_fixed_order) == ("check_class" in str(collectors[-1].popitem()))


CACHING_PACKAGE = """
import threading

used = []

def count(totals, is_warm):
    old = totals[0]
    totals[0] = old + 1 if is_warm else 2

def count_twice():
    totals = [0]
    threads = [threading.Thread(target=count, args=(totals, bool(used))) for _ in range(2)]
    used[:] = [True]
    [*map(threading.Thread.start, threads), *map(threading.Thread.join, threads)]
    return totals[0]
"""


def test_a_new_process_repeats_a_failure_that_needs_the_filled_cache_of_a_package(pytester):
    (pytester.mkdir("site-packages") / "caching.py").write_text(CACHING_PACKAGE)
    pytester.makeini("[pytest]\npythonpath = site-packages\naddopts = -p leto_sim.pytest_plugin")
    pytester.makepyfile("""
import caching
from leto_sim.programs import world

@world.test(hosts=1, shared_packages=["caching"])
def test(w):
    assert w.hosts[0].run(caching.count_twice) == 2
""")
    line = next(line for line in pytester.runpytest().outlines if " rerun " in line)

    again = pytester.runpytest_subprocess(*shlex.split(line.partition("pytest")[2]))

    again.assert_outcomes(failed=1)
