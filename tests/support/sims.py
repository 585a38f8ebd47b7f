"""Small simulated clusters for tests, of cores or of whole servers, and no plan of faults."""

import attrs

from leto.raft import Config
from leto_sim.systems.cores.cluster import CoreCluster
from leto_sim.systems.cores.disk import DiskSpeed
from leto_sim.systems.cores.network import NetworkConditions
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.systems.servers.cluster import ServerCluster
from leto_sim.systems.servers.operator import ServerOperator, is_acknowledged
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.time import MS

QUICK = Config(
    election_timeout_min_us=100 * MS,
    election_timeout_max_us=200 * MS,
    heartbeat_interval_us=20 * MS,
)
QUIET = Scenario(
    seed=1,
    config=QUICK,
    weather=NetworkConditions(delay_least_us=MS, delay_tail_us=0),
    disk=DiskSpeed(sync_least_us=MS, sync_tail_us=0),
    habits=ClientProfile(thinking_us=10 * MS, patience_us=500 * MS),
)
PATIENCE_US = 5_000 * MS


def cluster_of(nodes, *, tells_deaths=False):
    return CoreCluster(attrs.evolve(QUIET, nodes=nodes, tells_deaths=tells_deaths))


def pass_time(cluster, for_us):
    scheduler = cluster.scheduler
    until = scheduler.now + for_us
    while scheduler.queue and scheduler.queue[0][0] < until:
        scheduler.step()


def wait(cluster, until):
    """Lets time pass until then; it must not take long."""
    give_up_at = cluster.scheduler.now + PATIENCE_US
    while not until():
        assert cluster.scheduler.now < give_up_at, "it does not come to that"
        cluster.scheduler.step()


def elect(cluster):
    """Waits for a leader that has committed an entry of its term."""
    wait(cluster, lambda: cluster.leader is not None and cluster.leader.status.is_ready)
    return cluster.leader


class Servers:
    """Whole servers, one unless told, that have formed their cluster."""

    def __init__(self, *parts, nodes=1, **scenario):
        self.cluster = ServerCluster(ServerScenario(seed=1, nodes=nodes, **scenario), *parts)
        self.run_until(lambda: self.cluster.is_fully_formed)

    @property
    def machine(self):
        return self.cluster.machines[0]

    def run_until(self, is_reached):
        while not is_reached():
            assert self.cluster.scheduler.now < 60_000 * MS, "it does not come to that"
            self.cluster.scheduler.step()

    def execute(self, *words):
        heard = []
        operator = ServerOperator(self.cluster)
        operator.send_command(self.cluster.addresses, words, is_acknowledged, heard.append)
        self.run_until(lambda: bool(heard))
