"""After all shards were lost, empty nodes return to their own shard, in any order of starts."""

import attrs
import pytest

from tests.leto.server.sharding.test_disasters import Operator, address
from tests.support.damage import find_faults


@pytest.fixture
def restored(world):
    """The operator, the restored lower shard, and a backup of the upper one."""
    operator = Operator(world)
    lower = operator.new_cluster()
    upper = operator.split(lower, 8192)
    backups = operator.back_up(lower), operator.back_up(upper)
    lower.kill()
    upper.kill()
    return operator, operator.restore(backups[0]), backups[1]


def new_node(operator, *join_addresses):
    machine = operator.new_machine()
    machine.settings = attrs.evolve(machine.settings, join=",".join(join_addresses))
    operator.start(machine)
    return machine


def test_a_node_waits_for_its_own_shard(world, restored):
    operator, lower, upper_backup = restored

    waiting = new_node(operator, "127.0.0.1:5379", address(lower))
    world.run(3_000)
    assert "its cluster lacks a shard" in waiting.consensus.own_membership.wait_reason
    upper = operator.restore(upper_backup)

    world.run_until(lambda: waiting.name in upper.members)
    assert {lower.name} == lower.members.keys()


def test_a_node_joins_the_shard_that_it_lists_first(world, restored):
    operator, lower, _ = restored

    joiner = new_node(operator, "127.0.0.1:4379", address(lower), "127.0.0.1:9379")

    world.run_until(lambda: joiner.name in lower.members)


def test_a_restored_node_has_a_warning_even_without_shards_and_join(world):
    operator = Operator(world)
    original = operator.new_cluster()

    copy = operator.restore(operator.back_up(original))

    assert [[], ["survives_no_loss"]] == [
        [condition.name for condition in find_faults(machine.node.status)]
        for machine in (original, copy)
    ]


def test_a_restored_shard_of_one_node_has_a_warning(restored):
    _, lower, _ = restored

    assert "survives_no_loss" in [condition.name for condition in find_faults(lower.node.status)]


def test_a_new_node_waits_while_its_own_shard_has_no_leader(world):
    operator = Operator(world)
    lower = operator.new_cluster()
    survivor, stopped = operator.split(lower, 8192, count=2)
    stopped.kill()
    world.run(3_000)

    joiner = new_node(operator, address(survivor), address(stopped), address(lower))
    world.run(12_000)

    assert {lower.name} == lower.members.keys()
    operator.start(stopped)
    world.run_until(lambda: joiner.name in survivor.members)


def test_a_node_that_does_not_know_its_host_leaves_it_to_the_operator(restored):
    _, lower, _ = restored

    texts = [condition.text for condition in find_faults(lower.node.status)]

    assert any(text.endswith("-join <host of id3>:3379") for text in texts), texts
