"""The released import paths of the scenarios and faults of `leto_sim.systems.cores`."""

from leto_sim.aliases import alias_submodules

alias_submodules(
    __name__,
    {
        "faults": "faults",
        "scenario": "systems.cores.scenario",
        "disk": "systems.cores.disk",
        "network": "systems.cores.network",
    },
)
