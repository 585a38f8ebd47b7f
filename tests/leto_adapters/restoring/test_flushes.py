"""The warning about a FLUSHALL that a rollback does not undo."""

from types import SimpleNamespace

import pytest

from leto.archive.outline import Sample
from leto_adapters.restoring.flushes import warn_of_recent_flush
from leto_adapters.restoring.point_in_time import State
from tests.support.stored_logs import command

pytestmark = pytest.mark.extended

AT_1400_MS = 1_769_868_000_000  # 2026-01-31T14:00Z
HOUR_MS = 3_600_000


def state_after_flush(stamp_ms, *, sample, base_sample):
    source = SimpleNamespace(
        node_name="id1",
        outline=SimpleNamespace(samples=[sample]),
        read_entries_after=lambda _: [command(2, 1, "FLUSHALL", stamp_ms)],
    )
    return State(source=source, base=SimpleNamespace(sample=base_sample), index=2)


@pytest.mark.parametrize("correction_ms", [0, HOUR_MS, -HOUR_MS])
def test_the_time_of_a_flush_is_unix_time_also_after_the_clock_was_set(correction_ms):
    stamp_ms = AT_1400_MS - correction_ms
    sample = Sample(2, 1, stamp_ms, AT_1400_MS)
    state = state_after_flush(stamp_ms, sample=sample, base_sample=Sample(1))

    [warning] = warn_of_recent_flush(state, AT_1400_MS + 500)

    assert "500 ms before that moment" in warning
    assert warning.endswith("--before 2026-01-31T14:00:00.000Z")


def test_an_old_flush_does_not_look_recent_because_the_backup_is():
    backup = Sample(2, 1, AT_1400_MS, AT_1400_MS + HOUR_MS)
    state = state_after_flush(AT_1400_MS, sample=backup, base_sample=backup)

    assert [] == warn_of_recent_flush(state, backup.unix_ms + 500)
