"""A seed gives one run, in every process and whatever strings hash to."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from leto_sim.levels import level_named, run_seed

SEED, EVENTS = 5, 300
PROGRAM = f"""
import sys
from leto_sim.levels import level_named, run_seed
print(run_seed(level_named(sys.argv[1]), {SEED}, nodes=3, events_max={EVENTS}).digest)
"""


# For whole servers, `tests/tools/native/test_sources.py` compares two processes, too.
@pytest.mark.parametrize("level", ["node", pytest.param("server", marks=pytest.mark.thorough)])
def test_a_seed_gives_one_run_whatever_strings_hash_to(level):
    here = run_seed(level_named(level), SEED, nodes=3, events_max=EVENTS).digest

    elsewhere = subprocess.run(
        [sys.executable, "-c", PROGRAM, level],
        env=os.environ | {"PYTHONHASHSEED": "4294967295"},  # here it is any other
        cwd=Path(__file__).parents[2],
        capture_output=True,
        check=True,
        text=True,
    ).stdout.strip()

    assert here == elsewhere
