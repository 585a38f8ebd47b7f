"""The scenario files that Leto 0.3 has written still run.

`scenarios-0.3/` is never written again. It has one scenario of each level, with a shortened plan.
Each line of its `actions.txt` has a walk's name, and then the names of all its actions.
"""

from pathlib import Path

import pytest

from leto_sim.levels import level_named, run_scenario
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.scenario_files import read_scenario

FILES = Path(__file__).parent / "scenarios-0.3"

pytestmark = pytest.mark.filterwarnings("ignore::leto_sim.runs.limits.ConstantsAreCompiled")


@pytest.mark.parametrize("path", sorted(FILES.glob("*.toml")), ids=lambda path: path.stem)
def test_a_scenario_runs_and_passes(path):
    saved = read_scenario(path.read_text(encoding="utf-8"))

    result = run_scenario(level_named(saved.level), saved.scenario)

    assert None is result.violation
    assert result.events > 0


def test_every_action_keeps_its_name():
    for level, *actions in map(str.split, (FILES / "actions.txt").read_text().splitlines()):
        plan = tuple(Step(action, seed=0) for action in actions)

        level_named(level).validate(WalkScenario(level=level, seed=0, plan=plan))
