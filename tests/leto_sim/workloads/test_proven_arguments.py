"""Arguments that have changed the state are tried again."""

from random import Random

from leto.replicated import Machine, command
from leto_sim.workloads.exploration.arguments import ArgumentGenerator, Arguments
from leto_sim.workloads.exploration.scratch import Scratch
from leto_sim.workloads.random_calls import draw_calls


class Gauge(Machine):
    level: int = 0

    @command
    def set(self, level: int) -> None:
        self.level = level


def test_the_newest_100_successes_replace_the_older_ones():
    scratch, rng = Scratch(Gauge), Random(0)
    calls = draw_calls(scratch.table, rng, 1)
    generator = ArgumentGenerator(scratch.table, calls, rng, {"set": [("level",)]})
    for level in range(1_000, 1_250):
        generator.reward("set", Arguments({"level": level}), 1.0)

    levels = {generator.draw("set", scratch).literals["level"] for _ in range(100)}

    assert levels.isdisjoint(range(1_000, 1_150))
    assert not levels.isdisjoint(range(1_200, 1_250))
