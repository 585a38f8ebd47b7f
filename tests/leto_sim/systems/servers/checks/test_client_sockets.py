"""What a server owes its clients is counted at its sockets."""

import pytest

from leto.resp import RESP2, encode_reply, encode_request
from leto.server import Limits
from leto.server.log.errors import DISK_FULL, LOCAL_DISK_FULL
from leto.server.world import (
    BytesReceived,
    ConnectionAccepted,
    ConnectionId,
    OutputBacklog,
    Port,
    Transmit,
)
from leto_sim.checkers import Checkers
from leto_sim.systems.servers.checks.client_sockets import ClientConnectionChecker
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND
from tests.support.observed import StandingNode

ONE = ConnectionId(1)
TOO_LATE_US = Limits().reply_within_us + 2 * SECOND


@pytest.fixture
def sockets():
    """Those of a server with one client."""
    sockets = ClientConnectionChecker(StandingNode(), Limits(), Checkers())
    sockets.on_event(ConnectionAccepted(ONE, Port.CLIENT, "here", "there"), 0)
    return sockets


def test_a_client_is_answered_in_time(sockets):
    sockets.on_event(BytesReceived(ONE, b"PING\r\nPING\r\n"), 0)
    sockets.on_transmit(Transmit(ONE, b"+PONG\r\n"), 2 * SECOND)
    sockets.after_turn(Limits().reply_within_us + 2 * SECOND)

    with pytest.raises(PropertyViolated, match="every reply arrives within its time limit"):
        sockets.after_turn(TOO_LATE_US + 2 * SECOND)


def test_only_the_time_in_which_a_server_runs_counts(sockets):
    sockets.on_event(BytesReceived(ONE, b"PING\r\n"), 0)

    sockets.on_resume(TOO_LATE_US)
    for seconds in range(6):
        sockets.after_turn(TOO_LATE_US + seconds * SECOND)

    with pytest.raises(PropertyViolated, match="for 6 s"):
        sockets.after_turn(2 * TOO_LATE_US)


def test_a_server_that_has_slept_may_answer_in_its_second_turn(sockets):
    sockets.on_event(BytesReceived(ONE, b"PING\r\n"), 0)

    sockets.after_turn(TOO_LATE_US)

    with pytest.raises(PropertyViolated, match="every reply arrives within its time limit"):
        sockets.after_turn(TOO_LATE_US + SECOND)


def test_a_healthy_cluster_answers_commands_on_keys_promptly(sockets):
    sockets.on_event(BytesReceived(ONE, b"SAVE\r\nGET k\r\n"), 0)
    sockets.key_command_timeout_us = SECOND
    sockets.after_turn(2 * SECOND)
    sockets.on_transmit(Transmit(ONE, b"+OK\r\n"), 2 * SECOND)

    with pytest.raises(PropertyViolated, match="not replied to b'GET k' for 2 s"):
        sockets.after_turn(4 * SECOND)


def test_a_transaction_does_not_leave_out_a_refused_command(sockets):
    sockets.on_event(BytesReceived(ONE, b"MULTI\r\nINCR a\r\nINCR b\r\nEXEC\r\n"), 0)

    with pytest.raises(PropertyViolated, match="transactions are atomic"):
        sockets.on_transmit(Transmit(ONE, b"+OK\r\n-BUSY no\r\n+QUEUED\r\n*1\r\n:1\r\n"), 0)


def test_a_full_disk_refuses_writes_and_no_reads(sockets):
    sockets.on_event(BytesReceived(ONE, b"INCR a\r\nGET a\r\n"), 0)
    refusal = Transmit(ONE, b"-MISCONF the disk is full\r\n")
    sockets.on_transmit(refusal, 0)

    with pytest.raises(PropertyViolated, match="reads succeed"):
        sockets.on_transmit(refusal, 0)


@pytest.mark.parametrize(
    "command, error",
    [(b"XREAD STREAMS s 0", LOCAL_DISK_FULL), (b"XREAD BLOCK 9 STREAMS s 0", DISK_FULL)],
)
def test_only_a_full_follower_may_reject_a_read_and_only_one_that_blocks(sockets, command, error):
    sockets.on_event(BytesReceived(ONE, b"XREAD BLOCK 9 STREAMS s 0\r\n%b\r\n" % command), 0)
    sockets.on_transmit(Transmit(ONE, encode_reply(LOCAL_DISK_FULL, RESP2)), 0)

    with pytest.raises(PropertyViolated, match="reads succeed"):
        sockets.on_transmit(Transmit(ONE, encode_reply(error, RESP2)), 0)


def test_a_client_that_does_not_read_is_owed_nothing(sockets):
    sockets.on_event(BytesReceived(ONE, b"PING\r\n"), 0)
    sockets.on_event(OutputBacklog(ONE, 5), 0)
    sockets.after_turn(TOO_LATE_US)

    sockets.on_event(OutputBacklog(ONE, 0), TOO_LATE_US)
    sockets.after_turn(TOO_LATE_US + SECOND)


@pytest.mark.parametrize("words", [b"", b"PING\r\n", b"QUIT\r\n"])
def test_a_connection_is_not_closed_in_place_of_an_answer(sockets, words):
    sockets.on_event(BytesReceived(ONE, words), 0)

    with pytest.raises(PropertyViolated, match="replies before it closes a connection"):
        sockets.on_close(ONE)


@pytest.mark.parametrize("words", [b"QUIT\r\nPING\r\n", b"*x\r\n"])
def test_a_client_that_has_left_is_answered_and_then_closed(sockets, words):
    sockets.on_event(BytesReceived(ONE, words), 0)
    sockets.on_transmit(Transmit(ONE, b"+OK\r\n"), 0)

    sockets.on_close(ONE)


def test_a_node_that_is_said_to_have_joined_is_a_member(sockets):
    sockets.on_event(BytesReceived(ONE, encode_request((b"JOIN", b"there:1", b"id2"))), 0)
    sockets.on_transmit(Transmit(ONE, b"+OK\r\n"), 0)

    with pytest.raises(PropertyViolated, match="id1 acknowledges that id2 has joined at there:1"):
        sockets.after_turn(0)
