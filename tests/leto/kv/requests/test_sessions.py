"""SESSION: what is asked for once is done once."""

import pytest

from leto.control_commands import level_command
from leto.kv import KeyValueMachine, command_for, errors
from leto.kv.errors import call_or_error_reply
from leto.kv.requests.sessions import session_reply
from leto.kv.storage.keyspace import Keyspace
from leto.levels import COMMAND_LEVEL
from leto.resp import OK, RESP2, encode_reply
from leto.sessions import COMMANDS_IN_FLIGHT_MAX, SessionTable

PERFORM = (b"SESSION", b"PERFORM")


class Machine:
    """A keyspace with sessions."""

    def __init__(self):
        self.keyspace = Keyspace()
        self.table = SessionTable()

    def execute(self, *arguments):
        return session_reply(
            self.table, (b"SESSION", *arguments), self._execute, b"default", COMMAND_LEVEL
        )

    def _execute(self, request):
        return call_or_error_reply(command_for(request).function, self.keyspace, request, 0)


@pytest.fixture
def machine():
    machine = Machine()
    assert 1 == machine.execute(b"REGISTER")
    return machine


def test_a_command_that_comes_again_is_performed_once_and_answered_alike(machine):
    command = (b"PERFORM", b"1", b"1", b"1", b"INCR", b"k")

    replies = [machine.execute(*command) for _ in range(3)]

    assert [1, 1, 1] == replies
    assert b"1" == machine.keyspace.get(b"k")


@pytest.mark.parametrize(
    "command",
    [
        (b"SET", b"k", b"v", b"GET"),
        (b"SET", b"new", b"v", b"GET"),
        (b"SET", b"k", b"v"),
        (b"INCR", b"k"),
        (b"EXPIRE", b"k", b"\xff"),
        (b"EXPIRE", b"k", b"1", b"\xff"),
        (b"SET", b"k", b"v", b"\r\n"),
    ],
)
def test_every_kind_of_reply_is_repeated_as_it_was(machine, command):
    other = Machine()
    for keyspace in (machine.keyspace, other.keyspace):
        keyspace.put(b"k", b"old\r\n")
    other.execute(b"REGISTER")

    first = machine.execute(b"PERFORM", b"1", b"1", b"1", *command)

    assert first == machine.execute(b"PERFORM", b"1", b"1", b"1", *command)
    assert first == other.execute(b"PERFORM", b"1", b"1", b"1", *command)


def test_a_session_is_closed_once(machine):
    assert OK == machine.execute(b"CLOSE", b"1")

    assert errors.no_session(1) == machine.execute(b"CLOSE", b"1")
    assert errors.no_session(1) == machine.execute(b"PERFORM", b"1", b"1", b"1", b"INCR", b"k")


def test_a_reply_that_was_given_up_is_not_known_any_more(machine):
    machine.execute(b"PERFORM", b"1", b"1", b"1", b"INCR", b"k")
    machine.execute(b"PERFORM", b"1", b"2", b"2", b"INCR", b"k")

    again = machine.execute(b"PERFORM", b"1", b"1", b"1", b"INCR", b"k")

    assert errors.reply_forgotten(1) == again


def test_too_many_unanswered_commands_are_refused(machine):
    numbers = [b"%d" % number for number in range(1, COMMANDS_IN_FLIGHT_MAX + 2)]
    for number in numbers[:-1]:
        machine.execute(b"PERFORM", b"1", number, b"1", b"INCR", b"k")

    reply = machine.execute(b"PERFORM", b"1", numbers[-1], b"1", b"INCR", b"k")

    assert errors.too_many_unanswered(1) == reply


@pytest.mark.parametrize(
    "arguments, error",
    [
        ((b"PERFORM", b"x", b"1", b"1", b"INCR", b"k"), errors.NOT_AN_INTEGER),
        ((b"PERFORM", b"1", b"x", b"1", b"INCR", b"k"), errors.NOT_AN_INTEGER),
        ((b"PERFORM", b"1", b"1", b"x", b"INCR", b"k"), errors.NOT_AN_INTEGER),
        ((b"PERFORM", b"1", b"0", b"0", b"INCR", b"k"), errors.INVALID_SESSION_NUMBERS),
        ((b"PERFORM", b"1", b"1", b"2", b"INCR", b"k"), errors.INVALID_SESSION_NUMBERS),
        ((b"PERFORM", b"9", b"1", b"1", b"INCR", b"k"), errors.no_session(9)),
        ((b"PERFORM", b"-1", b"1", b"1", b"INCR", b"k"), errors.no_session(-1)),
        ((b"PERFORM", b"1", b"1", b"1", b"GET", b"k"), errors.not_a_session_write("get")),
        ((b"PERFORM", b"1", b"1", b"1", b"PING"), errors.not_a_session_write("ping")),
        (
            (b"PERFORM", b"1", b"1", b"1", b"SESSION", b"REGISTER"),
            errors.not_a_session_write("session"),
        ),
        ((b"PERFORM", b"1", b"1", b"1", b"nosuch"), errors.unknown_command((b"nosuch",))),
        ((b"PERFORM", b"1", b"1", b"1", b"INCR"), errors.wrong_arity("incr")),
        ((b"PERFORM", b"1", b"1", b"1"), errors.wrong_arity("session|perform")),
        ((b"REGISTER", b"x"), errors.wrong_arity("session|register")),
        ((b"CLOSE",), errors.wrong_arity("session|close")),
        ((b"HELP", b"x"), errors.wrong_arity("session|help")),
        ((b"CLOSE", b"x"), errors.NOT_AN_INTEGER),
        ((b"nosuch",), errors.unknown_subcommand("session", b"nosuch")),
    ],
)
def test_what_makes_no_sense_is_told_and_changes_nothing(machine, arguments, error):
    before = machine.table.freeze()

    assert error == machine.execute(*arguments)

    assert before == machine.table.freeze()
    assert machine.keyspace.get(b"k") is None


def at_level(level):
    machine = KeyValueMachine()
    machine.apply(level_command(level), 1)
    return machine


@pytest.mark.parametrize(
    "level, before, answer",
    [
        (5, b"9007199254740992", b"9007199254740992"),
        (6, b"9007199254740992", b"9007199254740993"),
    ],
)
def test_increx_in_a_session_is_exact_from_command_level_6(level, before, answer):
    machine = at_level(level)
    machine.apply((b"SESSION", b"REGISTER"), 1)
    machine.apply((b"SET", b"n", before), 1)
    request = (*PERFORM, b"1", b"1", b"1", b"INCREX", b"n", b"BYFLOAT", b"1")

    replies = [encode_reply(machine.apply(request, 1), RESP2) for _ in range(2)]

    assert [encode_reply((answer, b"1"), RESP2)] * 2 == replies


@pytest.mark.parametrize("level", [4, 5, 6])
def test_a_session_returns_numbers_beyond_the_range_of_a_double(level):
    machine = at_level(level)
    machine.apply((b"SESSION", b"REGISTER"), 1)
    increx = (b"INCREX", b"n", b"BYFLOAT", b"1e400")

    reply = machine.apply((*PERFORM, b"1", b"1", b"1", *increx), 1)

    assert encode_reply(at_level(level).apply(increx, 1), RESP2) == encode_reply(reply, RESP2)


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1_000])
def test_a_snapshot_keeps_the_owners_however_it_is_cut(chunk_bytes):
    machine, restored = at_level(5), KeyValueMachine()
    machine.apply((b"SESSION", b"REGISTER"), 1)
    machine.apply(level_command(6), 1)
    for user in b"", b"bank" * 20:
        machine.apply((b"AS", user, b"SESSION", b"REGISTER"), 1)

    restored.begin_restore()
    for chunk in machine.snapshot(chunk_bytes):
        restored.restore_chunk(chunk)
    restored.finish_restore()

    assert (machine.digest(), machine.memory_bytes) == (restored.digest(), restored.memory_bytes)
    closed = [restored.apply((b"SESSION", b"CLOSE", b"%d" % session), 1) for session in (1, 2, 3)]
    assert [OK, errors.no_session(2), errors.no_session(3)] == closed
    assert OK == restored.apply((b"AS", b"", b"SESSION", b"CLOSE", b"2"), 1)
