"""Clusters that Hypothesis drives, rule by rule."""

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule, run_state_machine_as_test

from leto.replicated import Machine, command
from leto_sim import MachineBroken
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


class BoundedAdders(Adders):
    @invariant()
    def the_total_stays_small(self):
        assert all(node.machine.total < 2 for node in self.cluster.running), "too large"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("adders", [Adders, ServedAdders])
def test_every_rule_may_happen_to_an_honest_machine(adders):
    run_state_machine_as_test(adders, settings=FEW)


@pytest.mark.timeout(600)
def test_an_invariant_of_the_users_is_checked_after_each_rule():
    unshrunk = settings(FEW, max_examples=50, phases=[Phase.generate])

    with pytest.raises(AssertionError, match="too large"):
        run_state_machine_as_test(BoundedAdders, settings=unshrunk)


def test_nodes_that_differ_are_found_out_in_the_end():
    cluster = Adders()
    assert b"1" == cluster.cluster.propose(b"1")
    cluster.cluster.settle()
    cluster.cluster.node("id1").machine_as(Adder).total = 9

    with pytest.raises(SimulationFailed, match="id1 holds b'9', id2 b'1'"):
        cluster.teardown()


class HiddenCounter(Adder):
    """A machine whose snapshots lack the number of commands, which its results contain."""

    count = 0

    def apply(self, command):
        self.count += 1
        return super().apply(command) + b" #%d" % self.count


class HiddenCounters(ClusterStateMachine):
    machine = HiddenCounter
    commands = st.just(b"1")

    def teardown(self):
        """Leave it to the rules to find the bug."""


@pytest.mark.timeout(600)
def test_the_built_in_rules_restore_snapshots_and_the_violation_is_reported():
    unshrunk = settings(FEW, max_examples=100, stateful_step_count=30, phases=[Phase.generate])

    with pytest.raises(SimulationFailed, match="deterministic") as failure:
        run_state_machine_as_test(HiddenCounters, settings=unshrunk)

    assert any("seed = " in note for note in failure.value.__notes__)


def test_state_that_snapshots_omit_is_found_in_the_end_without_a_restart():
    state = HiddenCounters()
    state.cluster.propose(b"1")

    with pytest.raises(MachineBroken, match="command 2 returns a different result"):
        ClusterStateMachine.teardown(state)


def test_teardown_does_not_replace_the_failure_of_a_rule():
    state = Adders()
    state.cluster.wait_for_leader()
    state.cluster.node("id1").machine.total = 9

    def fail_as_in_hypothesis():
        try:
            raise KeyError("the cause")
        finally:
            state.teardown()

    with pytest.raises(KeyError, match="the cause"):
        fail_as_in_hypothesis()


@pytest.mark.parametrize("seed", [None, 7])
def test_examples_use_different_seeds_unless_the_class_sets_one(seed):
    seeds = set()

    class Seeded(Adders):
        def teardown(self):
            seeds.add(self.cluster.scenario.seed)

    Seeded.seed = seed
    run_state_machine_as_test(Seeded, settings=settings(FEW, stateful_step_count=1))

    assert len(seeds) > 1 if seed is None else {7} == seeds


class Tally(Machine):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


def test_the_built_in_rules_call_the_commands_of_a_class():
    @settings(FEW, max_examples=2)
    @given(st.data())
    def propose_once(data):
        state = type("Tallies", (ClusterStateMachine,), {"machine": Tally})()
        state.cluster.wait_for_leader()
        state.propose(data)
        assert [b'["add"'] == [call[:6] for call in state.acknowledged]

    propose_once()


def test_without_commands_only_the_users_rules_change_the_machine():
    class Tallies(ClusterStateMachine):
        machine = Tally
        commands = None

        @rule()
        def add_nothing(self):
            assert 0 == self.cluster.client().add(0).result_or(0)

    run_state_machine_as_test(Tallies, settings=FEW)
