"""A node without -maxmemory refuses writes before the system ends its process."""

from leto.resp import OK
from leto.server import Limits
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
