"""The repair of damaged nodes during and after a split."""

import attrs

from tests.support.damage import flip_bit_in, restart_with_flipped_bit, wait_until_repaired


def test_a_node_of_a_new_shard_finds_its_leader_through_the_old_shard(with_learners):
    cluster = with_learners(repairs=True)
    cluster.divide()
    victim = cluster.new[2]

    restart_with_flipped_bit(victim, b"moves")
    wait_until_repaired(victim)

    assert cluster.new_leader.members[victim.name].node_id == victim.raft.node_id


def test_a_splitting_member_is_not_replaced_until_the_split_has_ended(world, with_learners):
    cluster = with_learners(repairs=True)
    victim, leader = cluster.new[2], cluster.leader
    old_id = victim.raft.node_id
    cluster.order()
    world.step_until(lambda: leader.raft.committed_configuration.splitting)
    victim.kill()
    flip_bit_in(victim, b"moves", "wal-")

    victim.settings = attrs.evolve(victim.settings, join="127.0.0.1:1379")
    victim.start()
    world.run(3_000)

    assert leader.raft.configuration.member(old_id) is not None
    assert "the cluster is being split" in victim.node.status.repair_state.wait_reason
