"""The released import paths of the scenarios and faults of `leto_sim.systems.servers`."""

from leto_sim.aliases import alias_submodules

alias_submodules(
    __name__,
    {
        "faults": "faults",
        "scenario": "systems.servers.scenario",
        "disk": "systems.servers.disk",
        "network": "systems.servers.network",
        "process": "systems.servers.process",
        "sharding": "systems.servers.sharding",
        "sharding.splits": "systems.servers.sharding.splits",
        "redis_client": "systems.servers.clients.redis_client",
        "workloads": "systems.servers.clients.workloads",
    },
)
