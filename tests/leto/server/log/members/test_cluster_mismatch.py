"""The message with which an operator decides which of two clusters has the data."""

from leto.resp import OK


def test_a_node_without_a_leader_is_not_said_to_be_empty_while_its_keys_are_in_its_log(world):
    first, second, _ = machines = world.cluster()
    assert OK == world.client(world.leader()).execute("SET a b")
    world.run(500)
    for machine in machines:
        machine.kill()
    first.files.clear()

    first.start()  # without -join, so it starts a second cluster
    second.start()
    world.run(8_000)

    for machine in (first, second):
        message = machine.consensus.cluster_mismatch.description
        assert 1 == message.count("has 0 keys (and maybe many more in its log"), message
