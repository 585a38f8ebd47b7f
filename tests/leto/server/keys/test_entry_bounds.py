"""No entry needs more memory than the nodes have, or blocks them for long."""

import pytest

from leto.control_commands import control_command
from leto.kv import TRANSACTION, KeyValueMachine, encode_transaction
from leto.kv.storage.meter import NEEDS_TOO_MUCH_MEMORY
from leto.resp import OK, REPLY_TOO_LARGE
from leto.server import Limits
from leto.server.settings import WriteMode
from leto.server.world import DiskSpaceMeasured, ProcessUsage
from leto.steps import Incremental, run_to_end

MIB = 1 << 20
HUGE_SETBIT = "SETBIT k 4000000000 1"
LIMITS = Limits(memory_max_bytes=20 * MIB)


@pytest.fixture(params=["leader", "follower"])
def client(request, world):
    machines = world.cluster(limits=LIMITS, writes=WriteMode.FORWARD)
    leader = world.leader()
    follower = next(machine for machine in machines if machine is not leader)
    yield world.client(leader if request.param == "leader" else follower)
    world.run(200)
    assert 1 == len({machine.server.status.machine.digest() for machine in machines})


def test_a_command_that_does_not_fit_is_rejected_and_one_that_fits_succeeds(client):
    assert NEEDS_TOO_MUCH_MEMORY == client.execute(HUGE_SETBIT)
    assert 0 == client.execute("EXISTS k")
    assert 0 == client.execute("SETBIT k 8000000 1")


def test_the_first_write_of_a_cluster_is_checked(world):
    client = world.client(world.founded(limits=LIMITS))

    assert NEEDS_TOO_MUCH_MEMORY == client.execute(HUGE_SETBIT)


def test_the_commands_of_a_transaction_count_together(client):
    for command in ["MULTI", "SET a 1", "SETBIT k 80000000 1", "COPY k k2", "COPY k k3"]:
        client.execute(command)

    assert client.execute("EXEC").message.startswith("EXECABORT")
    assert 0 == client.execute("DBSIZE")


def test_the_commands_of_a_pipeline_count_together(world, client):
    client.send(*[f"SETBIT k{number} 80000000 1" for number in range(4)])
    world.run(200)

    assert 2 == client.received().count(NEEDS_TOO_MUCH_MEMORY)


def test_a_session_does_not_remember_the_rejection(client):
    session = client.execute("SESSION REGISTER")

    assert NEEDS_TOO_MUCH_MEMORY == client.execute(f"SESSION PERFORM {session} 1 1 {HUGE_SETBIT}")
    assert 0 == client.execute(f"SESSION PERFORM {session} 1 1 SETBIT k 1 1")


def test_a_script_that_needs_too_much_has_no_effect(client):
    client.execute("SET a 1")
    script = "redis.call('DEL','a');redis.pcall('SETBIT','k',4000000000,1);return(1)"

    assert NEEDS_TOO_MUCH_MEMORY == client.execute(f"EVAL {script} 0")
    assert b"1" == client.execute("GET a")


def test_scripts_that_delete_first_stop_at_a_hard_limit(world):
    client = world.client(world.founded(limits=Limits(memory_max_bytes=MIB)))
    grow = "redis.call('DEL','x');return(redis.call('APPEND','k',string.rep('x',2^20)))"
    move = "redis.call('SET','b',redis.call('GET','a'));return(redis.call('DEL','a'))"
    client.execute("SET a 1")

    replies = [client.execute(f"EVAL {grow} 0") for _ in range(12)]

    assert 8 * MIB == replies[7]
    assert [NEEDS_TOO_MUCH_MEMORY] * 2 == replies[-2:]
    assert 1 == client.execute(f"EVAL redis.call('DEL','x');{move} 0")


def test_a_write_with_more_elements_than_fit_is_rejected(world):
    client = world.client(world.founded(limits=Limits(memory_max_bytes=MIB)))

    assert NEEDS_TOO_MUCH_MEMORY == client.execute("RPUSH k" + " x" * 150_000)


@pytest.mark.parametrize(
    "command,error",
    [
        ("SRANDMEMBER set -1000", REPLY_TOO_LARGE),
        ("SRANDMEMBER set -100000", REPLY_TOO_LARGE),
        ("SRANDMEMBER set -1000000", NEEDS_TOO_MUCH_MEMORY),
        ("MGET" + " paged" * 100, NEEDS_TOO_MUCH_MEMORY),
    ],
    ids=["at once", "in parts", "sample", "joined pages"],
)
def test_a_reply_that_does_not_fit_is_an_error(world, command, error):
    machine = world.founded()
    client = world.client(machine)
    client.execute("SADD set " + "x" * 100_000)
    client.execute("SETBIT paged 8000000 1")
    usage = ProcessUsage(
        process_id=1, resident_bytes=40 * MIB, user_us=0, system_us=0, memory_max_bytes=80 * MIB
    )
    machine.server.status.process_usage = lambda: usage
    machine.tell(DiskSpaceMeasured(1 << 40))

    assert error == client.execute(command)
    assert OK == client.execute("SET a b")


@pytest.mark.parametrize("events", ["", "KEA"])
def test_a_transaction_yields_by_the_work_of_its_commands(events):
    machine = KeyValueMachine()
    target = machine.configure_keyspace_events(events)
    machine.apply((b"SET", b"k", bytes(200_000)), 1)
    transaction = encode_transaction({}, [(b"BITOP", b"NOT", b"k", b"k")] * 100)

    started = target.begin(control_command(TRANSACTION, *transaction), 1)

    assert sum(1 for _ in started.steps) >= 9


def test_plain_commands_yield_by_their_work():
    machine = KeyValueMachine()
    machine.apply((b"SET", b"k", bytes(200_000)), 1)

    started = [machine.begin((b"BITOP", b"NOT", b"k", b"k"), 1) for _ in range(100)]

    assert 10 == sum(isinstance(reply, Incremental) for reply in started)


def test_a_long_read_only_transaction_sees_one_state():
    machine = KeyValueMachine()
    machine.apply((b"SET", b"k", bytes(200_000)), 1)
    transaction = encode_transaction({}, [(b"BITCOUNT", b"k")] * 30)

    started = machine.begin_read(control_command(TRANSACTION, *transaction), 1)
    machine.apply((b"SETBIT", b"k", b"1", b"1"), 1)

    assert isinstance(started, Incremental)
    assert (0,) * 30 == run_to_end(started)


def test_a_short_write_that_would_exceed_the_memory_limit_by_far_is_rejected(world):
    client = world.client(world.founded())
    assert OK == client.execute("CONFIG SET maxmemory 1000000")

    reply = client.execute("SETBIT k 2000000000 1")

    assert reply.message.startswith("OOM")
    assert 0 == client.execute("DBSIZE")
