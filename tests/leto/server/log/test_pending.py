"""Pending replies: each request gets one reply, from its result or from its deadline."""

import pytest

from leto.resp import OK, Request, Simple, encode_requests
from leto.server.log import errors
from leto.server.log.pending import (
    REPLY_CHUNK_BYTES,
    ChunkedReply,
    InternalRequester,
    PendingRead,
    PendingReply,
    PendingTransaction,
)
from leto.steps import ELEMENTS_AT_ONCE, run_steps

QUEUED = Simple("QUEUED")
LONG_REPLY = (b"x",) * (3 * ELEMENTS_AT_ONCE)


@pytest.fixture
def calls():
    return []


@pytest.fixture
def slot(calls):
    slot = PendingReply(InternalRequester(), [(b"EXEC",)], received_at=0)
    slot.reply_hook = lambda reply: calls.append(reply) or reply
    return slot


def test_the_callback_runs_once_if_the_deadline_interrupts_a_long_reply(slot, calls):
    steps = slot.resolve_in_steps([LONG_REPLY])
    next(steps)

    slot.reject(slot.timeout_error)
    run_steps(steps)

    assert [LONG_REPLY] == calls
    assert slot.encoded_reply.startswith(b"-UNKNOWN")


def test_the_callback_runs_once_if_a_reply_is_replaced_for_lack_of_memory(slot, calls):
    slot.resolve([b"large"])

    slot.replace_with_error(errors.CLIENT_MEMORY_EXCEEDED)

    assert [b"large"] == calls


def test_a_rejection_answers_every_request_of_a_run_and_is_final():
    pending = PendingReply(InternalRequester(), [(b"INCR", b"n")] * 2, received_at=0)

    pending.reject(errors.UNKNOWN)
    pending.resolve([1, 2])

    assert 2 * b"-%b\r\n" % (2 * (errors.UNKNOWN.message.encode(),)) == pending.encoded_reply


def test_the_writes_of_a_disconnected_client_are_abandoned_only_when_they_would_time_out():
    pending = PendingReply(InternalRequester(), [(b"INCR", b"n")], received_at=100)
    assert not pending.is_abandoned(100)

    pending.drop()

    assert [False, True] == [pending.is_abandoned(99), pending.is_abandoned(100)]


def test_the_remainder_of_a_read_needs_no_second_barrier():
    requests: list[Request] = [(b"GET", b"a"), (b"GET", b"b"), (b"GET", b"c")]
    read = PendingRead(InternalRequester(), requests, received_at=0, is_local=False)
    read.needs_acl_recheck = True

    read.split_off(1, now=5)

    rest = read.remainder
    assert rest is not None
    assert (requests[:1], requests[1:]) == (read.requests, rest.requests)
    assert (True, True, 5) == (rest.is_ready, rest.needs_acl_recheck, rest.received_at)


def test_a_large_reply_is_taken_in_order_and_in_bounded_chunks():
    data = [b"a" * (3 * REPLY_CHUNK_BYTES + 1), b"b", b"c" * REPLY_CHUNK_BYTES]
    reply, chunks = ChunkedReply(data), []

    while reply:
        chunks.append(reply.take(REPLY_CHUNK_BYTES))

    assert b"".join(data) == b"".join(chunks)
    assert max(map(len, chunks)) <= 2 * REPLY_CHUNK_BYTES


def is_being_encoded(pending):
    return isinstance(pending, PendingTransaction) and pending.reply_hook is None


def test_a_timeout_during_a_long_reply_does_not_let_a_command_overtake_the_next_exec(world):
    machine = world.founded()
    client = world.client(machine)
    (connection,) = machine.node.status.clients.connected.values()
    push = (b"RPUSH", b"a", *LONG_REPLY)
    first = [(b"MULTI",), *[push] * 10, (b"LRANGE", b"a", b"0", b"-1"), (b"EXEC",)]
    second = [(b"MULTI",), *[(b"EXISTS", *LONG_REPLY)] * 10, (b"EXEC",)]
    client.end.other.receive(encode_requests([*first, *second, (b"PING",)]))
    world.step_until(lambda: any(map(is_being_encoded, connection.pending)))
    assert not connection.is_serving

    world.now_us += machine.settings.limits.reply_within_us
    world.run(100)

    expected = [OK, *[QUEUED] * 11, errors.UNKNOWN, OK, *[QUEUED] * 10, (0,) * 10, Simple("PONG")]
    assert expected == client.received()
