"""A node without -maxmemory refuses writes before the system ends its process."""

import pytest

from leto.resp import OK, encode_requests
from leto.server import Limits, WriteMode
from leto.server.log import errors
from leto.server.world import DiskSpaceMeasured, ProcessUsage

MIB = 1 << 20


def measure(machine, resident_bytes, memory_max_bytes=256 * MIB):
    """Let the node see how much memory its process takes."""
    use = ProcessUsage(
        process_id=1,
        resident_bytes=resident_bytes,
        user_us=0,
        system_us=0,
        memory_max_bytes=memory_max_bytes,
    )
    machine.server.status.process_usage = lambda: use
    machine.tell(DiskSpaceMeasured(1 << 40))
    machine.world.settle()


def limit(client):
    return int(client.execute("CONFIG GET maxmemory")[1])


def fill(client, count=80):
    for number in range(count):
        assert OK == client.execute(b"SET key%d " % number + b"x" * MIB)


@pytest.mark.extended
def test_the_limit_follows_from_the_memory_that_is_left(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)

    measure(machine, 40 * MIB)
    assert 85 * MIB < limit(client) < 90 * MIB  # half of what is left of 85 %

    fill(client)
    measure(machine, 260 * MIB)
    assert client.execute("SET a b").message.startswith("OOM")
    assert b"x" * MIB == client.execute("GET key1")
    assert machine.messages("memory full: writes that add data are refused")

    client.execute("FLUSHALL")
    client.execute("SNAPSHOT")
    measure(machine, 250 * MIB)  # Python gives little back, but uses it again
    assert OK == client.execute("SET a b")
    assert machine.messages("memory use is below the limit again: writes are accepted")


def test_eviction_keeps_a_cache_below_the_derived_limit(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)
    assert OK == client.execute("CONFIG SET maxmemory-policy allkeys-lru")

    for number in range(40):
        measure(machine, 60 * MIB, memory_max_bytes=64 * MIB)
        assert OK == client.execute(b"SET key%d " % number + b"x" * (MIB // 10))

    assert 5 < client.execute("DBSIZE") < 40
    assert not machine.messages("memory full: writes that add data are refused")


def test_the_limit_shrinks_to_zero_while_the_process_grows_and_its_data_does_not(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)
    measure(machine, 40 * MIB)
    fill(client, 10)
    limits = []

    for percent in (80, 85, 88, 91, 94, 96):
        measure(machine, 256 * MIB * percent // 100)
        limits.append(limit(client))

    assert limits[0] == limits[1] > limits[2] > limits[3] > limits[4] > 1_000 > limits[5]
    assert client.execute("SET a b").message.startswith("OOM")
    assert 1 == len(machine.messages("memory is fragmented: the automatic maxmemory is lowered"))
    assert b"restart the nodes" in client.execute("INFO health")
    measure(machine, 200 * MIB)
    assert b"restart the nodes" not in client.execute("INFO health")
    assert OK == client.execute("SET a b")


def test_the_leader_rejects_writes_that_would_end_a_fragmented_follower(world):
    leader, follower, _ = world.cluster(limits=Limits(derives_memory_max=True))
    client = world.client(leader)
    fill(client, 1)
    for resident_bytes in (40 * MIB, 250 * MIB):
        measure(follower, resident_bytes)

    measure(leader, 50 * MIB)

    assert client.execute("SET a b").message.startswith("OOM")
    follower.kill()
    world.run(3_000)
    measure(leader, 50 * MIB)
    assert OK == client.execute("SET a b")


def test_a_cache_grows_again_once_a_fragmented_follower_is_down(world):
    leader, follower, _ = world.cluster(limits=Limits(derives_memory_max=True))
    client = world.client(leader)
    client.execute("CONFIG SET maxmemory-policy allkeys-lru")
    world.run(100)
    for resident_bytes in (40 * MIB, 245 * MIB):
        measure(follower, resident_bytes)
    fill(client, 5)
    assert client.execute("DBSIZE") < 5

    follower.kill()
    fill(client, 5)

    assert 5 == client.execute("DBSIZE")


def send_burst(world, machine, prefix):
    """Let 20 clients send 0.8 MB each at once, and return all replies."""
    clients = [world.client(machine) for _ in range(20)]
    for number, client in enumerate(clients):
        keys = [b"%b:%d:%d" % (prefix, number, index) for index in range(8)]
        client.end.other.receive(encode_requests([(b"SET", key, b"p" * 100_000) for key in keys]))
    return clients


@pytest.mark.extended
def test_writes_wait_for_eviction_instead_of_failing(world):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    producer, store = world.client(follower), leader.node.status.store
    settings = "maxmemory 4mb maxmemory-policy allkeys-lru maxmemory-eviction-keys cache:*"
    assert OK == producer.execute(f"CONFIG SET {settings}")
    world.run(100)
    clients = send_burst(world, leader, b"cache") + send_burst(world, follower, b"cache:other")
    sizes = []

    world.step_until(lambda: sizes.append(store.memory_bytes) or store.evicted_count > 100)

    assert 1 == producer.execute("RPUSH jobs job")
    world.run(1_000)
    assert [[OK] * 8] * 40 == [client.received() for client in clients]
    assert max(sizes) < 13 * MIB


def test_queued_writes_get_oom_if_eviction_cannot_free_enough(world):
    machine = world.founded()
    settings = "maxmemory 4mb maxmemory-policy allkeys-lru maxmemory-eviction-keys cache:*"
    admin = world.client(machine)
    assert OK == admin.execute(f"CONFIG SET {settings}")
    assert OK == admin.execute("SET cache:a b")

    clients = send_burst(world, machine, b"session")
    world.run(1_000)

    replies = [reply for client in clients for reply in client.received()]
    assert (160, {OK, errors.OUT_OF_MEMORY}) == (len(replies), set(replies))
    assert machine.node.status.store.memory_bytes < 13 * MIB


def test_a_script_may_use_only_part_of_the_memory_that_is_left(world):
    machine = world.founded()
    client = world.client(machine)
    script = "EVAL return#('x'):rep(2^24+2^22) 0"

    measure(machine, 40 * MIB, memory_max_bytes=100 * MIB)
    assert "too much memory" in client.execute(script).message

    measure(machine, 40 * MIB, memory_max_bytes=1024 * MIB)
    assert 20 * MIB == client.execute(script)


def test_compiled_scripts_leave_less_memory_for_data(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)
    measure(machine, 200 * MIB)
    limit_before = limit(client)

    assert MIB == client.execute(b"EVAL_RO return#'" + b"x" * MIB + b"' 0")
    measure(machine, 200 * MIB)

    assert limit(client) < limit_before - MIB


def test_a_transaction_with_a_script_that_only_reads_needs_no_room(world):
    client = world.client(world.founded())
    assert OK == client.execute("SET a b") == client.execute("CONFIG SET maxmemory 1")
    assert client.execute("SET a c").message.startswith("OOM")

    client.send("MULTI", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 a", "EXEC")
    world.run(100)

    assert (b"b",) == client.received()[-1]


def test_what_an_operator_has_set_counts(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)

    assert OK == client.execute("CONFIG SET maxmemory 0")
    measure(machine, 250 * MIB)

    assert 0 == limit(client)
    assert OK == client.execute("SET a b")

    assert OK == client.execute("CONFIG SET maxmemory auto")
    measure(machine, 250 * MIB)

    assert 0 < limit(client) < 256 * MIB


def test_the_remedy_fits_the_limit(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)

    assert OK == client.execute("SET a b")
    measure(machine, 250 * MIB, 1 * MIB)
    assert OK == client.execute("CONFIG SET maxmemory 200mb")
    measure(machine, 250 * MIB)
    assert OK == client.execute("CONFIG SET maxmemory 1")
    measure(machine, 250 * MIB)

    remedies = [
        line["remedy"] for line in machine.messages("memory full: writes that add data are refused")
    ]
    assert [
        "delete keys, or give all nodes more memory",
        "delete keys, or raise the limit with CONFIG SET maxmemory",
    ] == remedies


@pytest.mark.extended
def test_a_log_that_takes_much_of_the_memory_is_let_go_with_a_snapshot(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    fill(world.client(machine), 50)
    assert machine.raft.snapshot.last_included.index == 0

    measure(machine, 200 * MIB)
    world.run_until(lambda: not machine.consensus.storage.is_taking_snapshot)

    assert machine.raft.snapshot.last_included.index > 0
    assert machine.raft.log_memory_bytes < 20 * MIB


def test_clients_get_only_the_memory_that_the_process_has_left(world):
    machine = world.founded(limits=Limits(derives_memory_max=True))
    client = world.client(machine)
    watch = "WATCH " + " ".join(map(str, range(10_000)))

    measure(machine, 48 * MIB, 52 * MIB)
    assert client.execute(watch).message.startswith("OOM")

    measure(machine, 40 * MIB)
    assert OK == client.execute(watch)
