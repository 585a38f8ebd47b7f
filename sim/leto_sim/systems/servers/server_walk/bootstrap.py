"""The bootstrap of a cluster of which one node is down from the start."""

from typing import Final

from leto.resp import OK
from leto_sim.systems.servers.observer import ONE_CLUSTER
from leto_sim.systems.servers.server_walk.operator import RecklessOperator
from leto_sim.systems.servers.system import ServerSystem
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

_WAIT_US: Final = SECOND // 3


def bootstrap_without_last_node(system: ServerSystem, operator: RecklessOperator) -> None:
    """Keep the last node down until RAFT FOUND WITHOUT has created the cluster.

    Do nothing unless each node's -join lists all nodes, and the others are a majority. The
    operator first names the wrong nodes: an unknown one, a majority, or one that is running.

    Raises:
        PropertyViolated: They create it unasked, although the silent node could have data.
    """
    *early_machines, late_machine = system.cluster.machines
    if not system.cluster.scenario.joins_all or len(early_machines) <= 1:
        return
    system.cluster.kill(late_machine)
    addresses = system.cluster.addresses
    for wrong_addresses in (f"{late_machine.host}:1", " ".join(addresses[1:]), addresses[1]):
        system.run_for(_WAIT_US)
        command = f"RAFT FOUND WITHOUT {wrong_addresses}"
        operator.send_expecting_rejection(early_machines[0], command)
    system.run_until(lambda: operator.has_no_pending_change, "no reply to RAFT FOUND")
    if system.leaders():
        explanation = f"a cluster is created although {late_machine.name} has never responded"
        raise PropertyViolated(ONE_CLUSTER, explanation)
    cancel = operator.send_command(
        [early_machines[0].client_address],
        (b"RAFT", b"FOUND", b"WITHOUT", late_machine.client_address.encode()),
        lambda reply: reply == OK,
        lambda _: None,
    )
    system.run_until(lambda: bool(system.leaders()), "RAFT FOUND WITHOUT creates no cluster")
    cancel()
    system.cluster.start(late_machine)
