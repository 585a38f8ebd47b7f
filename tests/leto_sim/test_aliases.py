"""The simulator's names from earlier releases, which still work."""

from typing import get_args

import attrs
import pytest

from leto_sim import (
    CommandWorkload,
    CustomFault,
    Scenario,
    ScheduledFault,
    SimulatedCluster,
    Workload,
    faults,
    simulate,
)
from leto_sim.scenario_files import SavedScenario, read_scenario, write_scenario
from tests.support.machines import Adder

RELEASED_FAULTS = """
    Crash Pause Freeze Revolt SlowDown DriftClock TakeSnapshotNow CutLinks CutRing FlapLinks Swizzle
    ClogLinks SlowLinks Isolate StallDisk FailDisk FillDisk FailReads LoseDisk AddNode RemoveNode
    Secede TransferLeadership LoseQuorum ForceInVain CrashWhileWriting CrashWhenSending
    CutOffWhenSending TakeSnapshotWhileBusy Oust AskInVain Ambush AskLeaders BareQuorum AdvanceClock
    StopClock Strand Storm StallMachine SpoilChunks CorruptDisk Reshape Blunder SetLease CutPower
    CutPowerWhileSaving StopServer MoveServer DamageDisk ResetStreams JumpClock ChangeKey PassHours
    TypeCommand
"""


def test_each_released_fault_is_stored_under_its_released_name():
    for name in RELEASED_FAULTS.split():
        fault_class = getattr(faults, name)

        assert fault_class in get_args(faults.Fault | faults.ServerFault)
        assert name == faults.stored_fault_name(fault_class)


def test_a_scenario_file_is_written_with_the_old_names_and_read_with_both():
    plan = (faults.PlannedFault(1, faults.CrashNewLeaders(1, 2, 3, drops_messages=True)),)
    saved = SavedScenario(level="node", scenario=Scenario(seed=1, plan=plan))

    old = write_scenario(saved)
    new = old.replace("Ambush", "CrashNewLeaders").replace("unheard", "drops_messages")

    assert 'fault = "Ambush", leaders = 1, delay_us = 2, down_us = 3, unheard = true' in old
    assert saved == read_scenario(old) == read_scenario(new)


def test_a_renamed_field_is_an_argument_and_an_attribute_under_its_old_name():
    fault = faults.FillDisk(0, 5, to_the_brim=True)

    assert faults.FillDisk(0, 5, including_reserve=True) == fault
    assert fault.to_the_brim
    assert faults.FillDisk(0, 5) == attrs.evolve(fault, to_the_brim=False)


@pytest.mark.parametrize("bases", [(), (CustomFault,)])
@pytest.mark.parametrize("begin,end", [("inject", "heal"), ("strike", "mend")])
def test_a_custom_fault_may_define_either_pair_of_methods(bases, begin, end):
    calls = []
    methods = {name: lambda _self, _cluster, name=name: calls.append(name) for name in (begin, end)}
    fault = ScheduledFault(fault=type("Outage", bases, methods)(), at_us=10, for_us=10)

    SimulatedCluster(faults=[fault]).run_for(100)

    assert [begin, end] == calls


@pytest.mark.parametrize("check,final", [("check", "final_requests"), ("judge", "last_look")])
def test_a_workload_may_override_either_pair_of_methods(check, final):
    calls = []

    def recording(name):
        def method(self, argument):
            calls.append(name)
            return getattr(CommandWorkload, name)(self, argument)

        return method

    workload = type("Mine", (CommandWorkload,), {name: recording(name) for name in (check, final)})

    simulate(Adder, events=50, workload=workload(commands=[b"1"])).raise_if_violated()

    assert [final, check] == calls
    assert hasattr(Workload, check)
