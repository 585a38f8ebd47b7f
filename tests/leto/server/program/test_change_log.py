"""The change log keeps exactly the newest calls that fit, however they were grouped."""

import random

import pytest

from leto.server.program import change_log
from leto.server.program.change_log import CallRecord, ChangeLog, ChangesLost


def test_the_feed_matches_a_plain_list(monkeypatch):
    monkeypatch.setattr(change_log, "CHANGES_MAX", 7)
    monkeypatch.setattr(change_log, "CHANGES_BYTES_MAX", 40)
    log, rng, expected, start = ChangeLog(), random.Random(1), [], (1, 0)

    for step in range(300):
        if step % 3 == 0:
            log.begin_entry(step + 1, 0)
        bodies = [rng.randbytes(rng.choice([1, 1, 1, 2, 8, 25])) for _ in range(rng.randint(1, 9))]
        index, last = log.executed
        expected += [
            CallRecord((index, n), step, body, body) for n, body in enumerate(bodies, last + 1)
        ]
        while expected[7:] or (expected[1:] and sum(len(call.body) for call in expected) > 20):
            start = expected.pop(0).position
        log.append_executed(step, bodies, bodies)

        log.check_invariants()
        positions = [start, *(call.position for call in expected)]
        assert [*expected, None] == list(map(log.first_after, positions))
    with pytest.raises(ChangesLost):
        log.first_after((start[0], start[1] - 1))
