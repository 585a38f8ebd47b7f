"""A wrong machine fails a test that has no option, and a correct rejection does not."""

import random

import pytest

from leto.replicated import Machine, command
from leto_sim import (
    ClusterStateMachine,
    CommandWorkload,
    Invariant,
    MachineBroken,
    SimulatedCluster,
    SimulationFailed,
    check_machine,
    encoded_calls,
    replay_commands,
    simulate,
    walk_machine,
)


class Lease(Machine):
    """The mistake: a holder stays in the list after its lease has expired."""

    holders: list[str]
    until_ms: int = 0

    @command
    def take(self, owner: str) -> bool:
        if self.now_ms < self.until_ms:
            return False
        self.holders.append(owner)
        self.until_ms = self.now_ms + 100
        return True


def one_holder(lease):
    assert len(lease.holders) <= 1


def take_twice():
    cluster = SimulatedCluster(Lease, invariants=[one_holder])
    cluster.client().take("ann")
    cluster.run_for(1_000_000)
    cluster.client().take("bob")


@pytest.mark.extended
@pytest.mark.parametrize(
    "run",
    [
        take_twice,
        lambda: simulate(Lease, events=1_000, invariants=[one_holder]),
        lambda: walk_machine(Lease, invariants=[one_holder], seeds=range(8)),
    ],
    ids=["by hand", "simulate", "walks"],
)
def test_time_passes_and_a_violation_is_raised(run):
    with pytest.raises(SimulationFailed) as failure:
        run()

    assert "one_holder" == failure.value.result.violation.property_name


def test_an_invariant_that_returns_its_offenders_is_an_error():
    offenders = Invariant("no holder", lambda cluster: [each.name for each in cluster.running])

    with pytest.raises(TypeError, match="'no holder' returns a value of type list"):
        SimulatedCluster(Lease, invariants=[offenders]).client().take("ann")


class Queue(Machine):
    jobs: list[int]

    @command
    def push(self, job: int) -> None:
        self.jobs.append(jbo if job > 5 else job)  # noqa: F821 - the mistake


PUSH = encoded_calls(Queue).push(7)
CRASH = (
    r"push\(job=\d+\) crashes with NameError: name 'jbo' is not defined"
    r" \(test_defaults.py:\d+: self.jobs.append.*; to reject a call, use `raise`"
)


@pytest.mark.extended
@pytest.mark.parametrize(
    "run",
    [
        lambda: check_machine(Queue, seeds=range(1), events=300, examples=20),
        lambda: simulate(Queue, events=300),
        lambda: simulate(Queue, events=300, workload=CommandWorkload(commands=[PUSH])),
        lambda: SimulatedCluster(Queue).client().push(7),
        lambda: SimulatedCluster(Queue, level="server").client().push(7),
        lambda: type("Steps", (ClusterStateMachine,), {"machine": Queue})().propose_script([PUSH]),
    ],
    ids=["check_machine", "generated", "workload", "by hand", "server", "stateful"],
)
def test_a_crash_names_its_call_its_line_and_the_way_to_reject(run):
    with pytest.raises((MachineBroken, SimulationFailed), match=CRASH) as failure:
        run()

    assert "~at[" not in str(failure.value)


def test_a_crash_shows_the_calls_before_it_and_a_test_without_times():
    with pytest.raises(MachineBroken) as failure:
        replay_commands(Queue, [encoded_calls(Queue).push(1), PUSH])

    assert "1  push(1)\n    2  push(7)" in str(failure.value)
    assert "now_ms" not in str(failure.value)


def machine_with(body):
    class Raising(Machine):
        items: list[int]

        @command
        def call(self) -> None:
            body(self)

    return Raising


def divide(machine):
    return 1 // len(machine.items)


def check(machine):
    assert machine.items


def misspell(machine):
    machine.itmes = [1]


def reject(_machine):
    raise RuntimeError("closed")


def reject_after_a_crash(machine):
    try:
        divide(machine)
    except ZeroDivisionError:
        raise ValueError("there are no items") from None


@pytest.mark.parametrize(
    "body, error",
    [
        (divide, "ZeroDivisionError"),
        (lambda machine: machine.itmes, "AttributeError"),
        (misspell, "AttributeError"),
        (check, "AssertionError"),
    ],
)
def test_an_error_that_no_argument_explains_is_a_crash(body, error):
    with pytest.raises(SimulationFailed, match=rf"call\(\) crashes with {error}"):
        SimulatedCluster(machine_with(body)).client().call()


@pytest.mark.parametrize(
    "body, error",
    [
        (reject, RuntimeError),
        (reject_after_a_crash, ValueError),
        (lambda machine: machine.items.pop(), IndexError),
        (lambda machine: random.Random(0).choice(machine.items), IndexError),
        (lambda _: {}["name"], KeyError),
        (lambda _: int("one"), ValueError),
    ],
)
def test_a_raise_a_lookup_or_a_conversion_rejects_a_call(body, error):
    client = SimulatedCluster(machine_with(body)).client()

    with pytest.raises(error):
        client.call()
