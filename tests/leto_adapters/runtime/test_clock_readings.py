"""The two clock readings with which a turn begins."""

import pytest

from leto_adapters.runtime import clock


@pytest.mark.plain
def test_a_pause_between_the_readings_is_no_jump_of_the_wall_clock(monkeypatch):
    seconds = iter([1])  # the first reading; all later ones come after a pause
    monkeypatch.setattr(clock, "monotonic_us", lambda: next(seconds, 12) * 1_000_000)
    monkeypatch.setattr(clock, "unix_ms", lambda: next(seconds, 12) * 1_000)

    assert (12_000_000, 12_000) == clock.read_both()
