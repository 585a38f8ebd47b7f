"""Gossip tells each node the state of the other shards."""

from leto.server.world import Dial


def test_a_shard_that_keeps_its_leader_is_not_reported_as_failed(world, divided):
    world.run(10_500)

    assert b"cluster_slots_fail:0" in divided.execute(divided.leader, "CLUSTER INFO")


def test_messages_for_a_shard_that_is_down_do_not_each_cause_a_dial(world, divided):
    for machine in divided.new:
        machine.kill()
    world.run(3_000)
    publisher = world.client(divided.leader)
    divided.leader.orders.clear()

    for _ in range(20):
        publisher.execute("PUBLISH news text")

    assert sum(isinstance(action, Dial) for action in divided.leader.orders) < 5
