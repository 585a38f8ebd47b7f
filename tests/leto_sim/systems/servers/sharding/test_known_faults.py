"""A seed of shard-walk that shows a known fault of a split.

Any change of the server's messages can move a seed away from its fault. So if the test passes
unexpectedly, that proves no repair: its docstring says which schedule to look for.
"""

import pytest

from leto_sim.levels import level_named

pytestmark = [pytest.mark.extended, pytest.mark.thorough]


@pytest.mark.xfail(
    reason="a split does not finish if the leader's log is damaged at an entry that the moving"
    " nodes lack; transfer the leadership to a node with an intact log",
    raises=AssertionError,
)
def test_a_split_finishes_although_the_leaders_log_is_damaged():
    """The leader cannot read an old entry, and only a snapshot could replace its damaged log.

    But no node takes a snapshot until the moving nodes have left, for which they need that entry.
    """
    level = level_named("shard-walk")
    scenario = level.scenario_for_seed(329042595, nodes=None, events_max=10_000, splits=False)

    level.create_run(scenario).run().raise_if_violated()
