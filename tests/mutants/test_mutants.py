"""The planted bugs that die soon; `leto-sim mutants` hunts all of them.

Nothing is hunted here for longer than a few seeds: enough to notice that the world or a
checker has lost its teeth.
"""

from pathlib import Path

import pytest

from leto_sim.search.mutants.catalog import read_catalog
from leto_sim.search.mutants.runner import run_mutant

pytestmark = pytest.mark.smoke

COLLECTION = read_catalog(Path(__file__).parent)
SOON = {"commit_index_falls", "follower_reads_by_itself", "leader_counts_itself_before_durable"}
SEEDS_MAX = 100


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "bug", [bug for bug in COLLECTION.mutants if bug.name in SOON], ids=lambda bug: bug.name
)
def test_planted_bug_violates_a_property(bug):
    outcome = run_mutant(COLLECTION, bug, seeds=SEEDS_MAX)

    assert outcome.is_expected, outcome


def test_the_bugs_hunted_here_exist():
    assert set() == SOON - {bug.name for bug in COLLECTION.mutants}
