"""Which planted bugs a release searches for."""

from pathlib import Path

from leto_sim.search.mutants.catalog import read_catalog
from tools.release.planted_bugs import choose

BUGS = read_catalog(Path(__file__).parents[2] / "mutants").mutants
LEVEL_OF = {bug.name: bug.level.name for bug in BUGS}
NEW = "commit_index_falls"


def test_a_new_bug_is_chosen_although_no_level_has_changed():
    added = [f"tests/mutants/{NEW}.toml"]

    assert [NEW] == choose(BUGS, added, [*added, "leto/raft/node.py"], seed="a")


def test_the_sample_has_only_bugs_of_the_levels_that_have_changed():
    chosen = choose(BUGS, [], ["sim/leto_sim/adapter_walks/sqlite_walk.py"], seed="a")

    assert {"archive-walk", "sqlite-walk"} == set(map(LEVEL_OF.get, chosen))


def test_each_commit_draws_forty_other_bugs_beside_the_new_ones():
    added, changed = [f"tests/mutants/{NEW}.toml"], ["sim/leto_sim/runs/walk.py"]

    first, second = (set(choose(BUGS, added, changed, seed)) for seed in "ab")

    assert 41 == len(first) == len(second)
    assert NEW in first & second
    assert first != second
