"""Gossip tells each node the state of the other shards."""


def test_a_shard_that_keeps_its_leader_is_not_reported_as_failed(world, divided):
    world.run(10_500)

    assert b"cluster_slots_fail:0" in divided.execute(divided.leader, "CLUSTER INFO")
