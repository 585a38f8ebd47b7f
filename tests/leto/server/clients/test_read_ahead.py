"""A client may send a whole pipeline before it reads any reply."""

import pytest

from leto.server import Limits
from leto.server.log import errors
from leto.server.world import InputEnded, OutputBacklog

MIB = 1 << 20


def report_unread(machine, client, size_bytes):
    machine.tell(OutputBacklog(client.connection, size_bytes))
    machine.world.settle()


def client_that_reads_nothing(machine):
    client = machine.world.client(machine)
    report_unread(machine, client, 2 * MIB)
    assert {client.connection} == machine.paused
    machine.world.run(1_000)
    assert set() == machine.paused
    return client


@pytest.mark.parametrize("half_closes", [False, True])
def test_its_input_counts_as_client_memory_and_is_served_once_it_reads(world, half_closes):
    machine = world.founded()
    client, memory = client_that_reads_nothing(machine), machine.node.status.clients.memory
    for _ in range(3):
        client.send(*["INCR n"] * 1_500)
    if half_closes:
        machine.tell(InputEnded(client.connection))
    assert memory.buffered_bytes > 2 * MIB + 90_000

    report_unread(machine, client, 0)
    world.run(100)

    assert list(range(1, 4_501)) == client.received()
    assert (half_closes, 0) == (client.is_closed, memory.buffered_bytes)
    assert half_closes or not machine.paused


def test_a_slow_reader_stays_throttled(world):
    machine = world.founded()
    client = client_that_reads_nothing(machine)

    for second in range(10):
        report_unread(machine, client, 2 * MIB - second)
        world.run(900)

        assert {client.connection} == machine.paused


def test_at_the_memory_limit_it_is_disconnected_and_the_log_says_why(world):
    machine = world.founded(limits=Limits(client_memory_max_bytes=4 * MIB))
    client = client_that_reads_nothing(machine)
    world.run(500)

    while not machine.paused:
        client.send(b"SET a " + bytes(100_000))
    world.run(2_000)

    assert (True, 0) == (client.is_closed, machine.node.status.clients.memory.buffered_bytes)
    assert "maxmemory-clients" in machine.messages("client dropped")[0]["reason"]


def test_a_buffered_write_enters_the_log_within_fifteen_seconds_or_never(world):
    machine = world.founded()
    client = client_that_reads_nothing(machine)
    client.send("INCR n")
    world.run(10_000)
    client.send("INCR n")
    world.run(5_000)

    report_unread(machine, client, 0)
    world.run(20_000)

    assert [errors.NOT_PROPOSED, 1] == client.received()
    assert 2 == client.execute("INCR n")
