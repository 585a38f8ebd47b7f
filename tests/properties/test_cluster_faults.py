"""Clusters, driven through fault plans that Hypothesis generates and shrinks.

Only what shapes a run is drawn: its size, its settings, at most 40 faults, the seed of
everything else. Since each message's fate is a function of that seed and of the message
alone, a fault that is taken out leaves the rest of the run as it was, and so a failure
shrinks to the few faults that matter.
"""

import attrs
import pytest
from hypothesis import HealthCheck, find, given, note, settings

from leto.raft import Config
from leto_sim.reports.text import render
from leto_sim.strategies import DURATION_US, plans, scenarios
from leto_sim.systems.cores.level import LEVEL
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.time import MS

pytestmark = pytest.mark.smoke

QUIET = Scenario(
    seed=1,
    events_max=200,
    duration_us=DURATION_US,
    config=Config(
        election_timeout_min_us=200 * MS,
        election_timeout_max_us=300 * MS,
        heartbeat_interval_us=100 * MS,
    ),
    habits=ClientProfile(clients=1, thinking_us=1_000 * MS),
)


@settings(
    max_examples=settings().max_examples // 10,  # each is a run of a cluster
    suppress_health_check=[HealthCheck.too_slow],
)
@given(scenarios())
def test_every_property_holds_whatever_the_faults(scenario):
    result = LEVEL.create_run(scenario, traced=True).run()

    note(render(result, "the scenario above"))
    assert None is result.violation


@pytest.mark.thorough
def test_a_failure_shrinks_to_the_faults_that_matter():
    """If a second election were a failure: of up to 40 faults, one is left."""

    def elects_twice(plan):
        # After the first election: an earlier fault could decide which node a later one hits.
        later = tuple(attrs.evolve(one, at_us=one.at_us + 400 * MS) for one in plan)
        run = LEVEL.create_run(attrs.evolve(QUIET, plan=later)).system
        run.run_fault_phase()
        return run.cluster.checker_set.elections > 1

    plan = find(plans(), elects_twice, settings=settings(database=None, derandomize=True))

    assert 1 == len(plan)
