"""Every container is found that can be reached, and what exceeds its bound is named."""

from collections import deque

import attrs
import pytest

from leto_sim.checkers.memory import ObjectWalker, check_busy_memory, make_idle_check
from leto_sim.systems.cores.cluster import CoreCluster
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.world.result import PropertyViolated


@attrs.frozen
class Value:
    cached: dict[int, int] = attrs.field(factory=lambda: {1: 1})


class Part:
    __slots__ = ("bytes_", "owner")

    def __init__(self, owner):
        self.owner = owner
        self.bytes_ = bytearray(b"abc")


class Compiled:
    """Has neither slots nor a dictionary, but says what it has, as mypyc makes it."""

    __mypyc_attrs__ = ("waiting",)
    waiting = property(lambda _: [1, 2])


class Whole:
    def __init__(self):
        self.parts = deque([Part(self), Part(self)])
        self.names = {"a": ["b"]}
        self.ids = {1, 2, 3}
        self.value = Value()
        self.pair = ([1], 2)
        self.secret = [1, 2, 3, 4]
        self.compiled = Compiled()


def test_every_container_is_found_by_the_way_that_leads_to_it():
    walk = ObjectWalker(__name__.partition(".")[0], frozenset({"Whole.secret"}))

    found = {one.path: one.size for one in walk.container_sizes(Whole(), "whole")}

    assert {
        "whole.parts": 2,
        "whole.names": 1,
        "whole.ids": 3,
        "whole.names[]": 1,
        "whole.parts[].bytes_": 3,
        "whole.compiled.waiting": 2,
    } == found


@pytest.fixture
def process():
    return CoreCluster(Scenario(seed=1, nodes=3)).live_processes[0]


def leak(process, count):
    process.node._state.proposals.extend(range(count))


def test_a_node_at_work_holds_less_than_clients_could_ask_for(process):
    check_busy_memory(process)
    leak(process, 10_001)

    with pytest.raises(PropertyViolated, match=r"id1 holds 10001 in node\._state\.proposals"):
        check_busy_memory(process)


def test_a_node_at_rest_holds_no_request(process):
    rest = make_idle_check(lambda: [process])
    assert not rest.has_passed
    leak(process, 1)
    rest.poll()

    with pytest.raises(
        PropertyViolated, match=r"idle, but node\._state\.proposals still has size 1"
    ):
        rest.raise_violation()
