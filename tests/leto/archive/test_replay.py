"""A replay applies each entry once, and stops at a gap."""

import pytest

from leto.archive.replay import correction_after, replay
from leto.kv import KeyValueMachine
from tests.support.stored_logs import command

HOUR_MS = 3_600_000
ENTRIES = [
    command(1, 1, "INCR n", 1000),
    command(2, 1, f"DATABASE 0 CLOCK {HOUR_MS}", 2000),
    command(3, 1, "INCR n", 3000),
    command(4, 1, "FLUSHALL", 4000),
]


@pytest.mark.parametrize(
    "entries, value",
    [(ENTRIES, None), ([*ENTRIES[:3], *ENTRIES[:3]], b"2"), ([ENTRIES[0], *ENTRIES[2:]], b"1")],
)
def test_only_consecutive_entries_are_applied(entries, value):
    machine = KeyValueMachine()

    replay(machine, 0, entries)

    assert value == machine.read((b"GET", b"n"), 0)


def test_only_the_clock_command_changes_the_correction():
    assert HOUR_MS == correction_after(ENTRIES[1], 5)
    assert 5 == correction_after(command(1, 1, "SET CLOCK 7"), 5)
