"""Nobody waits longer than four seconds for an answer."""

from leto.raft.config import Config
from leto.resp import OK
from leto.server import Limits, WriteMode
from leto.server.log import errors
from leto.server.world import OutputBacklog

PATIENT = Config(election_timeout_min_us=10_000_000, election_timeout_max_us=20_000_000)
"""With it a leader whose disk hangs leads for longer than a client waits."""


def test_a_slot_is_answered_when_its_time_is_up(world):
    machine = world.founded(raft=PATIENT)
    client = world.client(machine)
    machine.holds_disk = True
    client.send("SET a b", "SNAPSHOT")

    world.run(3_999)
    assert [] == client.received()
    world.run(2)

    assert [errors.UNKNOWN, errors.SNAPSHOT_IN_PROGRESS] == client.received()


def test_a_write_of_a_client_that_has_left_does_not_delay_the_next_deadline(world):
    limits = Limits(reply_within_us=100_000)
    leader, other, follower = world.cluster(writes=WriteMode.FORWARD, limits=limits)
    leader.kill()
    other.kill()
    world.run(2_000)
    staying, leaving = world.client(follower), world.client(follower)
    staying.send("SET a 1")
    world.run(50)
    leaving.send("SET b 1")
    world.run(10)
    leaving.disconnect()
    world.run(50)
    assert 1 == len(staying.received())

    staying.send("SET a 2")
    world.run(110)

    assert 1 == len(staying.received())


def test_a_slow_reader_does_not_have_the_answers_of_others_kept(world):
    machine = world.founded(limits=Limits(output_soft_bytes=1_000))
    slow, quick = world.client(machine), world.client(machine)
    assert OK == quick.execute("SET a " + "x" * 900)
    machine.tell(OutputBacklog(slow.connection, 500))
    slow.send("GET a", "GET a")  # there is room for one

    for _ in range(1_000):
        assert quick.execute("STRLEN a") == 900

    assert machine.log.deadlines.has_pending
    assert len(machine.log.deadlines._pending) < 300
