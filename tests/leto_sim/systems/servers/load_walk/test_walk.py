"""The load walk's overload is real, and its rules notice bad service."""

import pytest

from leto_sim import faults
from leto_sim.levels import level_named, run_seed
from leto_sim.runs.limits import is_compiled, replaced_constants
from leto_sim.runs.walk_scenario import Limit, WalkScenario
from leto_sim.systems.servers.load_walk.limits import WORK_PER_STEP
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

pytestmark = pytest.mark.skipif(is_compiled(), reason="compiled constants cannot be replaced")


@pytest.fixture
def start_walk():
    def start(seed):
        scenario = WalkScenario(seed=seed, nodes=3, events_max=10_000, limits=limits, plan=())
        walk = level_named("load-walk").create_run(scenario)
        walk.start()
        return walk

    limits = (Limit("WORK_PER_STEP", WORK_PER_STEP),)
    with replaced_constants({"WORK_PER_STEP": WORK_PER_STEP}):
        yield start


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(4))
def test_slow_writes_overload_the_leader_whichever_database_the_workload_uses(start_walk, seed):
    walk = start_walk(seed)
    (leader,) = walk.system.leaders()

    walk._load.begin_overload()
    walk._load.send_slow_writes(leader, 3 * SECOND, until=0)
    walk.system.run_for(2 * SECOND)

    assert leader.incarnation.server.status.admission.overload.is_overloaded


def test_an_outage_without_an_impaired_node_is_reported(start_walk):
    walk = start_walk(0)

    walk.system.nemesis.log_and_inject(faults.Pause(faults.LEADER, 5 * SECOND))

    with pytest.raises(PropertyViolated, match="has waited for"):
        walk.system.run_for(5 * SECOND)


@pytest.mark.extended
@pytest.mark.parametrize("seed", [95, 159], ids=["stalled disk", "slow processor"])
def test_a_shard_keeps_its_rate_beside_a_sick_one(seed):
    level = level_named("load-walk")
    assert ["sicken_shard"] == [step.action for step in level.draw(seed).plan]

    result = run_seed(level, seed, nodes=None, events_max=10_000)

    assert result.violation is None


@pytest.mark.extended
def test_the_election_after_a_leader_with_slow_links_is_not_blamed_on_a_follower():
    level, seed = level_named("load-walk"), 336660371
    assert ["sicken_leader"] == [step.action for step in level.draw(seed).plan]

    assert run_seed(level, seed, nodes=None, events_max=10_000).violation is None


@pytest.mark.extended
def test_slow_transactions_at_a_follower_wait_only_for_each_other():
    result = run_seed(level_named("load-walk"), 336660125, nodes=None, events_max=10_000)

    assert result.violation is None
