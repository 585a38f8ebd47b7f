"""A stopping node finishes what has arrived, and closes connections without an error."""

import inspect

import pytest

from leto.resp import OK, Simple
from leto.server import ReadMode, WriteMode
from leto.server.log import errors
from leto.server.world import InputEnded


@pytest.mark.parametrize("node", [0, 1])
@pytest.mark.parametrize("command", ["BRPOP jobs 0", "XREAD BLOCK 0 STREAMS events $"])
def test_a_blocked_client_is_disconnected_without_an_error(world, node, command):
    machine = world.cluster(writes=WriteMode.FORWARD)[node]
    client = world.client(machine)
    client.send(command, "INCR later")

    machine.ask_to_stop()

    assert ([], True, 0) == (client.received(), client.is_closed, machine.exit_code)
    assert None is world.client(world.leader()).execute("GET later")


@pytest.mark.parametrize("writes,node", [(WriteMode.REFUSE, 0), (WriteMode.FORWARD, 1)])
def test_requests_that_have_arrived_are_finished_and_later_ones_are_not_executed(
    world, writes, node
):
    machine = world.cluster(writes=writes)[node]
    client = world.client(machine)
    machine.holds_disk = True
    client.send("INCR n")
    client.send("INCR n", "WATCH n", "MULTI", "INCR n", "EXEC")

    machine.ask_to_stop()
    client.send("INCR n")
    newcomer = world.client(machine)
    newcomer.send("INCR n")
    machine.release_disk()
    world.run(50)

    assert [1, 2, OK, OK, Simple("QUEUED"), (3,)] == client.received()
    assert ([], True, 0) == (newcomer.received(), newcomer.is_closed, machine.exit_code)
    assert b"3" == world.client(world.leader()).execute("GET n")


def test_an_element_that_is_being_popped_is_still_delivered(world):
    machine = world.founded()
    worker, producer = world.client(machine), world.client(machine)
    assert 1 == producer.execute("RPUSH jobs a")
    machine.holds_disk = True
    worker.send("BLPOP jobs 0")

    machine.ask_to_stop()
    machine.release_disk()

    assert ([(b"jobs", b"a")], 0) == (worker.received(), machine.exit_code)


def test_a_stop_does_not_execute_paused_writes(world):
    machine = world.founded()
    assert OK == world.client(machine).execute("CLIENT PAUSE 60000 WRITE")
    client = world.client(machine)
    client.send("SET a 1")

    machine.ask_to_stop()

    assert ([], 0) == (client.received(), machine.exit_code)
    machine.start()
    assert None is world.client(world.leader()).execute("GET a")


def test_of_the_writes_that_cannot_finish_only_those_in_the_log_get_an_error(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True
    client.send("SET a 1")
    client.send("SET b 1")  # waits for the disk write of the first

    machine.ask_to_stop()

    world.run(900)
    assert not machine.has_ended
    world.run(200)
    assert ([errors.UNKNOWN], 0) == (client.received(), machine.exit_code)


def test_a_removed_node_answers_a_pipeline_that_ends_with_quit(world):
    leader, _, removed = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(removed)
    assert OK == world.client(leader).execute("LEAVE id3")
    leader.is_frozen = True

    world.client(removed).send("SET first 1")  # the next batch waits for this one
    world.run(1)
    client.send("SET second 1", "QUIT")
    world.run_until(lambda: removed.has_ended)

    assert [errors.STOPPING, OK] == client.received()


def test_a_removed_node_answers_the_whole_pipeline_of_a_client_that_has_half_closed(world):
    leader, _, removed = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(removed)
    assert OK == world.client(leader).execute("LEAVE id3")
    leader.is_frozen = True

    client.send("SET a 1", "WATCH a", "SET b 1")  # WATCH holds back the next request
    removed.tell(InputEnded(client.connection))
    world.run_until(lambda: removed.has_ended)

    assert [errors.STOPPING] == client.received()[2:]


def test_a_lease_read_that_the_stop_wakes_after_its_lease_gets_a_new_barrier(world, monkeypatch):
    monkeypatch.setattr(inspect.getmodule(world), "INVARIANTS_INTERVAL_TURNS", 1)
    leader, *followers = world.cluster(reads=ReadMode.LEASE)
    client = world.client(leader)
    assert OK == client.execute("RAFT LEASE 100")
    assert OK == client.execute("SET a 1 PX 200")
    world.run(150)
    for machine in (leader, *followers):
        machine.holds_disk = True
    world.run(60)
    client.send("GET a")  # waits for the entry that deletes the key

    leader.ask_to_stop()
    world.run(600)  # the end of the first stage wakes the read
    for machine in (leader, *followers):
        machine.release_disk()
    world.run_until(lambda: leader.has_ended)

    assert ([None], 0) == (client.received(), leader.exit_code)
