"""The tokens by which WATCH knows a key again."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.requests.transactions import watch_token_of
from leto.levels import COMMAND_LEVEL


@pytest.fixture
def machine():
    machine = KeyValueMachine()
    machine.begin_entry(1)
    machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % COMMAND_LEVEL), 0)
    return machine


def do(machine, index, *commands):
    """Apply an entry with these commands; what WATCH sees then of `a`."""
    machine.begin_entry(index)
    for command in commands:
        machine.apply(tuple(command.encode().split()), 0)
    return watch_token_of(machine.keyspace(0), b"a")


@pytest.mark.parametrize(
    "changes",
    [
        ["RPUSH a y"],
        ["DEL a", "RPUSH a x"],
        ["LPOP a", "LPUSH a y"],
        ["RENAME b a"],
        ["SWAPDB 0 1"],
        ["EXPIRE a 100"],
    ],
)
def test_a_key_that_has_changed_is_not_taken_for_the_same(changes, machine):
    before = do(machine, 2, "SELECT 0", "RPUSH a x", "RPUSH b y", "DATABASE 1 RPUSH a z")

    assert before != do(machine, 3, *changes)


def test_a_key_that_has_not_changed_is_known_again_whatever_else_has(machine):
    before = do(machine, 2, "RPUSH a x")

    assert before == do(machine, 3, "RPUSH b x", "SADD c 1", "SPOP c", "GET a")


def test_a_fork_tells_what_was_changed_there_from_what_the_last_entry_has_changed(machine):
    before = do(machine, 2, "RPUSH a x")
    fork = machine.fork()
    fork.apply((b"RPUSH", b"a", b"y"), 0)

    assert before != watch_token_of(fork.keyspace(0), b"a")


def test_a_script_draws_on_a_fork_what_the_log_draws_again(machine):
    do(machine, 2, "SADD a 1 2 3 4 5 6 7 8 9", "SADD b 1")
    for index in range(3, 6):
        on_fork = [machine.fork().apply((b"SPOP", b"a"), 0)]
        machine.begin_entry(index)

        assert on_fork == [machine.apply((b"SPOP", b"a"), 0)]


def test_an_older_log_counts_as_older_releases_do():
    machine = KeyValueMachine()
    tokens = [do(machine, index, "RPUSH a x") for index in (7, 9)]

    assert [b"0 1", b"0 2"] == tokens
