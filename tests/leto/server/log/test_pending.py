"""Slots: each request gets one reply, whichever of the result and the deadline comes first."""

import pytest

from leto.resp import OK, Simple, encode_requests
from leto.server.log import errors
from leto.server.log.pending import InternalRequester, PendingReply
from leto.steps import ELEMENTS_AT_ONCE, run_steps

QUEUED = Simple("QUEUED")
LONG_REPLY = (b"x",) * (3 * ELEMENTS_AT_ONCE)


@pytest.fixture
def calls():
    return []


@pytest.fixture
def slot(calls):
    slot = PendingReply(InternalRequester(), [(b"EXEC",)], received_at=0)
    slot.transform = lambda reply: calls.append(reply) or reply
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

    slot.encoded_reply = None  # as the connection does
    slot.reject(errors.CLIENT_MEMORY_EXCEEDED)

    assert [b"large"] == calls


def test_a_timeout_during_a_long_reply_does_not_let_a_command_overtake_the_next_exec(world):
    machine = world.founded()
    client = world.client(machine)
    (connection,) = machine.node.status.clients.connected.values()
    push = (b"RPUSH", b"a", *LONG_REPLY)
    first = [(b"MULTI",), *[push] * 10, (b"LRANGE", b"a", b"0", b"-1"), (b"EXEC",)]
    second = [(b"MULTI",), *[(b"EXISTS", *LONG_REPLY)] * 10, (b"EXEC",)]
    client.end.other.receive(encode_requests([*first, *second, (b"PING",)]))
    calls = machine.node.status.clients.statistics.calls
    world.step_until(lambda: calls.get("exec") == 2)
    assert not connection.is_serving

    world.now_us += machine.settings.limits.reply_within_us
    world.run(100)

    expected = [OK, *[QUEUED] * 11, errors.UNKNOWN, OK, *[QUEUED] * 10, (0,) * 10, Simple("PONG")]
    assert expected == client.received()
