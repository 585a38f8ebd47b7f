"""Seeds that no run has had before: each commit draws its own, by its hash.

The tests are the same in every process, and when they are run again on the same commit.
"""

import random
import shutil
import subprocess
from pathlib import Path

import pytest

from leto_sim.levels import level_named, run_seed

HERE = Path(__file__).parent
EVENTS = 500
COUNTS = {"node": 20, "server": 1}


def drawn():
    """A level and a seed each."""
    commit = b""  # of a source that has left its repository
    if shutil.which("git"):
        command = ["git", "rev-parse", "HEAD"]
        commit = subprocess.run(command, cwd=HERE, capture_output=True, check=False).stdout
    dice = random.Random(commit)
    return [(level, dice.randrange(10**9)) for level, count in COUNTS.items() for _ in range(count)]


@pytest.mark.parametrize("level,seed", drawn())
def test_every_property_holds_in_a_seed_of_this_commit(level, seed):
    result = run_seed(level_named(level), seed, nodes=None, events_max=EVENTS)

    again = f"leto-sim run --level {level} --seed {seed} --events {EVENTS}"
    assert None is result.violation, again
