"""A server's commands take simulated time, in proportion to the work that they count."""

from types import SimpleNamespace

from leto.kv.storage.meter import WORK_PER_STEP, ResourceMeter
from leto_sim.systems.servers.work import WorkCosts, WorkTimer


def test_commands_and_their_long_work_are_charged_once():
    meter, applier = ResourceMeter(), SimpleNamespace(commands_applied=3)
    status = SimpleNamespace(store=SimpleNamespace(meter=meter), applier=applier)
    timer = WorkTimer(WorkCosts(command_us=10, step_us=1_000), status)

    meter.charge(WORK_PER_STEP * 5 // 2)

    assert [2_530, 0] == [timer.take_elapsed_us(), timer.take_elapsed_us()]
