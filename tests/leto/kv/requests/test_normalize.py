"""`tests/leto/kv/commands/test_request_keys.py` tests what a normalized request touches."""

import pytest

from leto.control_commands import control_command, level_command
from leto.kv import CHANGE_USERS, KeyValueMachine
from leto.kv.requests.normalize import normalize


def words(line):
    return tuple(line.encode().split())


@pytest.mark.parametrize(
    "line,normalized",
    [
        ("XREADGROUP NOACK GROUP g c STREAMS s >", "XREADGROUP GROUP g c NOACK STREAMS s >"),
        ("XREADGROUP GROUP a b GROUP g c STREAMS s >", "XREADGROUP GROUP g c STREAMS s >"),
        ("SESSION PERFORM 1 1 1 SORT k \u017ftore d", "SESSION PERFORM 1 1 1 SORT k ?tore d"),
    ],
)
def test_a_request_is_rewritten(line, normalized):
    assert words(normalized) == normalize(words(line))


@pytest.mark.parametrize(
    "line",
    [
        "XREADGROUP GROUP a b GROUP g c",
        "XREADGROUP COUNT 1 NOACK NOACK GROUP g",
        "SORT \u017ftore BY \u017ftore STORE \u017ftore",
        "SINTERCARD 2 k l\u0131mit",
        "SINTERCARD x k l\u00efmit",
    ],
)
def test_names_and_invalid_requests_stay_as_they_are(line):
    assert words(line) == normalize(words(line))


def test_a_logged_request_keeps_the_meaning_that_it_had_in_release_0_8():
    machine = KeyValueMachine()
    machine.apply(words("RPUSH k 1"), 1)

    assert 1 == machine.apply(words("SORT k \u017ftore d"), 1)


@pytest.mark.parametrize("command", ["EVAL return(redis.call(unpack(ARGV))) 0", "SESSION PERFORM"])
def test_a_logged_sort_still_needs_all_keys_for_its_patterns(command):
    machine = KeyValueMachine()
    machine.apply(level_command(2), 1)
    machine.apply(control_command(CHANGE_USERS, *words("SETUSER ann on %R~* +@all")), 1)
    if command == "SESSION PERFORM":
        command += f" {machine.apply(words('SESSION REGISTER'), 1)} 1 1"

    reply = machine.apply(words(f"AS ann {command} SORT k BY w*"), 1)

    assert "insufficient ACL permissions" in reply.message
