"""A client against a small fake server: pipelines, replies in order, and what it complains of."""

from random import Random

import pytest

from leto.resp import OK, RequestParser
from leto.server.world import (
    BytesReceived,
    ClockTicked,
    Close,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    Dial,
    DialFailed,
    Started,
    Transmit,
)
from leto_sim.systems.servers.clients.redis_client import (
    CONNECTION_LOST,
    ClientBehaviour,
    ClientRequest,
    RedisClient,
)
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

ADDRESSES = ("10.0.0.1:5379", "10.0.0.2:5379")


class FakeServer:
    """Accepts a client that asks so many PINGs at once, and then nothing more."""

    def __init__(self, count=2, **manners):
        self.heard = []
        self.requests = []
        self.closed = 0
        self.dialled = []
        self.now = 0
        self._left = count
        calm = {"hurry_chance": 0.0, "leave_chance": 0.0, **manners}
        self.client = RedisClient(ADDRESSES, self._questions, Random(1), ClientBehaviour(**calm))
        self.tell(Started(()))

    def _questions(self):
        count, self._left = self._left, 0
        return [ClientRequest((b"PING",), self.heard.append) for _ in range(count)]

    def tell(self, event):
        for order in self.client.handle(event, self.now, 0):
            match order:
                case Dial(dial=dial, address=address):
                    self.dialled.append((dial, address))
                case Transmit(data=data):
                    parser = RequestParser()
                    parser.feed(data)
                    self.requests += parser.take(100)
                case Close():
                    self.closed += 1

    def accept(self):
        dial, address = self.dialled[-1]
        connection = ConnectionId(len(self.dialled))
        self.tell(ConnectionDialled(dial, connection, "here", address))

    def reply(self, data):
        self.tell(BytesReceived(ConnectionId(len(self.dialled)), data))

    def run(self, for_us):
        end = self.now + for_us
        while (deadline := self.client.deadline) is not None and deadline <= end:
            self.now = max(self.now, deadline)
            self.tell(ClockTicked())
        self.now = end


def test_replies_are_matched_with_questions_in_order():
    server = FakeServer()
    server.accept()

    server.reply(b"+OK\r\n+PO")
    server.reply(b"NG\r\n")

    assert [(b"PING",)] * 2 == server.requests
    assert [OK, "PONG"] == [server.heard[0], server.heard[1].text]
    assert server.client.is_idle


@pytest.mark.parametrize("data", [b"+OK\r\n+OK\r\n+OK\r\n", b"what\r\n"])
def test_a_reply_that_answers_nothing_is_a_violation(data):
    server = FakeServer()
    server.accept()

    with pytest.raises(PropertyViolated, match="exactly one reply to each command"):
        server.reply(data)


def test_the_leader_is_followed():
    server = FakeServer(1)
    server.accept()
    other = next(address for address in ADDRESSES if address != server.dialled[0][1])

    server.reply(b"-not leader %b\r\n" % other.encode())

    assert other == server.dialled[-1][1]


def test_the_leader_is_said_to_be_at_a_servers_address():
    server = FakeServer(1)
    server.accept()

    with pytest.raises(PropertyViolated, match="clients are redirected only to members"):
        server.reply(b"-not leader 10.0.0.9:5379\r\n")


def test_what_is_not_answered_is_lost():
    server = FakeServer()
    server.accept()

    server.run(7 * SECOND)

    assert [CONNECTION_LOST, CONNECTION_LOST] == server.heard
    assert 1 == server.closed


def test_it_dials_again_when_the_server_is_gone():
    server = FakeServer()
    server.tell(DialFailed(server.dialled[0][0], "connection refused", refused=True))
    server.run(SECOND)
    server.accept()
    server.tell(ConnectionClosed(ConnectionId(2), "reset"))
    server.run(SECOND)

    assert 3 == len(server.dialled)
    assert [CONNECTION_LOST, CONNECTION_LOST] == server.heard


def test_quit_behind_a_pipeline_has_its_own_answer():
    server = FakeServer(1, farewell_chance=1.0)
    server.accept()

    with pytest.raises(PropertyViolated, match=" returns "):
        server.reply(b"+PONG\r\n+PONG\r\n")
