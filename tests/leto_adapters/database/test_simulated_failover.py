"""A failover leaves the write lock with the healthy host that has it."""

import random
import time

import pytest

from leto.raft.actions import RoleName
from leto_sim.hosts import HostWorld
from tests.leto_adapters.database.test_simulated import default_hosting
from tests.leto_adapters.database.test_simulated_groups import wait_until
from tests.leto_adapters.database.test_simulated_sick_host import Client

__all__ = ["default_hosting"]

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    "seed",
    [*range(3), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(3, 40))],
)
def test_no_transaction_of_a_healthy_host_fails_when_the_leader_dies(seed):
    def test(w):
        clients = {host.name: Client() for host in w.hosts}
        for host in w.hosts:
            host.start(lambda client=clients[host.name]: client.run())
        wait_until(lambda: all(each.successes for each in clients.values()), "no start")
        [leader] = [node.name for node in w.raft.nodes if node.status.role is RoleName.LEADER]
        clients.pop(leader).only_reads = True
        for client in clients.values():  # so that one has the lock, and the other waits
            client.work_s, client.pause_s = random.uniform(0.6, 1), 0
            client.errors.clear()
        time.sleep(1 + random.random())

        next(host for host in w.hosts if host.name == leader).kill()
        successes = sum(client.successes for client in clients.values())
        time.sleep(5)

        assert [] == [error for client in clients.values() for error in client.errors]
        assert sum(client.successes for client in clients.values()) >= successes + 3

    HostWorld(3, seed=seed, stalls=False, long_delays=False).run(test)
