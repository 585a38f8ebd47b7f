"""Servers that were started by mistake at the peer address of a member that is down.

Such a *stray* server has an empty directory and a wrong command line. Either it creates a cluster
of its own, or it tries in vain to join. The members must neither admit it nor obey it, so all the
usual rules still hold. It has a client port of its own, where the walk's clients do not find it.
"""

from random import Random
from typing import Final

from leto.server import Settings, WriteMode
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine

_CLIENT_PORT: Final = 5380
_WRONG_SECRET: Final = "another secret"  # noqa: S105 - only simulated servers use it


def draw_stray_settings(rng: Random, cluster: ServerCluster, machine: ServerMachine) -> Settings:
    """Draw the settings of a stray server on `machine`, with a wrong -join or a wrong secret."""
    scenario, own_address = cluster.scenario, f"{machine.host}:{_CLIENT_PORT}"
    peer_addresses = [member_machine.peer_address for member_machine in cluster.machines]
    join, secret = rng.choice(
        (
            *[(None, scenario.secret)] * 4,
            (None, _WRONG_SECRET),
            (",".join(cluster.addresses), _WRONG_SECRET),
            (",".join(peer_addresses), scenario.secret),
            (own_address, scenario.secret),
        )
    )
    return Settings(
        name="stray",
        listen=own_address,
        peer_bind=machine.peer_address,
        join=join,
        limits=scenario.limits,
        raft=scenario.config,
        secret=secret,
        protected_mode=False,
        writes=WriteMode.REFUSE,
    )
