"""A leader's own command, such as an eviction, is logged only in the term that created it."""

import pytest

from leto.raft.entries import Command
from leto.resp import OK
from leto.server import WriteMode


def correct_time(world, leader):
    leader.node_at_work._correct_time(-20_000)


def compare(world, leader):
    world.client(leader).send("RAFT COMPARE")


def upgrade(world, leader):
    world.client(leader).send("RAFT UPGRADE")


def evict(world, leader):
    config = leader.node.status.runtime_config
    config.memory_max_bytes = 1
    leader.door._eviction.update()
    config.memory_max_bytes = 0


@pytest.mark.parametrize("is_deposed", [False, True])
@pytest.mark.parametrize(
    "decide,word",
    [(correct_time, b"CLOCK"), (compare, b"COMPARE"), (upgrade, b"LEVEL"), (evict, b"EVICT")],
)
def test_a_decision_is_logged_only_in_its_term(world, decide, word, is_deposed):
    leader, *others = world.cluster(writes=WriteMode.FORWARD)
    for command in "SET a 1", "CONFIG SET maxmemory-policy allkeys-random":
        assert OK == world.client(leader).execute(command)
    world.run(100)
    others[0].applied.clear()
    if is_deposed:
        leader.cut_off()

    decide(world, leader)
    world.run(1_000)
    leader.unreachable = False
    world.run(2_000)

    logged = [each.payload.data for each in others[0].applied if isinstance(each.payload, Command)]
    assert is_deposed != any(word in data for data in logged)
