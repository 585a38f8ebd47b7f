"""A request that waits outside of the open batch is checked again after a change of the ACL."""

import pytest

from leto.resp import OK, encode_request
from leto.server import WriteMode
from leto.steps import ELEMENTS_AT_ONCE

MANY = [b"k"] * (20 * ELEMENTS_AT_ONCE)


def log_in(world, machine):
    client = world.client(machine)
    assert OK == client.execute("ACL SETUSER app on >password ~* +@all")
    assert OK == client.execute("AUTH app password")
    return client


@pytest.mark.parametrize(
    "command,is_queued", [(b"EXISTS", True), (b"RPUSH", True), (b"RPUSH", False)]
)
def test_a_large_request_is_denied_if_its_right_is_revoked_while_it_is_encoded(
    world, command, is_queued
):
    machine = world.founded()
    client, operator = log_in(world, machine), world.client(machine)
    request = encode_request([command, *MANY])
    if is_queued:
        client.send_raw(b"MULTI\r\n" + request)
        world.run(100)
        request = b"EXEC\r\n"
    machine.holds_disk = True
    operator.send("ACL SETUSER app resetkeys")
    world.run(5)

    client.end.other.receive(request)
    world.step_until(
        lambda: machine.node.status.clients.connected[client.connection].replies.exclusive
    )
    machine.release_disk()
    world.run(200)

    assert client.received()[-1].message.startswith("NOPERM")
    assert [OK] == operator.received()
    assert 0 == operator.execute("EXISTS k")


def test_a_write_that_was_lost_with_its_leader_is_not_sent_again_without_its_right(world):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    client = log_in(world, follower)
    follower.holds_disk = True
    assert OK == world.client(leader).execute("ACL SETUSER app resetkeys")
    world.run(100)
    leader.is_frozen = True
    client.send("SET k 1")
    world.run(5)

    follower.release_disk()
    world.run(2_000)

    assert client.received()[-1].message.startswith("NOPERM")
