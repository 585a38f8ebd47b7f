"""The accounting of work."""

from leto.kv.storage.meter import WORK_PER_STEP, ResourceMeter


def test_a_pause_is_due_only_after_the_work_of_a_whole_step():
    meter = ResourceMeter()

    meter.count_work_towards_pause(WORK_PER_STEP - 1)
    assert not meter.is_pause_due

    meter.count_work_towards_pause(1)
    assert meter.is_pause_due
