"""The recorded cases of `kv-walk` agree with Leto, and a difference is noticed."""

from random import Random

import pytest

from leto.kv.lua import Sandbox
from leto_sim.walks.kv.case_replay import replay_case
from leto_sim.walks.kv.cases import Outcome, load_cases, parse_case
from leto_sim.world.result import PropertyViolated


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(8))
def test_every_case_has_the_outcome_that_redis_had(seed):
    rng, sandbox = Random(seed), Sandbox()

    for line in load_cases():
        replay_case(*parse_case(line), sandbox, rng)


@pytest.mark.parametrize("part", Outcome._fields)
def test_each_part_of_an_outcome_is_compared(part):
    case, outcome = parse_case(next(line for line in load_cases() if line.startswith("LPUSH")))

    with pytest.raises(PropertyViolated, match="but in Redis"):
        replay_case(case, outcome._replace(**{part: "other"}), Sandbox(), Random(1))
