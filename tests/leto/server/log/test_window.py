"""The window follows the entries that have been applied."""

import pytest

from leto.server import Limits
from leto.server.host.turn import Turn
from leto.server.log.batches import WriteBatcher
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.log.window import NO_WINDOW, WriteWindow

MS = 1_000
QUEUE = [PendingWrite(InternalRequester(), [(b"LREM",)] * 100, 0)]


def apply_slow_writes(window, turn, count):
    """Apply an entry with writes of 50 ms each."""
    for number in range(count):
        window.on_entry_paused((b"LREM", b"%d" % number), number * 50 * MS)
    turn.now += count * 50 * MS
    window.on_entry_applied(count * 50 * MS)


@pytest.mark.parametrize("count,idle_s,size", [(3, 0, NO_WINDOW), (20, 0, 4), (20, 60, NO_WINDOW)])
def test_only_a_recent_entry_that_has_missed_its_target_limits_a_batch(count, idle_s, size):
    window = WriteWindow(turn := Turn())

    apply_slow_writes(window, turn, count)
    turn.now += idle_s * 1_000 * MS

    assert size == window.fit(QUEUE)


@pytest.mark.parametrize("commit_ms,size", [(2, 4), (50, 8), (1_200, 16)])
def test_slow_commits_lead_to_longer_entries(commit_ms, size):
    window = WriteWindow(turn := Turn())
    apply_slow_writes(window, turn, 20)

    for _ in range(5):
        count, sent_at = window.fit(QUEUE), turn.now
        turn.now += commit_ms * MS
        window.on_batch_committed(count, sent_at)
        apply_slow_writes(window, turn, count)

    assert size == window.size


@pytest.mark.parametrize("is_shedding,size", [(False, 32), (True, 8)])
def test_the_window_opens_quickly_for_writes_that_turn_out_to_be_cheap(is_shedding, size):
    window = WriteWindow(turn := Turn())
    apply_slow_writes(window, turn, 20)

    window.on_batch_committed(window.fit(QUEUE), turn.now)
    window.on_entry_applied(0, is_shedding=is_shedding)

    assert size == window.size


def test_slow_writes_that_a_full_batch_leaves_behind_do_not_count_as_fast():
    batches = WriteBatcher(turn := Turn(), Limits(batch_bytes_max=10), 1)
    apply_slow_writes(batches.window, turn, 20)
    batches.submit([(b"SET", b"a", b"b")])
    batches.submit([(b"LREM",)] * 4)

    batches.take_committed(batches.seal(1).batch_id)
    batches.window.on_entry_applied(0)

    assert 4 == batches.window.size
