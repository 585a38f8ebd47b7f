"""What clients make of answers."""

from random import Random

import pytest

from leto.resp import ErrorReply, Simple
from leto_sim.lincheck.strings import KeyCommand, Verb
from leto_sim.systems.servers.checks.history import History
from leto_sim.systems.servers.checks.reply_checker import ReplyChecker
from leto_sim.systems.servers.clients.redis_client import CONNECTION_LOST
from leto_sim.systems.servers.clients.workloads import (
    RandomKeyClient,
    RedisWorkload,
    recorded_key_request,
)
from leto_sim.world.result import PropertyViolated

REFUSED = ErrorReply("CLUSTERDOWN no leader")


@pytest.mark.parametrize(
    "verb, reply",
    [(Verb.GET, 5), (Verb.GET, ErrorReply("UNKNOWN it took too long")), (Verb.SET, Simple("x"))],
)
def test_an_answer_to_another_command_shows(verb, reply):
    question = recorded_key_request(History(ReplyChecker()), b"k", KeyCommand(verb))
    if verb is Verb.SET:
        reply = 5

    with pytest.raises(PropertyViolated, match="exactly one reply to each command"):
        question.on_reply(reply)


def test_what_is_refused_never_happened():
    history = History(ReplyChecker())
    questions = [recorded_key_request(history, b"k", KeyCommand(Verb.INCR)) for _ in range(3)]
    for question, reply in zip(questions, (REFUSED, CONNECTION_LOST, 1), strict=True):
        question.on_reply(reply)

    assert [None, 1] == [one.result for one in history.operations]


def test_a_server_answers_what_it_is_asked_about_itself():
    requests = RandomKeyClient("c1", RedisWorkload(echoes=1.0), History(ReplyChecker()), Random(1))
    (question, *_) = requests()
    question.on_reply(REFUSED)

    with pytest.raises(PropertyViolated, match="exactly one reply to each command"):
        question.on_reply(ErrorReply("ERR unknown command"))
