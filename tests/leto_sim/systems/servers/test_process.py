"""A process carries events to a program and performs its actions, whatever happens to it."""

from random import Random

import pytest

from leto.server.world import (
    BytesReceived,
    ClockTicked,
    Close,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    Dial,
    DialId,
    Port,
    Started,
    Stop,
    StopRequested,
    Transmit,
)
from leto_sim.reports.trace import Journal
from leto_sim.systems.servers.network import StreamConditions, StreamNetwork
from leto_sim.systems.servers.process import FIRST_UNIX_MS, MachineClock, SansIoProcess
from leto_sim.systems.servers.trace import EventRecorder
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import Scheduler

ADDRESS = "10.0.0.1:5379"
LINK = ConnectionId(1)


class Scripted:
    """A program that does what it was told to do for each kind of event."""

    def __init__(self, orders):
        self.deadline = None
        self.orders = orders
        self.events = []
        self.times = []

    def handle(self, event, now, unix_ms):
        self.events.append(event)
        self.times.append((now, unix_ms))
        if isinstance(event, ClockTicked):
            self.deadline = None
        return self.orders.get(type(event), [])


class House:
    def __init__(self):
        self.scheduler = Scheduler()
        self.network = StreamNetwork(self.scheduler, 1, StreamConditions(cut_chance=0.0))
        self.journal = Journal(self.scheduler, tuple, traced=True)
        self.diary = EventRecorder(self.journal)

    def process(self, orders=None, host="10.0.0.1", clock=None):
        program, clock = Scripted(orders or {}), clock or MachineClock()
        world = (self.scheduler, self.network, self.diary, Random(1))
        return SansIoProcess(host, host, program, clock, *world), program

    def run(self):
        while self.scheduler.step():
            pass


@pytest.fixture
def house():
    return House()


def test_bytes_travel_between_two_processes(house):
    server, serving = house.process({BytesReceived: [Transmit(LINK, b"HELLO"), Close(LINK)]})
    house.network.listen(server.sockets, Port.CLIENT, ADDRESS)
    greet = {Started: [Dial(DialId(1), ADDRESS)], ConnectionDialled: [Transmit(LINK, b"hello")]}
    client, asking = house.process(greet, "10.0.1.1")

    client.start()
    house.run()

    assert BytesReceived(LINK, b"HELLO") == asking.events[-2]
    told = [ConnectionAccepted, BytesReceived, ConnectionClosed]
    assert told == [type(event) for event in serving.events]
    text = "10.0.0.1 received 5 bytes on 1; transmits 5 bytes on 1; closes 1"
    assert text in [line.text for line in house.journal.last_events]


@pytest.mark.parametrize("drift_ppm", [-200, 0, 4_000_000])
def test_the_clock_ticks_at_the_deadline_also_after_a_change_of_its_rate(house, drift_ppm):
    process, program = house.process(clock=MachineClock(zero=1_000_000, drift_ppm=200))
    program.deadline = 1_050_000
    process.start()

    process.clock.set_drift(drift_ppm, 0)
    process.on_clock_changed()
    house.run()

    assert [Started(()), ClockTicked()] == program.events
    assert (1_000_000, FIRST_UNIX_MS) == program.times[0]
    assert 1_050_000 <= program.times[1][0] <= 1_050_005


@pytest.mark.parametrize("end", ["kill", "lose_power", "stop"])
def test_a_process_that_has_ended_hears_nothing(house, end):
    process, program = house.process({StopRequested: [Stop(3, "bye"), Dial(DialId(1), ADDRESS)]})
    program.deadline = 1_000
    process.start()

    if end == "stop":
        process.deliver(StopRequested("now"))
    else:
        getattr(process, end)()
    process.deliver(StopRequested("late"))
    house.run()

    assert process.has_ended
    assert (2 if end == "stop" else 1) == len(program.events)


def test_a_bug_of_the_program_is_a_violation_that_says_where(house):
    process, program = house.process()
    program.orders = None

    with pytest.raises(PropertyViolated, match=r"handle, line .* test_process\.py"):
        process.start()


def test_facts_of_one_round_reach_a_server_together(house):
    process, program = house.process()
    process.round_us = 1_000
    process.handle_all = lambda events, now, _unix_ms: program.events.append((now, events)) or []
    early, soon, late = map(StopRequested, ("early", "soon", "late"))

    house.scheduler.at(100, process.deliver, early)
    house.scheduler.at(1_099, process.deliver, soon)
    house.scheduler.at(1_200, process.deliver, late)
    house.run()

    assert [(1_100, [early, soon]), (2_200, [late])] == program.events


def test_a_round_that_a_pause_interrupts_ends_after_it(house):
    process, program = house.process()
    process.round_us = 1_000
    process.handle_all = lambda events, _now, _unix_ms: program.events.append(events) or []
    before, meanwhile = StopRequested("before"), StopRequested("meanwhile")

    process.deliver(before)
    process.pause()
    process.deliver(meanwhile)
    house.run()
    assert [] == program.events
    process.resume()
    house.run()

    assert [[before, meanwhile]] == program.events
