from collections import Counter

import pytest

from leto.server import WriteMode


@pytest.mark.extended
@pytest.mark.parametrize("node_count", [3, 5])
@pytest.mark.parametrize("clients_per_node", [1, 3])
def test_nodes_take_turns_although_the_holder_asks_again_at_once(
    world, node_count, clients_per_node
):
    nodes = world.cluster(node_count, writes=WriteMode.FORWARD)
    clients = [(node.name, world.client(node)) for node in nodes * clients_per_node]
    world.client(nodes[0]).execute("RPUSH token 1")
    for _, client in clients:
        client.send("BLPOP token 0")
    turns = Counter()

    for _ in range(150):
        world.run(3)
        for name, client in clients:
            if (b"token", b"1") in client.received():
                turns[name] += 1
                client.send("RPUSH token 1", "BLPOP token 0")
                break

    assert min(turns[node.name] for node in nodes) > turns.total() / node_count / 2, turns


@pytest.mark.parametrize("job_count, delay_ms", [(1, 21), (20, 1)])
def test_only_scarce_elements_wait_for_another_nodes_client(world, job_count, delay_ms):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    winner, loser, producer = world.client(leader), world.client(follower), world.client(leader)
    for client in winner, loser:
        client.send("BLPOP jobs 0")
    producer.execute("RPUSH jobs 1")
    world.run(100)
    assert [(b"jobs", b"1")] == winner.received()
    loser.disconnect()

    producer.execute("RPUSH jobs" + " 2" * job_count)
    winner.send("BLPOP jobs 0")
    world.run(delay_ms)

    assert [(b"jobs", b"2")] == winner.received()
