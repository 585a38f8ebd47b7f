"""The tokens by which WATCH knows a key again."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.requests.transactions import watch_token_of
from leto.levels import COMMAND_LEVEL
from leto.steps import run_steps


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


@pytest.mark.parametrize(
    "changes", [["RENAME b a"], ["DEL a", "RENAMENX b a"], ["COPY b a REPLACE"]]
)
def test_two_lists_that_one_entry_has_made_under_one_name_are_told_apart(machine, changes):
    before = do(machine, 2, "RPUSH b x", "RENAME b a", "RPUSH b y")

    assert before != do(machine, 3, *changes)


def test_a_key_that_is_renamed_to_itself_has_not_changed(machine):
    assert do(machine, 2, "RPUSH a x") == do(machine, 3, "RENAME a a")


def test_a_rename_on_a_fork_leaves_the_original_alone(machine):
    before = do(machine, 2, "RPUSH a x"), machine.digest()

    machine.fork().apply((b"RENAME", b"a", b"b"), 0)

    assert before == (do(machine, 3), machine.digest())


@pytest.mark.parametrize("is_prepared", [True, False], ids=["on a fork", "with an undo log"])
def test_a_rename_in_a_script_that_is_rolled_back_changes_nothing(machine, is_prepared):
    before = do(machine, 2, "RPUSH a x")
    script = b"redis.call('RENAME', 'a', 'b') redis.call('RPUSH', 'b', 'y') while true do end"
    request = (b"EVAL", script, b"0")
    if is_prepared:
        [request] = run_steps(machine.prepare(0, 10_000).rewrite_requests([request]))

    machine.begin_entry(3)
    machine.apply(request, 0)

    assert before == do(machine, 4)
    assert 1 == machine.read((b"LLEN", b"a"), 0)


def test_a_rename_does_not_change_a_snapshot_in_progress(machine):
    do(machine, 2, "RPUSH a x")
    complete, in_progress = b"".join(machine.snapshot()), machine.snapshot()

    do(machine, 3, "RENAME a b", "RPUSH b y")

    assert complete == b"".join(in_progress)
