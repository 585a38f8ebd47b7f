"""The requests of one connection take effect in their order."""

import pytest

from leto.resp import OK, encode_requests
from leto.steps import ELEMENTS_AT_ONCE


def push(count):
    return (b"RPUSH", b"a", *[b"x"] * count)


@pytest.fixture
def machine(world):
    """A node whose list `a` has one element, and whose next batch has to wait for the disk."""
    machine = world.founded()
    assert 1 == world.client(machine).execute("RPUSH a x")
    machine.holds_disk = True
    for _ in range(machine.settings.limits.writes_in_flight_max):
        world.client(machine).send("SET other 1")
    return machine


@pytest.mark.parametrize(
    "write,reply",
    [
        (push(3 * ELEMENTS_AT_ONCE), 1 + 3 * ELEMENTS_AT_ONCE),
        ((b"BLPOP", b"a", b"0"), (b"a", b"x")),
    ],
    ids=["long write", "blocking pop"],
)
def test_a_read_does_not_see_a_later_write_when_the_batch_is_rebuilt(world, machine, write, reply):
    client, batches = world.client(machine), machine.log.batches
    read, other = (b"LLEN", b"a"), (b"SET", b"b", b"1")
    client.end.other.receive(encode_requests([other, read, other, read, write]))
    world.step_until(lambda: batches.open_batch.command_count)

    batches.on_users_changed()  # a new leader or a timeout has the same effect
    world.settle()
    machine.release_disk()
    world.run(100)

    assert [OK, 1, OK, 1, reply] == client.received()


@pytest.mark.parametrize("next_write", [push(ELEMENTS_AT_ONCE - 2), (b"LPUSH", b"a", b"y")])
def test_writes_that_are_long_only_with_their_database_number_keep_their_order(world, next_write):
    client = world.client(world.founded())
    first_count = ELEMENTS_AT_ONCE - 2
    assert OK == client.execute("SELECT 1")

    client.send_raw(encode_requests([push(first_count), next_write, (b"LLEN", b"a")]))
    world.run(100)

    total = first_count + len(next_write) - 2
    assert [first_count, total, total] == client.received()
