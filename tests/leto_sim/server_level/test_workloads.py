"""What clients make of answers."""

from random import Random

import pytest

from leto.resp import ErrorReply, Simple
from leto_sim.lincheck.strings import KeyCommand, Verb
from leto_sim.server_level.final_reads import FinalReader
from leto_sim.server_level.history import History
from leto_sim.server_level.redis_client import CONNECTION_LOST
from leto_sim.server_level.reply_checker import ReplyChecker
from leto_sim.server_level.workloads import (
    RandomKeyClient,
    SessionCounterClient,
    Workload,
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


@pytest.fixture
def session():
    """A client whose session is open."""
    session = SessionCounterClient(
        "s1", Workload(counters=1, pipeline_max=1), History(ReplyChecker()), Random(1)
    )
    (register,) = session()
    register.on_reply(1)
    return session


def test_an_increment_is_repeated_until_it_is_answered(session):
    (asked,) = session()
    asked.on_reply(CONNECTION_LOST)

    (again,) = session()

    assert asked.arguments == again.arguments
    assert (b"SESSION", b"PERFORM", b"1", b"1", b"1", b"INCR") == again.arguments[:6]


def test_a_session_that_lives_is_not_forgotten(session):
    (asked,) = session()

    with pytest.raises(PropertyViolated, match="although session 1 has not expired"):
        asked.on_reply(ErrorReply("NOSESSION it has ended"))


def test_a_server_answers_what_it_is_asked_about_itself():
    requests = RandomKeyClient("c1", Workload(echoes=1.0), History(ReplyChecker()), Random(1))
    (question, *_) = requests()
    question.on_reply(REFUSED)

    with pytest.raises(PropertyViolated, match="exactly one reply to each command"):
        question.on_reply(ErrorReply("ERR unknown command"))


def audit(alone):
    alone.cluster.clients.clear()
    last = FinalReader(
        alone.cluster, alone.machine, Workload(keys=2), History(alone.cluster.reply_checker)
    )
    alone.run_until(lambda: last.is_done)
    return last


def test_nodes_hold_the_same_keys_in_the_end(alone):
    alone.execute(b"SET", b"k0", b"one")
    before = audit(alone)
    alone.execute(b"SET", b"k0", b"two")

    with pytest.raises(PropertyViolated, match="state machines agree in the end"):
        audit(alone).compare_with(before)


def test_expired_keys_are_gone(alone):
    alone.execute(b"SET", b"p0", b"still here")

    with pytest.raises(PropertyViolated, match="expired keys are nil on every node"):
        audit(alone)
