"""The one ordered lane to the disk."""

import pytest

from leto.raft.errors import EventOutOfOrder
from leto.server.host.disk_queue import DiskQueue
from leto.server.host.turn import Turn


@pytest.fixture
def turn():
    return Turn()


def test_after_a_failure_nothing_is_ordered_any_more(turn):
    lane = DiskQueue(turn)
    lane.submit((), lambda _: None)
    turn.take_actions()

    lane.on_job_failed()
    lane.submit((), lambda _: None)

    assert [] == turn.take_actions()
    with pytest.raises(EventOutOfOrder):
        lane.on_job_done(1, ())
