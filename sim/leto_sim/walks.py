"""The released import paths of `leto_sim.runs.walk` and `leto_sim.runs.walk_scenario`."""

from leto_sim.aliases import alias_submodules

alias_submodules(__name__, {"walk": "runs.walk", "scenario": "runs.walk_scenario"})
