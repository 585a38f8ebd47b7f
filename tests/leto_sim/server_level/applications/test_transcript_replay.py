"""Conversations with a redis-server, and clients that repeat them."""

from random import Random

import pytest

from leto.control_commands import LEVEL, control_command
from leto.kv import KeyValueMachine
from leto.levels import COMMAND_LEVEL
from leto.resp import OK, RESP2, ErrorReply, Push, decode_reply, encode_reply
from leto_sim.server_level.applications.transcript_replay import (
    TranscriptClient,
    TranscriptReplay,
)
from leto_sim.server_level.reply_checker import ReplyChecker
from leto_sim.walks.kv.transcripts import (
    Step,
    load_transcripts,
    parse_transcript,
)
from leto_sim.world.result import PropertyViolated
from tests.support.conversations import write

NOW_MS = 1_700_000_000_000


@pytest.fixture
def machine():
    machine = KeyValueMachine()
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), NOW_MS)
    return machine


def test_leto_answers_as_redis_has(machine):
    for number, conversation in enumerate(load_transcripts()):
        for step in parse_transcript(conversation, b"%d:" % number):
            reply = machine.apply(step.request, NOW_MS)

            assert step.accepts(decode_reply(encode_reply(reply, RESP2))), step


def test_times_of_fields_may_differ_a_little():
    step = Step((b"HTTL", b"h", b"FIELDS", b"2", b"f", b"g"), (1000, -1))

    assert step.accepts((990, -1))
    assert not step.accepts((-1, -1))
    assert not step.accepts((1000, -2))


@pytest.fixture
def client():
    conversation = TranscriptReplay(0, 1, b"0", ReplyChecker(), lambda: NOW_MS)
    conversation.steps = [
        Step((b"SET", b"k", b"1"), OK, modifies_key=True),
        Step((b"GET", b"k"), b"1"),
        Step((b"EXISTS", b"k"), 1),
    ]
    client = TranscriptClient("x1", conversation, Random(1))
    client.connected("somewhere")
    for question in client():
        question.on_reply(OK)
    return client


def say(client, way, steps, replies):
    """Has a client say that in a way that it would choose by chance."""
    client._rng = type(
        "Chosen", (), {"randrange": lambda *_: way, "choice": lambda _, some: some[0]}
    )()
    for question, reply in zip(client._build_steps_pipeline(steps), replies, strict=True):
        question.on_reply(reply)


@pytest.mark.parametrize(
    "way, replies, complaint",
    [
        (4, (OK, b"1"), None),
        (4, (OK, b"2"), "Redis says b'1'"),
        (4, (OK, ErrorReply("CLUSTERDOWN not now")), None),
        (0, (OK, OK, OK, (OK, None)), "Redis says b'1'"),
        (0, (OK, OK, OK, None), None),
        (2, (OK, OK, OK, OK, OK, None, OK, b"1", OK, OK, (0,)), None),
        (2, (OK, OK, OK, OK, OK, (0,), OK, b"1", OK, OK, (0,)), "not noticed by WATCH"),
    ],
)
def test_a_client_wants_the_answers_of_redis(client, way, replies, complaint):
    steps = client._replay.steps[:2]

    if complaint is None:
        say(client, way, steps, replies)
    else:
        with pytest.raises(PropertyViolated, match=complaint):
            say(client, way, steps, replies)


def test_a_client_is_told_before_it_shows_an_old_value(client):
    client._is_tracked = True
    old, new = Step((b"GET", b"k"), b"1"), Step((b"GET", b"k"), b"2")
    say(client, 4, [old], [b"1"])
    client.on_push(Push((b"invalidate", (b"k",))))
    client._invalidated_keys.clear()  # as when it asks for something new
    say(client, 4, [new], [b"2"])

    with pytest.raises(PropertyViolated, match="still has b'2'"):
        say(client, 4, [old], [b"1"])


def test_a_conversation_is_read_as_it_was_written():
    for text in load_transcripts()[:5]:
        assert write(parse_transcript(text)).strip() == text.strip()
