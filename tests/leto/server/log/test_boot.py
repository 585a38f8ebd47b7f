"""From what the directory holds to a node that may start."""

import pytest

from leto.resp import OK
from leto.server import Limits
from leto.server.world import DiskJob
from leto.wal import ReadAt, segment_name, segment_number


def test_another_name_than_the_directorys_is_refused_with_both_remedies(world):
    machine = world.founded(1)
    machine.kill()
    other = world.machine(2)
    other.files = machine.files

    other.start()

    assert other.stop is not None
    assert 4 == other.stop.exit_code
    assert "belongs to node 'id1', not to 'id2'" in other.stop.message
    assert "-id id1" in other.stop.message
    assert "-raftdir" in other.stop.message


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_damaged_log_is_refused_with_file_offset_and_remedy(world, is_stopped):
    machine = world.founded()
    client = world.client(machine)
    for n in range(10):
        assert OK == client.execute(f"SET a {n}")
    if is_stopped:
        machine.ask_to_stop()
        world.run(1_000)
        assert 0 == machine.stop.exit_code
    machine.kill()
    name = segment_name(1)
    machine.files[name][-1 if is_stopped else 200] ^= 1  # after a stop also the very last frame

    machine.start()

    assert machine.stop is not None
    assert 4 == machine.stop.exit_code
    assert name in machine.stop.message
    assert "offset" in machine.stop.message
    assert "LEAVE" in machine.stop.message


def test_a_torn_tail_is_dropped_and_said(world):
    machine = world.founded()
    assert OK == world.client(machine).execute("SET a b")
    machine.kill()
    log = machine.files[segment_name(1)]
    log[len(log.rstrip(b"\0")) :] = b"\x17" * 50

    machine.start()
    world.leader()

    assert b"b" == world.client(machine).execute("GET a")
    assert 1 == len(machine.messages("discarded an incomplete write at the end of the log"))


def test_what_is_read_at_a_time_is_a_limit(world):
    limits = Limits(log_piece_bytes=100, snapshot_piece_bytes=10)
    machine = world.founded(limits=limits)
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 300)
    assert OK == client.execute("SNAPSHOT")
    machine.kill()
    before = len(machine.orders)

    machine.start()
    world.leader()

    assert b"x" * 300 == world.client(machine).execute("GET a")
    jobs = [order for order in machine.orders[before:] if isinstance(order, DiskJob)]
    reads = [step for job in jobs for step in job.steps if isinstance(step, ReadAt)]
    of_log = [read.size_bytes for read in reads if segment_number(read.file) is not None]
    of_snapshot = [read.size_bytes for read in reads if segment_number(read.file) is None]
    assert (100, 10) == (max(of_log), max(of_snapshot))


def test_a_directory_that_cannot_be_read_ends_the_node(world):
    machine = world.founded()
    machine.kill()
    machine.start_with_held_disk()

    machine.fail_disk("permission denied")

    assert machine.stop is not None
    assert 1 == machine.stop.exit_code  # it may be there again: units try once more
    assert "permission denied" in machine.stop.message


def test_the_node_does_not_start_before_its_life_is_durable(world):
    machine = world.machine()

    machine.start_with_held_disk()
    world.run(2_000)

    assert machine.node.status.raft is None
    machine.release_disk()
    world.leader()
    assert machine.raft.is_ready


def test_a_blank_node_without_join_says_what_is_missing(world):
    blank = world.machine(2, join=1)
    blank.start()
    blank.kill()
    bare = world.machine(2)
    bare.files = blank.files

    bare.start()

    assert bare.stop is not None
    assert (
        "has not joined a cluster yet: start it with the other nodes in -join" in bare.stop.message
    )
