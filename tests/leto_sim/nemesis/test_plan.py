"""Plans of faults, drawn from a seed."""

from typing import get_args

import pytest

from leto_sim import faults as f
from leto_sim.nemesis.plan import PlanBounds, draw_interruptions, draw_plan, draw_server_plan
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND

STAGE = PlanBounds(nodes=5, election_timeout_us=SECOND // 5, duration_us=20 * SECOND, clients=2)


def drawn(draw, seeds=40, stage=STAGE):
    return [each for seed in range(seeds) for each in draw(stream(seed, "plan"), stage)]


@pytest.mark.extended
@pytest.mark.parametrize("draw,faults", [(draw_plan, f.Fault), (draw_server_plan, f.ServerFault)])
def test_every_kind_of_fault_strikes_in_some_seed(draw, faults):
    missing = set(get_args(faults)) - {type(planned.fault) for planned in drawn(draw)}

    # Servers join as part of `IsolateLeaderWithJoiner`, only walks corrupt silently, and for a core
    # a power cut is the same as `Kill`.
    undrawn = {f.AddNode, f.RequestInvalidChange, f.CorruptKey, f.CorruptResults}
    undrawn |= {f.SlowDisk, f.ThrottleLinks}  # likewise only in walks
    assert missing <= undrawn | ({f.CutPower, f.CutAllPower} if draw is draw_plan else set())


@pytest.mark.parametrize("draw", [draw_plan, draw_server_plan, draw_interruptions])
def test_a_seed_is_one_plan_in_the_order_of_time(draw):
    plan = draw(stream(7, "plan"), STAGE)

    assert plan == draw(stream(7, "plan"), STAGE) != draw(stream(8, "plan"), STAGE)
    assert sorted(planned.at_us for planned in plan) == [planned.at_us for planned in plan]
