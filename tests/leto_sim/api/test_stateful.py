"""Clusters that Hypothesis drives, rule by rule."""

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, run_state_machine_as_test

from leto_sim.api.stateful import ClusterStateMachine
from leto_sim.world.result import SimulationFailed
from tests.support.machines import Adder

FEW = settings(
    max_examples=5,
    stateful_step_count=12,
    deadline=None,
    database=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)


class Adders(ClusterStateMachine):
    machine = Adder
    commands = st.sampled_from([b"1", b"2"])

    @invariant()
    def nothing_is_taken_away(self):
        assert all(node.machine_as(Adder).total >= 0 for node in self.cluster.running)


class ServedAdders(Adders):
    level = "server"


class Forgetful(Adder):
    """Starts over when a snapshot of more than nothing is restored."""

    def snapshot(self):
        return b"0"


class Forgetfuls(Adders):
    """What is found out as soon as a command is applied a second time."""

    machine = Forgetful

    @invariant()
    def nothing_is_forgotten(self):
        totals = [node.machine_as(Adder).total for node in self.cluster.running]
        assert max(totals, default=0) < 3


@pytest.mark.timeout(600)
@pytest.mark.parametrize("adders", [Adders, ServedAdders])
def test_every_rule_may_happen_to_an_honest_machine(adders):
    run_state_machine_as_test(adders, settings=FEW)


@pytest.mark.timeout(600)
def test_an_invariant_of_the_users_is_checked_after_each_rule():
    unshrunk = settings(FEW, max_examples=50, phases=[Phase.generate])

    with pytest.raises(AssertionError, match="assert"):
        run_state_machine_as_test(Forgetfuls, settings=unshrunk)


def test_nodes_that_differ_are_found_out_in_the_end():
    cluster = Adders()
    assert b"1" == cluster.cluster.propose(b"1")
    cluster.cluster.settle()
    cluster.cluster.node("id1").machine_as(Adder).total = 9

    with pytest.raises(SimulationFailed, match="id1 holds b'9', id2 b'1'"):
        cluster.teardown()
