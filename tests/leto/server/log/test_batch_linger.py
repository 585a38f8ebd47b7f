"""For whom it pays to wait a moment, and how long a batch does."""

import pytest

from leto.server.host.turn import Turn
from leto.server.log.batch_linger import WRITES, BatchLinger
from leto.server.log.batches import LINGER_MAX_US, WriteBatcher
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.settings import Limits


@pytest.fixture
def returning():
    return BatchLinger(WRITES)


def answer_and_hear_again(returning, clients, times=1):
    for _ in range(times):
        returning.on_replies_sent(clients, 0)
        for client in clients:
            returning.on_request(client, 100)


def test_two_groups_of_clients_become_one(returning):
    one, other = ([InternalRequester() for _ in range(10)] for _ in range(2))
    for _ in range(10):  # each group waits while the other is on its way
        answer_and_hear_again(returning, one)
        answer_and_hear_again(returning, other)

    returning.on_replies_sent(one, 0)
    assert returning.should_linger(queued_count=len(other))
    for client in one:
        returning.on_request(client, 100)
    assert not returning.should_linger(queued_count=len(one + other))


def test_a_lone_client_does_not_wait(returning):
    client = InternalRequester()
    for _ in range(10):
        answer_and_hear_again(returning, [client])
        assert not returning.should_linger(queued_count=1)


@pytest.mark.parametrize("others_are_answered", [True, False])
def test_clients_that_take_their_time_are_not_waited_for(returning, others_are_answered):
    quick, slow = InternalRequester(), [InternalRequester() for _ in range(10)]
    for _ in range(20):
        returning.on_replies_sent(slow, 0)
        if others_are_answered:
            answer_and_hear_again(returning, [quick])
        for client in slow:
            returning.on_request(client, 100 if others_are_answered else 50_000)

    returning.on_replies_sent(slow, 0)
    assert not returning.should_linger(queued_count=1)


def test_clients_that_are_blocked_are_not_waited_for(returning):
    client = InternalRequester()
    answer_and_hear_again(returning, [client], times=3)

    returning.on_replies_sent([client], 0)
    assert returning.should_linger(queued_count=1)
    returning.stop_expecting(client)
    assert not returning.should_linger(queued_count=1)


def test_a_batch_leaves_in_time_whoever_is_missing():
    batches, clients = WriteBatcher(Turn(), Limits(), 1), [InternalRequester() for _ in range(4)]

    def write(client):
        batches.add(PendingWrite(client, [(b"INCR", b"a")], 0), b"x")

    for _ in range(10):
        for client in clients:
            write(client)
        batches.take_committed(batches.seal(1).batch_id)
    write(clients[0])

    assert LINGER_MAX_US == batches.linger_deadline(0) == batches.linger_deadline(LINGER_MAX_US - 1)
    assert batches.linger_deadline(LINGER_MAX_US) is None
