"""Which part of the node serves which connection."""

from unittest.mock import Mock

import pytest

from leto.server.host.connection_table import ConnectionTable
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
    board = ConnectionTable(turn)
    board.listen(Port.CLIENT, lambda _: endpoint)
    board.on_accepted(ConnectionAccepted(ONE, Port.CLIENT, "here:1", "there:2"))

    board.close(ONE)
    board.close(ONE)
    board.on_data(ONE, b"x")
    board.on_backlog(ONE, 5)
    board.on_closed(ConnectionClosed(ONE, "gone"))

    assert [] == endpoint.method_calls
    assert [Close(ONE)] == turn.take_actions()


def test_the_answer_to_an_unknown_dial_is_closed():
    turn = Turn()
    board = ConnectionTable(turn)

    board.on_connected(ConnectionDialled(DialId(9), ONE, "here:1", "a:1"))
    board.on_dial_failed(DialFailed(DialId(9), "no", refused=True))

    assert [Close(ONE, abort=True)] == turn.take_actions()


@pytest.mark.parametrize(
    "end",
    [lambda board: board.close(ONE), lambda board: board.on_closed(ConnectionClosed(ONE, "gone"))],
)
def test_orders_for_a_closed_connection_are_dropped(end):
    turn = Turn()
    board = ConnectionTable(turn)
    board.listen(Port.CLIENT, lambda _: Mock(**{"on_closed.return_value": None}))
    board.on_accepted(ConnectionAccepted(ONE, Port.CLIENT, "here:1", "there:2"))
    end(board)
    turn.take_actions()

    board.transmit(ONE, b"late")
    board.pause_reading(ONE)
    board.resume_reading(ONE)
    board.close(ONE)

    assert [] == turn.take_actions()


def test_an_endpoint_may_send_and_close_while_it_is_created():
    turn, endpoint = Turn(), Mock()
    board = ConnectionTable(turn)

    def reject(_event):
        board.transmit(ONE, b"no")
        board.close(ONE)
        return endpoint

    board.listen(Port.CLIENT, reject)
    board.on_accepted(ConnectionAccepted(ONE, Port.CLIENT, "here:1", "there:2"))
    board.on_data(ONE, b"x")

    assert [Transmit(ONE, b"no"), Close(ONE)] == turn.take_actions()
    assert [] == endpoint.method_calls
