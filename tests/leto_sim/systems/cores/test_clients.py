"""Clients do their work through whatever nodes there are, and remember what they saw."""

import attrs

from leto_sim.systems.cores.clients import NodeClient
from leto_sim.systems.cores.cluster import CoreCluster
from leto_sim.workloads import Propose, Query, RegisterWorkload
from leto_sim.world.time import MS
from tests.support.sims import QUIET, elect, pass_time, wait

BUSY = attrs.evolve(QUIET.habits, reads=0.5)


class Shop:
    def __init__(self, scenario=QUIET, **habits):
        self.cluster = CoreCluster(attrs.evolve(scenario, habits=attrs.evolve(BUSY, **habits)))
        self.history = []
        self.client = NodeClient(self.cluster, 0, self.history)

    def work(self, for_us=2_000 * MS):
        pass_time(self.cluster, for_us)
        return self.history


def test_a_client_reads_what_was_written_and_writes_no_value_twice():
    shop = Shop(keys=1, burst_max=4)

    history = shop.work()

    written = [seen.number for seen in history if isinstance(seen.request, Propose)]
    read = {seen.result for seen in history if isinstance(seen.request, Query)}
    assert len(written) == len(set(written)) > 5
    assert read & {*written}
    RegisterWorkload().check(history)


def test_what_becomes_of_a_write_may_remain_unknown():
    shop = Shop(reads=0, thinking_us=5 * MS)
    for _ in range(10):
        host = shop.cluster.host_of(elect(shop.cluster).node_id)
        shop.work(20 * MS)
        shop.cluster.crash(host)
        shop.cluster.start(host)

    assert any(seen.returned is None for seen in shop.history)
    assert any(seen.returned is not None for seen in shop.history)
    RegisterWorkload().check(shop.history)


def test_a_stopped_client_finishes_what_it_began_and_looks_at_every_key_at_last():
    shop = Shop(keys=7)
    elect(shop.cluster)
    shop.client.is_stopped = True
    wait(shop.cluster, lambda: shop.client.is_idle)
    before = len(shop.work())

    shop.client.submit_final_reads()
    wait(shop.cluster, lambda: shop.client.is_idle)

    assert [*range(7)] == sorted(seen.request.key for seen in shop.history[before:])
