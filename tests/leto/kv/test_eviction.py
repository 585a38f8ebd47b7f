"""The control command EVICT checks each victim again when it is applied."""

import pytest

from leto.control_commands import control_command
from leto.kv import CHANGE_SETTINGS, KeyValueMachine
from leto.kv.requests.envelope import EVICT
from leto.kv.requests.transactions import watch_token_of
from leto.levels import COMMAND_LEVEL

SETTINGS = b"DATABASE 0 SETTINGS "


def machine_with_chosen_victim(write):
    """Return a machine that has applied `write` to the key `k`, and the EVICT command for it."""
    machine = KeyValueMachine()
    machine.set_command_level(COMMAND_LEVEL)
    machine.begin_entry(1)
    machine.apply(control_command(CHANGE_SETTINGS, b"maxmemory-policy", b"allkeys-lru"), 1)
    machine.apply(tuple(write.split()), 1)
    machine.begin_entry(2)
    return machine, control_command(EVICT, b"0", b"k", watch_token_of(machine.keyspace(0), b"k"))


@pytest.mark.parametrize(
    "write, change",
    [
        (b"SET k 1", b"SET k 2"),
        (b"SET k 1", b"EXPIRE k 100"),
        (b"RPUSH k 1", b"LSET k 0 2"),
        (b"SET k 1", SETTINGS + b"maxmemory-policy noeviction"),
        (b"SET k 1", SETTINGS + b"maxmemory-policy volatile-lru"),
        (b"SET k 1", SETTINGS + b"maxmemory-eviction-keys cache:*"),
        (b"SET k 1", SETTINGS + b"maxmemory-eviction-dbs 1"),
    ],
)
def test_a_victim_stays_if_it_or_the_rules_have_changed(write, change):
    machine, evict = machine_with_chosen_victim(write)
    machine.apply(tuple(change.split()), 1)

    machine.apply(evict, 1)

    assert (1, 0) == (machine.key_count, machine.evicted_count)


def test_forks_and_restored_machines_evict_alike_and_only_once():
    machine, evict = machine_with_chosen_victim(b"RPUSH k 1")
    restored = KeyValueMachine()
    restored.begin_restore()
    restored.restore_chunk(b"".join(machine.snapshot()))
    restored.finish_restore()

    for replica in (machine.fork(), restored, machine):
        replica.apply(evict, 1)
        replica.apply(evict, 1)
        assert (0, 1) == (replica.key_count, replica.evicted_count)
