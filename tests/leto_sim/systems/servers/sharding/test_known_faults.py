"""Seeds of shard-walk that show known faults of a split.

Any change of the server's messages can move a seed away from its fault. So a test that passes
unexpectedly proves no repair: its docstring says which schedule to look for.
"""

import pytest

from leto_sim.levels import level_named

pytestmark = [pytest.mark.extended, pytest.mark.thorough]


def run_shard_walk(seed):
    level = level_named("shard-walk")
    scenario = level.scenario_for_seed(seed, nodes=None, events_max=10_000, splits=False)
    level.create_run(scenario).run().raise_if_violated()


@pytest.mark.xfail(
    reason="an acknowledged change of a user can be lost if the leader of slot 0 is deposed and"
    " moves to a new shard within seconds; change no users during a split, or check ACL LIST",
    raises=AssertionError,
)
def test_a_change_of_a_user_outlasts_the_move_of_the_node_that_has_accepted_it():
    """The leader accepts a proxied ACL SETUSER, which its shard never commits.

    When it has moved, it requeues its writes in the new shard. No check stops one without a key,
    so it replies OK, and the next copy of the owner's users overwrites the change.
    """
    run_shard_walk(329042368)


@pytest.mark.xfail(
    reason="a split does not finish if the leader's log is damaged at an entry that the moving"
    " nodes lack; transfer the leadership to a node with an intact log",
    raises=AssertionError,
)
def test_a_split_finishes_although_the_leaders_log_is_damaged():
    """The leader cannot read an old entry, and only a snapshot could replace its damaged log.

    But no node takes a snapshot until the moving nodes have left, for which they need that entry.
    """
    run_shard_walk(329042595)
