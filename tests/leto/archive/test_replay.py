"""A replay stops exactly before its cutoff, and says if it could not get there."""

import pytest

from leto.archive.replay import Cutoff, ReplayEnd, correction_after, replay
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
    "entries, cutoff, index, end, value",
    [
        (ENTRIES, Cutoff(index=4), 3, ReplayEnd.CUTOFF, b"2"),
        (ENTRIES[:3], Cutoff(index=4), 3, ReplayEnd.CUTOFF, b"2"),
        (ENTRIES, Cutoff(unix_ms=HOUR_MS + 4000), 3, ReplayEnd.CUTOFF, b"2"),
        (ENTRIES, Cutoff(unix_ms=4000), 2, ReplayEnd.CUTOFF, b"1"),
        (ENTRIES, Cutoff(unix_ms=HOUR_MS + 4001), 4, ReplayEnd.END_OF_LOG, None),
        ([*ENTRIES[:3], *ENTRIES[:3]], Cutoff(), 3, ReplayEnd.END_OF_LOG, b"2"),
        ([ENTRIES[0], *ENTRIES[2:]], Cutoff(index=4), 1, ReplayEnd.GAP, b"1"),
    ],
)
def test_where_and_why_a_replay_ends(entries, cutoff, index, end, value):
    machine = KeyValueMachine()

    assert (index, end) == replay(machine, 0, entries, cutoff)
    assert value == machine.read((b"GET", b"n"), 0)


def test_only_the_clock_command_changes_the_correction():
    assert HOUR_MS == correction_after(ENTRIES[1], 5)
    assert 5 == correction_after(command(1, 1, "SET CLOCK 7"), 5)
