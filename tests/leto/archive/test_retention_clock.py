"""Files do not expire because the clock is briefly wrong."""

import pytest

from leto.archive.retention_clock import RetentionClock


def test_a_forward_jump_counts_only_once_it_has_lasted():
    clock = RetentionClock(retention_ms=100)
    readings = [(1000, 0), (9010, 10), (1020, 20), (9030, 30), (9120, 120), (9121, 121), (500, 130)]

    assert [1000, 1010, 1020, 1030, 1120, 9121, 500] == [clock.observe(*each) for each in readings]


@pytest.mark.parametrize(
    "backup_times_ms, expected", [([900, 1000, 9000], 1200), ([8900, 9000], 9050), ([], 9050)]
)
def test_a_restart_does_not_make_a_recent_jump_count(backup_times_ms, expected):
    clock = RetentionClock(retention_ms=100)

    clock.resume(9050, backup_times_ms, 0)

    assert expected == clock.observe(9060, 0)
