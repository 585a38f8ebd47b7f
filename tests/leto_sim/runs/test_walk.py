"""The frame of all walks, tested with a toy walk that has a known bug."""

import pytest

from leto.sessions import table
from leto_sim import levels
from leto_sim.command_line import main
from leto_sim.runs import limits
from leto_sim.runs.run import NO_EXCEPTION
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Limit, Step, WalkScenario
from leto_sim.scenario_files import InvalidScenarioFile, read_scenario
from leto_sim.search.scenarios import ScenarioTest
from leto_sim.search.shrinking import Budget, shrink

pytestmark = pytest.mark.filterwarnings("ignore::leto_sim.runs.limits.ConstantsAreCompiled")


class StackWalk(Walk):
    """A stack that overflows at its capacity."""

    level = "stack-walk"
    limit_choices = {"capacity": (3,), "unused": (1,), "SESSIONS_MAX": (2,)}  # noqa: RUF012
    size = 0

    @action(share=1, weight=5)
    def push(self, _rng):
        self.size += 1
        self.journal.log_event("push")
        if self.size == self.scenario.option("capacity", 1000):
            raise OverflowError("full")

    @action()
    def pop(self, _rng):
        self.size = max(self.size - 1, 0)
        self.journal.log_event("pop")


STACK = StackWalk.as_level()


def draw(seed):
    return STACK.scenario_for_seed(seed, nodes=None, events_max=1000)


@pytest.fixture
def _stack_is_a_level(monkeypatch):
    monkeypatch.setitem(levels.ALL_LEVELS, "stack-walk", "builtins:StackWalk")
    monkeypatch.setattr("builtins.StackWalk", StackWalk, raising=False)


def test_some_seeds_lack_an_action():
    kinds = {frozenset(step.action for step in draw(seed).plan) for seed in range(20)}

    assert kinds == {frozenset({"push"}), frozenset({"push", "pop"})}


def test_an_exception_is_a_violation_that_shrinks_to_its_cause():
    test = ScenarioTest(STACK)
    failed = test.run(draw(1))

    shrunk = shrink(test, failed, Budget(1000)).smallest.case

    assert failed.signature == NO_EXCEPTION
    assert [step.action for step in shrunk.plan] == ["push"] * 3
    assert shrunk.limits == (Limit("capacity", 3),)


@pytest.mark.skipif(limits.is_compiled(), reason="compiled constants cannot be replaced")
def test_constants_are_replaced_only_during_the_walk():
    seen, usual = [], table.SESSIONS_MAX

    class Peek(StackWalk):
        def finish(self):
            seen.append(table.SESSIONS_MAX)

    Peek.as_level().create_run(WalkScenario(seed=0, limits=(Limit("SESSIONS_MAX", 2),))).run()

    assert (seen, table.SESSIONS_MAX) == ([2], usual)


def test_the_compiled_build_warns_and_keeps_its_constants(monkeypatch):
    monkeypatch.setattr(limits, "is_compiled", lambda: True)

    with pytest.warns(limits.ConstantsAreCompiled), limits.replaced_constants({"SESSIONS_MAX": 2}):
        assert table.SESSIONS_MAX > 2


@pytest.mark.usefixtures("_stack_is_a_level")
def test_a_failure_prints_the_commands_that_replay_and_shrink_it(capsys, tmp_path):
    assert main(["run", "--level", "stack-walk", "--seed", "1"]) == 1
    lines = capsys.readouterr().out.splitlines()
    commands = {line.split()[0]: line.split()[2:] for line in lines if " leto-sim " in line}
    file = tmp_path / "small.toml"

    assert main(commands["replay"]) == 1
    assert main([*commands["view"], "--output", str(tmp_path / "page.html")]) == 1
    assert main([*commands["shrink"], "--output", str(file)]) == 1
    assert main(["replay", str(file)]) == 1
    assert read_scenario(file.read_text()).scenario.plan[0].action == "push"


@pytest.mark.parametrize(
    "line, message",
    [
        ('plan = [{ action = "run", seed = 1 }]', "unknown action run"),
        ('limits = [{ name = "NO_SUCH_CONSTANT", value = 1 }]', "no such limit: NO_SUCH"),
    ],
)
def test_a_file_with_an_unknown_name_is_rejected(line, message):
    with pytest.raises(InvalidScenarioFile, match=message):
        read_scenario(f'format = 1\nlevel = "raft-walk"\n[scenario]\nseed = 1\n{line}')


def test_steps_end_at_the_event_limit():
    scenario = WalkScenario(seed=0, events_max=2, plan=(Step("push", 0),) * 5)

    assert STACK.create_run(scenario).run().events == 2
