"""`walk_machine` finds the faults of a user's state machine."""

import pytest

from leto.replicated import Machine, command
from leto_sim import CommandWorkload, Invariant, SimulationFailed, walk_machine

pytestmark = pytest.mark.filterwarnings("ignore::leto_sim.runs.limits.ConstantsAreCompiled")


class Counter(Machine):
    total: int

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


class ForgetfulCounter:
    """Its snapshot lacks the total."""

    total = 0

    def apply(self, command):
        self.total += 1
        return b"%d" % self.total

    def snapshot(self):
        return b""

    def restore(self, content):
        pass


def test_a_correct_class_passes():
    walk_machine(Counter, seeds=range(5))


def test_an_incomplete_snapshot_is_found_and_shrunk():
    with pytest.raises(SimulationFailed) as failure:
        walk_machine(ForgetfulCounter, workload=CommandWorkload(commands=[b"add"]))

    assert failure.value.result.events < 20


def test_an_invariant_is_checked():
    with pytest.raises(SimulationFailed, match="nothing is committed"):
        walk_machine(Counter, invariants=[Invariant("nothing is committed", is_empty)], seeds=[0])


def is_empty(cluster):
    return cluster.commits == 0
