"""The reply queue keeps the order of a pipeline."""

import pytest

from leto.resp import OK, ErrorReply, Simple


def test_later_requests_wait_until_every_exclusive_reply_is_resolved(world):
    machine = world.founded()
    client = world.client(machine)
    (connection,) = machine.node.status.clients.connected.values()
    first, second = connection.hold_back_requests(), connection.hold_back_requests()
    client.send("SET a 1")

    second.resolve(())
    world.run(100)

    assert None is world.client(machine).execute("GET a")
    first.resolve(())
    world.run(100)
    assert [OK] == client.received()


@pytest.mark.parametrize(
    "command", ["CLIENT KILL SKIPME yes", "CONFIG RESETSTAT", "ACL SETUSER default -set", "TIME"]
)
def test_a_command_outside_the_log_waits_for_the_earlier_writes_of_its_client(world, command):
    machine = world.founded()
    client, bystander = world.client(machine), world.client(machine)
    calls = machine.node.status.clients.statistics.calls
    machine.holds_disk = True

    client.send("SET a 1", command)

    assert ({"set": 1}, False) == ({k: n for k, n in calls.items() if n}, bystander.is_closed)
    machine.release_disk()
    world.run(100)
    written, reply = client.received()
    assert (OK, False) == (written, isinstance(reply, ErrorReply))


def test_commands_that_nobody_can_notice_do_not_split_a_pipeline(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a 0")
    entry_count = len(machine.applied)

    client.send("INCR a", "PING", "SELECT 1", "MULTI", "INCR a", "EXEC", "ECHO x", "INCR a")

    expected = [1, Simple("PONG"), OK, OK, Simple("QUEUED"), (1,), b"x", 2]
    assert (expected, entry_count + 1) == (client.received(), len(machine.applied))


def test_an_idle_client_does_not_keep_its_last_exclusive_reply_in_memory(world):
    machine = world.founded()
    client = world.client(machine)
    (connection,) = machine.node.status.clients.connected.values()
    client.send("BLPOP jobs 0")

    world.client(machine).execute("RPUSH jobs large")
    world.run(100)

    assert [(b"jobs", b"large")] == client.received()
    assert not connection.replies.exclusive
