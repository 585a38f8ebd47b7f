"""Files do not expire because the clock is briefly wrong."""

from leto.archive.retention_clock import RetentionClock


def test_a_forward_jump_counts_only_once_it_has_lasted():
    clock = RetentionClock(retention_ms=100)
    readings = [(1000, 0), (9010, 10), (1020, 20), (9030, 30), (9120, 120), (9121, 121), (500, 130)]

    assert [1000, 1010, 1020, 1030, 1120, 9121, 500] == [clock.observe(*each) for each in readings]
