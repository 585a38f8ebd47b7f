"""Which lagging nodes the other writers wait for."""

import pytest

from leto_adapters.database.node.lag import OverloadDetector

NODE_BYTES = 100  # what the node applies between two reports
INTERVAL_S = 0.5


def overloaded_after(written_bytes):
    """Return the verdict after the leader has applied each of these amounts in one interval."""
    detector, verdicts = OverloadDetector(), []
    for count in range(len(written_bytes) + 1):
        now = count * INTERVAL_S
        detector.on_report((count + 1) * NODE_BYTES, sum(written_bytes[:count]), now)
        verdicts.append(detector.is_overloaded(now))
    return verdicts[1:]


@pytest.mark.parametrize(
    "written_bytes", [[99] * 100, [5000, 5000, 10, 5000, 10], [399, 0, 0, 0] * 25]
)
def test_light_writers_and_bursts_overload_no_node(written_bytes):
    assert not any(overloaded_after(written_bytes))


def test_repeated_bursts_that_outgrow_the_link_are_noticed_after_twenty_seconds():
    verdicts = overloaded_after([401, 0, 0, 0] * 25)

    assert [False] * 39 + [True] * 61 == verdicts


def test_a_node_stays_overloaded_for_a_minute_after_its_backlog_has_last_grown():
    verdicts = overloaded_after([101] * 3 + [0] * 100 + [101] + [0] * 120)

    assert [False] * 2 + [True] * 221 + [False] == verdicts


def test_a_node_that_is_stuck_is_no_longer_overloaded():
    detector = OverloadDetector()
    for now in range(4):
        detector.on_report(now + 1, 2 * now, now)
    assert detector.is_overloaded(4)

    detector.on_report(4, 100, now=12)

    assert not detector.is_overloaded(12)
