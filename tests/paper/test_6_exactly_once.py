"""§6.3 Implementing linearizable semantics: each command is performed once."""

import pytest

from leto.raft.entries import Command
from leto.sessions import SESSION_TTL_MS, Session, Sessions, Verdict, register, registered, reply_of
from tests.support.machines import Adder
from tests.support.situations import led


@pytest.fixture
def adder():
    """Shows by its total how often it was told to add one."""
    return Adder()


@pytest.fixture
def sessions(adder):
    return Sessions(adder, sessions_max=2)


def opened(sessions):
    return Session(registered(reply_of(sessions.apply(register(0)))))


def add(session, stamp_ms=0):
    return session.command(b"1", stamp_ms)[1]


def obey(host, sessions):
    """Let a node's state machine obey its log from the beginning."""
    for entry in host.on_applied:
        if isinstance(entry.payload, Command):
            sessions.apply(entry.payload.data)


def test_a_retry_through_another_leader_is_performed_once(adder, sessions):
    """§6.3, figure 6.1: A retried command is applied once, even through another leader."""
    cluster = led()
    command = add(Session(1))
    cluster[1].propose(register(0), command)
    cluster.settle()
    cluster.beat(1)
    cluster.cut_off = {1}
    cluster.elect(2)

    cluster[2].propose(command)
    cluster.settle()
    obey(cluster[2], sessions)

    assert 1 == adder.total


def test_all_nodes_have_the_same_sessions():
    """§6.3, figure 6.1: Sessions are part of the replicated state, and of its snapshots."""
    cluster = led()
    session = Session(1)
    first, second = add(session), add(session, 5)
    cluster[1].propose(register(0), first, second, first)
    cluster.settle()
    cluster.beat(1)

    contents = set()
    for host in cluster.hosts.values():
        sessions = Sessions(Adder())
        obey(host, sessions)
        contents.add(sessions.snapshot())

    assert 1 == len(contents)


def test_concurrent_commands_of_a_client_are_each_performed_once(adder, sessions):
    """§6.3: A client may have several commands under way, and each is answered as before."""
    session = opened(sessions)
    commands = [add(session) for _ in range(3)]

    first = [sessions.apply(commands[at]) for at in (2, 0, 1)]
    again = [sessions.apply(commands[at]) for at in (2, 0, 1)]

    assert (3, first) == (adder.total, again)


def test_results_that_the_client_has_are_forgotten(adder, sessions):
    """§6.3, figure 6.1: What a client says that it was answered is forgotten."""
    session = opened(sessions)
    number, command = session.command(b"1", 0)
    sessions.apply(command)
    session.answered(number)
    sessions.apply(add(session))

    reply = reply_of(sessions.apply(command))

    assert (Verdict.FORGOTTEN, 2) == (reply.verdict, adder.total)


def test_the_session_idle_longest_gives_way(sessions):
    """§6.3: There are only so many sessions; the one idle longest gives way."""
    first, second = opened(sessions), opened(sessions)
    sessions.apply(add(first, 1))

    sessions.apply(register(2))

    replies = [reply_of(sessions.apply(add(session, 3))) for session in (first, second)]
    assert [Verdict.DONE, Verdict.NO_SESSION] == [reply.verdict for reply in replies]


def test_a_session_ends_by_the_time_of_the_log_alone(sessions):
    """§6.3: The log alone decides when a session ends; it does not while its client goes on."""
    session = opened(sessions)
    stamps_ms = [SESSION_TTL_MS // 2, SESSION_TTL_MS, 2 * SESSION_TTL_MS + 1]

    replies = [reply_of(sessions.apply(add(session, stamp_ms))) for stamp_ms in stamps_ms]

    assert [Verdict.DONE] * 2 + [Verdict.NO_SESSION] == [reply.verdict for reply in replies]


def test_a_command_without_a_session_is_not_performed(adder, sessions):
    """§6.3, figure 6.1: A command of a session that is not there is not performed."""
    reply = reply_of(sessions.apply(add(Session(77))))

    assert (Verdict.NO_SESSION, 0) == (reply.verdict, adder.total)
