"""A node frees the memory of expired keys, even if no further entry is applied."""

import pytest

from leto.resp import OK, encode_request
from leto.server import Limits
from leto.server.world import Transmit

KEY_COUNT = 1_500  # several times as many as one entry deletes
FILL = f"for i = 1, {KEY_COUNT} do redis.call('SET', 'key' .. i, 'value', 'PX', 1000) end"


def script(source):
    return encode_request((b"EVAL", source.encode(), b"0"))


def store(machine):
    return machine.server.status.store


def test_a_full_cluster_accepts_writes_again_when_its_keys_have_expired(world):
    machines = world.cluster(limits=Limits(memory_max_bytes=100_000))
    client = world.client(machines[0])
    client.send_raw(script(FILL))
    world.run(100)
    assert [None] == client.received()
    assert client.execute("SET a b").message.startswith("OOM")

    world.run(2_000)

    assert [0, 0, 0] == [store(machine).memory_bytes for machine in machines]
    assert OK == client.execute("SET a b")


def test_expired_keys_are_not_deleted_under_a_running_script(world):
    machine = world.founded()
    client = world.client(machine)
    client.send_raw(script(FILL))
    world.run(100)
    world.step_until(lambda: store(machine).key_count == 0)
    old_index = machine.raft.last_log.index
    slow_script = script("for i = 1, 3e6 do end redis.call('SET', 'a', 'b')")

    client.end.other.receive(slow_script * 12)  # without letting the node settle
    world.step_until(lambda: machine.raft.last_log.index > old_index)

    # The scripts ran on a fork, which shares the keyspace's buckets and its index of expiry times.
    assert store(machine).has_unfreed_values
    world.run(100)
    assert not store(machine).has_unfreed_values


@pytest.mark.extended
def test_the_events_of_a_mass_expiry_reach_each_subscriber_in_few_writes(world):
    machine = world.founded()
    client, subscribers = world.client(machine), [world.client(machine) for _ in range(50)]
    assert OK == client.execute("CONFIG SET notify-keyspace-events Ex")
    for subscriber in subscribers:
        subscriber.execute("SUBSCRIBE __keyevent@0__:expired")
    client.send(*[f"SET session{n} 1 PXAT {world.unix_ms + 100}" for n in range(1_000)])

    world.run(1_000)

    sent = [each.connection for each in machine.orders if isinstance(each, Transmit)]
    assert 1_000 == len(subscribers[0].received())
    assert 3 < sent.count(subscribers[0].connection) < 10, "the steps are neither one, nor tiny"
