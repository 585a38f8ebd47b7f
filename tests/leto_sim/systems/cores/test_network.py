"""Messages are lost, doubled and reordered as the seed says; faults of links end when undone."""

import attrs
import pytest

from leto.raft.messages import ReadIndex
from leto.raft.types import NodeId
from leto_sim.reports.view.recording import Recording
from leto_sim.systems.cores.cluster import CoreCluster
from leto_sim.systems.cores.network import DatagramNetwork, NetworkConditions
from leto_sim.world.time import MS, Scheduler
from tests.support.sims import QUIET, pass_time

A, B = NodeId(1), NodeId(2)
STEADY = NetworkConditions(delay_least_us=100, delay_tail_us=0)


class Line:
    """A network, and what arrives of it: when, and which `read`."""

    def __init__(self, weather=STEADY, seed=1):
        self.scheduler = Scheduler()
        self.arrived = []
        self.network = DatagramNetwork(self.scheduler, seed, weather, self._deliver)

    def _deliver(self, _source, _target, message):
        self.arrived.append((self.scheduler.now, message.read_id))

    def send(self, *reads):
        for read in reads:
            self.network.send(A, B, ReadIndex(term=1, read_id=read))

    def run(self):
        while self.scheduler.step():
            pass
        return self.arrived

    def reads(self, *reads):
        """Which of these arrive, in the order of arrival."""
        self.send(*reads)
        return [read for _, read in self.run()]


def test_messages_are_lost_and_doubled_that_often():
    reads = Line(NetworkConditions(loss=0.3, duplication=0.2)).reads(*range(1_000))

    assert 820 < len(reads) < 980
    assert 700 < len(set(reads)) < 850


def test_a_fate_depends_on_the_seed_and_the_link_alone():
    calm, busy, other = (Line(NetworkConditions(loss=0.5), seed) for seed in (1, 1, 2))
    busy.network.cut([(B, A)])
    busy.network.send(B, A, ReadIndex(term=1, read_id=99))

    assert calm.reads(*range(20)) == busy.reads(*range(20)) != other.reads(*range(20))


def test_nothing_arrives_on_a_cut_link_until_every_cut_is_mended():
    line = Line()
    for change in (line.network.cut, line.network.cut, line.network.restore):
        change([(A, B)])
        assert [] == line.reads(1)

    line.network.restore([(A, B)])

    assert [2] == line.reads(2)


def test_a_clogged_link_is_late_and_a_slow_one_takes_longer():
    line = Line()
    line.network.clog((A, B), until=5_000)
    line.send(1)
    line.run()
    line.network.slow_down([(A, B)], 30)
    line.send(2)
    line.network.heal()
    line.send(3)

    assert [(5_100, 1), (5_200, 3), (8_100, 2)] == line.run()


def test_a_full_link_drops_any_message():
    reads = Line(NetworkConditions(capacity=3)).reads(*range(10))

    assert 3 == len(reads)
    assert {7, 8, 9} != set(reads)


def recorded(weather=QUIET.weather):
    cluster = CoreCluster(attrs.evolve(QUIET, nodes=2, weather=weather), traced=True)
    recording = Recording(list)
    cluster.record(recording)
    return cluster, recording


@pytest.mark.parametrize("copies", [0, 1, 2])
def test_a_recording_shows_departures_and_arrivals(copies):
    weather = attrs.evolve(QUIET.weather, loss=float(not copies), duplication=float(copies == 2))
    cluster, recording = recorded(weather)

    pass_time(cluster, 300 * MS)

    passage = recording.flights[0]
    assert passage.text.startswith("PreVote")
    assert copies == len(passage.arrivals)
    assert all(passage.sent_event < arrival.handled_event for arrival in passage.arrivals)


def test_a_recording_shows_when_a_paused_node_takes_a_message_in():
    cluster, recording = recorded()
    held = cluster.hosts[1].live_process
    held.pause()
    pass_time(cluster, 300 * MS)
    arrivals = [arrival for passage in recording.flights for arrival in passage.arrivals]
    taken_in_before = [arrival.handled_event for arrival in arrivals]

    held.resume()

    assert {None} == {*taken_in_before}
    assert all(arrival.arrived_event < arrival.handled_event for arrival in arrivals)
