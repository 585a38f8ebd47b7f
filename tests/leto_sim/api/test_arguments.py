"""A wrong argument raises at once, with a message that names it."""

from datetime import timedelta

import pytest

from leto_adapters.replicated import Counter
from leto_sim import (
    Invariant,
    ScheduledFault,
    SimulatedCluster,
    check_machine,
    replay_commands,
    simulate,
    walk_machine,
)
from leto_sim.faults import Kill

SECOND = timedelta(seconds=1)
TOOLS = {
    "simulate": simulate,
    "check_machine": check_machine,
    "walk_machine": walk_machine,
    "SimulatedCluster": SimulatedCluster,
    "replay_commands": lambda machine, **options: replay_commands(machine, [], **options),
}


def holds(_):
    return True


def yields(_):
    yield False


async def awaits(_):
    return False


@pytest.mark.parametrize("tool", TOOLS)
def test_an_instance_in_place_of_a_class(tool):
    with pytest.raises(TypeError, match=r"machine must be a class.* of type Counter"):
        TOOLS[tool](Counter())


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize(
    "invariants, text",
    [
        (holds, "invariants must be a list"),
        (Invariant("x", holds), "invariants must be a list"),
        ({"x": holds}, "invariants must be a list of functions"),
        ([yields], "invariant yields must not be"),
        ([awaits], "invariant awaits must not be"),
    ],
)
def test_wrong_invariants(tool, invariants, text):
    with pytest.raises(TypeError, match=text):
        TOOLS[tool](Counter, invariants=invariants)


@pytest.mark.parametrize(
    "tools, options, text",
    [
        ("check_machine walk_machine", {"seeds": 2}, r"seeds must .* range\(2\)"),
        ("simulate SimulatedCluster replay_commands", {"nodes": 0}, "nodes=0"),
        ("simulate SimulatedCluster replay_commands", {"nodes": ["a"]}, "nodes must be"),
        ("simulate walk_machine", {"workload": [b"x"]}, "workload must be"),
        ("simulate SimulatedCluster", {"faults": [Kill(0, 1)]}, "list of ScheduledFault"),
        (
            "simulate SimulatedCluster",
            {"faults": ScheduledFault(fault=object(), for_us=1)},
            "faults must be a list",
        ),
    ],
)
def test_other_wrong_options(tools, options, text):
    for tool in tools.split():
        with pytest.raises((TypeError, ValueError), match=text):
            TOOLS[tool](Counter, **options)


@pytest.mark.parametrize(
    "call, text",
    [
        (lambda cluster: cluster.run_for(SECOND), "for_us must be a number of microseconds"),
        (lambda cluster: cluster.client(within_us=SECOND).add(1), "within_us must be"),
        (lambda cluster: cluster.interrupt_calls(after_us=SECOND), "after_us must be"),
        (lambda cluster: cluster.propose("add"), "a command must be bytes"),
        (lambda cluster: cluster.submit("add"), "a command must be bytes"),
    ],
)
def test_a_wrong_call_of_a_cluster_changes_nothing(call, text):
    cluster = SimulatedCluster(Counter)
    started_us = cluster.now_us

    with pytest.raises(TypeError, match=text):
        call(cluster)

    assert (started_us, []) == (cluster.now_us, cluster.sent_commands)


@pytest.mark.parametrize("level", ["node", "server"])
def test_a_float_is_a_duration_and_a_bytearray_is_a_command(level):
    cluster = SimulatedCluster(Counter, level=level)

    cluster.slow_down("id2", 1e3)
    cluster.stall_disk("id3", 1e6)
    cluster.run_for(1e6)
    cluster.crash("id1")
    cluster.start("id1")
    cluster.settle(within_us=float("inf"))

    assert b"[1]" == cluster.propose(bytearray(cluster.calls.add(1)))
