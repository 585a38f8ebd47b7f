"""The compiled build behaves exactly as plain Python does, in simulated runs of every level.

The build rewrites the source, replaces the request parser and patches mypyc's output. A run's
digest covers its events, which for servers include every byte that they send or store.
"""

import os
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

import leto
from leto_sim.levels import ALL_LEVELS
from leto_sim.runs.limits import is_compiled

pytestmark = pytest.mark.skipif(not is_compiled(), reason="`make thorough-compiled` runs this")

INSTALLED = Path(leto.__file__).parents[1]
SEED_COUNT = 10
# Compiled constants cannot be replaced, so the walks keep only their other limits.
PROGRAM = f"""
import sys
import attrs
from leto_sim.levels import WALKS, level_named
from leto_sim.runs.limits import is_compiled

print("compiled" if is_compiled() else "plain")
level = level_named(sys.argv[1])
for seed in range({SEED_COUNT}):
    scenario = level.scenario_for_seed(seed, nodes=None, events_max=3_000, splits=seed == 0)
    if level.name in WALKS:
        limits = [limit for limit in scenario.limits if limit.name not in scenario.constants]
        scenario = attrs.evolve(scenario, limits=tuple(limits))
    result = level.create_run(scenario).run()
    print(seed, result.events, result.digest, result.violation)
"""


@pytest.fixture(scope="module")
def plain_copy(tmp_path_factory):
    """A folder with the installed packages, but without their compiled modules."""
    folder = tmp_path_factory.mktemp("plain")
    ignore = shutil.ignore_patterns(f"*{EXTENSION_SUFFIXES[0]}")
    for package in ("leto", "leto_sim", "leto_adapters"):
        shutil.copytree(INSTALLED / package, folder / package, ignore=ignore)
    for metadata in INSTALLED.glob("leto_raft-*.dist-info"):  # its name has the version
        shutil.copytree(metadata, folder / metadata.name)
    return folder


def run_seeds(level, folder):
    """Return which build `folder` holds, and a line with the outcome of each seed."""
    build, *outcomes = subprocess.check_output(
        [sys.executable, "-c", PROGRAM, level],
        env=os.environ | {"PYTHONPATH": str(folder)},
        cwd=folder,
        text=True,
    ).splitlines()
    return build, outcomes


@pytest.mark.timeout(600)
@pytest.mark.parametrize("level", ALL_LEVELS)
def test_a_seed_gives_the_same_run_in_both_builds(level, plain_copy):
    build, expected = run_seeds(level, plain_copy)

    assert ("plain", SEED_COUNT) == (build, len(expected))
    assert ("compiled", expected) == run_seeds(level, INSTALLED)
