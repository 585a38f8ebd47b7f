"""Streams arrive in order, cut anywhere; their ends are told once, or not at all."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.server.world import (
    BytesReceived,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    DialFailed,
    DialId,
    OutputBacklog,
    Port,
)
from leto_sim.systems.servers.network import (
    DIAL_TIMEOUT_US,
    Sockets,
    StreamConditions,
    StreamNetwork,
)
from leto_sim.world.time import Scheduler

HERE, THERE = "10.0.0.1", "10.0.0.2"
FORTH, BACK = (HERE, THERE), (THERE, HERE)
ADDRESS = f"{THERE}:5379"


class Side:
    """A process that only remembers what it was told."""

    def __init__(self, host):
        self.events = []
        self.sockets = Sockets(host, self.events.append)

    @property
    def connection(self):
        return next(iter(self.sockets.ends))

    @property
    def received(self):
        return b"".join(event.data for event in self.events if isinstance(event, BytesReceived))

    @property
    def closings(self):
        return [event.reason for event in self.events if isinstance(event, ConnectionClosed)]


class Wire:
    """Two processes on two hosts; the second one listens."""

    def __init__(self, seed=1, *, connected=True, **weather):
        self.scheduler = Scheduler()
        self.network = StreamNetwork(self.scheduler, seed, StreamConditions(**weather))
        self.one, self.other = Side(HERE), Side(THERE)
        self.network.listen(self.other.sockets, Port.CLIENT, ADDRESS)
        if connected:
            self.dial()

    def run(self):
        while self.scheduler.step():
            pass

    def dial(self, address=ADDRESS):
        self.network.dial(self.one.sockets, DialId(7), address)
        self.run()

    def send(self, data):
        self.network.transmit(self.one.sockets, self.one.connection, data)

    def close(self, side, *, abort=False):
        self.network.close(side.sockets, side.connection, abort=abort)


@pytest.fixture
def wire():
    return Wire()


def test_a_dial_tells_both_ends(wire):
    (dialled,) = wire.one.events

    assert ConnectionDialled(DialId(7), ConnectionId(1), dialled.local, ADDRESS) == dialled
    accepted = ConnectionAccepted(ConnectionId(1), Port.CLIENT, ADDRESS, dialled.local)
    assert [accepted] == wire.other.events


@pytest.mark.parametrize("link", [FORTH, BACK])
@pytest.mark.parametrize("fault", ["cut", "slow"])
@pytest.mark.parametrize("address", [ADDRESS, f"{THERE}:99"])
def test_a_dial_times_out_when_either_way_is_cut_or_takes_too_long(link, fault, address):
    wire = Wire(connected=False)
    if fault == "cut":
        wire.network.cut([link])
    else:
        wire.network.slow_down([link], 10**6)

    wire.dial(address)

    assert [DialFailed(DialId(7), "timed out", refused=False)] == wire.one.events
    assert wire.scheduler.now >= DIAL_TIMEOUT_US
    assert not wire.one.sockets.ends


@given(
    pieces=st.lists(st.binary(min_size=1, max_size=2_000), max_size=20),
    cut_chance=st.sampled_from([0.0, 0.5, 1.0]),
    window=st.sampled_from([1, 100, 10_000]),
    seed=st.integers(0, 1000),
)
def test_bytes_arrive_in_order_however_they_are_cut(pieces, cut_chance, window, seed):
    wire = Wire(seed, cut_chance=cut_chance, window_bytes=window, slow_chance=0.2)

    for piece in pieces:
        wire.send(piece)
    wire.run()

    assert b"".join(pieces) == wire.other.received


def test_a_slow_reader_is_told_as_backlog_and_its_end_too():
    wire = Wire(window_bytes=10, cut_chance=0.0)
    wire.network.pause(wire.other.sockets, wire.other.connection)

    wire.send(b"x" * 25)
    wire.run()
    while_paused = (wire.one.events[-1], wire.other.received)
    wire.network.resume(wire.other.sockets, wire.other.connection)
    wire.run()

    assert (OutputBacklog(ConnectionId(1), 15), b"") == while_paused
    assert OutputBacklog(ConnectionId(1), 0) == wire.one.events[-1]
    assert b"x" * 25 == wire.other.received


def test_a_close_lets_everything_leave_first():
    wire = Wire(window_bytes=4)
    wire.send(b"the last words")

    wire.close(wire.one)
    wire.send(b"too late")
    wire.run()

    assert b"the last words" == wire.other.received
    assert ["closed here"] == wire.one.closings
    assert ["closed by the other side"] == wire.other.closings


def test_a_cut_link_delivers_in_order_once_every_cut_is_mended(wire):
    wire.network.cut([FORTH, FORTH])
    wire.send(b"one ")
    wire.run()
    wire.network.restore([FORTH])
    wire.send(b"two ")
    wire.run()
    received_while_cut = wire.other.received

    wire.network.restore([FORTH])
    wire.send(b"three")
    wire.run()

    assert (b"", b"one two three") == (received_while_cut, wire.other.received)


def test_a_power_cut_leaves_the_peer_half_open_until_it_sends(wire):
    wire.network.cut_power(wire.other.sockets, THERE)
    wire.run()
    wire.send(b"anybody there?")
    wire.run()
    closings_in_the_dark = wire.one.closings

    wire.network.restore_power(THERE)
    wire.run()

    assert [] == closings_in_the_dark
    assert ["connection reset by peer"] == wire.one.closings


@pytest.mark.parametrize("fate", ["abort", "power cut"])
def test_nothing_arrives_behind_what_was_lost(fate):
    """A piece waits behind a cut link, another is under way, and the sender goes."""
    wire = Wire(delay_least_us=1_000, cut_chance=0.0)
    wire.network.cut([FORTH])
    wire.send(b"first")
    wire.run()
    wire.send(b"second")
    if fate == "abort":
        wire.close(wire.one, abort=True)
    else:
        wire.network.cut_power(wire.one.sockets, HERE)
        wire.network.restore_power(HERE)
    wire.network.restore([FORTH])
    wire.run()

    assert b"" == wire.other.received


def test_what_chance_does_to_a_link_depends_on_no_other():
    times = []
    for others in (0, 5):
        wire = Wire(slow_chance=0.5)
        for number in range(others):
            wire.network.dial(wire.other.sockets, DialId(number), "10.0.0.3:1")
        wire.run()
        began_at = wire.scheduler.now
        wire.send(b"x" * 1000)
        wire.run()
        times.append(wire.scheduler.now - began_at)

    assert times[0] == times[1]


def test_a_link_with_a_bandwidth_takes_time_for_each_byte_and_keeps_the_order():
    wire, data = Wire(bytes_per_second=1_000), bytes(range(250)) * 8
    began_at = wire.scheduler.now

    wire.send(data)
    wire.run()

    assert data == wire.other.received
    assert 2 == (wire.scheduler.now - began_at) // 1_000_000


def test_a_throttled_link_trickles_and_delivers_the_rest_when_it_is_healed(wire):
    wire.network.throttle([FORTH], 100)
    wire.send(bytes(1_000))
    while wire.scheduler.now < 1_000_000:
        wire.scheduler.step()
    trickled_bytes = len(wire.other.received)

    wire.network.heal()
    wire.run()

    assert 80 <= trickled_bytes <= 100
    assert bytes(1_000) == wire.other.received
    assert wire.scheduler.now < 1_200_000
