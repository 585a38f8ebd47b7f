"""Which part of the node serves which connection."""

from unittest.mock import Mock

import pytest

from leto.server.host.switchboard import Switchboard
from leto.server.host.turn import Turn
from leto.server.world import (
    Close,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    DialFailed,
    DialId,
    Port,
    Transmit,
)

ONE = ConnectionId(1)


def test_facts_of_a_connection_that_was_closed_are_dropped():
    turn, endpoint = Turn(), Mock()
    board = Switchboard(turn)
    board.listen(Port.CLIENT, lambda _: endpoint)
    board.accepted(ConnectionAccepted(ONE, Port.CLIENT, "here:1", "there:2"))

    board.close(ONE)
    board.close(ONE)
    board.received(ONE, b"x")
    board.backlog(ONE, 5)
    board.closed(ConnectionClosed(ONE, "gone"))

    assert [] == endpoint.method_calls
    assert [Close(ONE)] == turn.take()


def test_the_answer_to_an_unknown_dial_is_closed():
    turn = Turn()
    board = Switchboard(turn)

    board.dialled(ConnectionDialled(DialId(9), ONE, "here:1", "a:1"))
    board.dial_failed(DialFailed(DialId(9), "no", refused=True))

    assert [Close(ONE, abort=True)] == turn.take()


@pytest.mark.parametrize(
    "end",
    [lambda board: board.close(ONE), lambda board: board.closed(ConnectionClosed(ONE, "gone"))],
)
def test_orders_for_a_closed_connection_are_dropped(end):
    turn = Turn()
    board = Switchboard(turn)
    board.listen(Port.CLIENT, lambda _: Mock())
    board.accepted(ConnectionAccepted(ONE, Port.CLIENT, "here:1", "there:2"))
    end(board)
    turn.take()

    board.transmit(ONE, b"late")
    board.pause_reading(ONE)
    board.resume_reading(ONE)
    board.close(ONE)

    assert [] == turn.take()


def test_an_endpoint_may_send_and_close_while_it_is_created():
    turn, endpoint = Turn(), Mock()
    board = Switchboard(turn)

    def reject(_fact):
        board.transmit(ONE, b"no")
        board.close(ONE)
        return endpoint

    board.listen(Port.CLIENT, reject)
    board.accepted(ConnectionAccepted(ONE, Port.CLIENT, "here:1", "there:2"))
    board.received(ONE, b"x")

    assert [Transmit(ONE, b"no"), Close(ONE)] == turn.take()
    assert [] == endpoint.method_calls
