"""The search for members at the addresses in -join."""


def test_no_probe_stays_connected_once_a_node_has_found_its_cluster(world):
    leader, _ = world.cluster(2)

    for _ in range(20):
        world.run(1_000)
        assert not leader.node.status.clients.connected
