"""Damage that a running node finds in its files, while its memory is intact."""

import attrs
import pytest

from leto.resp import OK, ErrorReply
from leto.server.admin.health import find_conditions
from leto.server.log.repair import file_check
from leto.server.world import DiskJob, DiskSpaceMeasured, FilesDeleted
from leto.wal import SyncFile, WriteAt, segment_name
from tests.support.damage import flip_bit_in, info_fields, wait_until_repaired


@pytest.fixture
def frequent_checks(monkeypatch):
    monkeypatch.setattr(file_check, "FILE_CHECK_INTERVAL_US", 1_000_000)
    monkeypatch.setattr(file_check, "FILE_CHECK_READ_BYTES", 100)


def assert_restarts_with_its_id_and_data(machine):
    node_id = machine.raft.node_id
    machine.kill()
    machine.start()
    machine.world.run(1_000)
    assert machine.raft.node_id == node_id
    assert machine.world.client(machine).execute("GET first") == b"one-value"


def test_an_idle_leader_rewrites_a_damaged_snapshot_that_its_quorum_needs(world, new_cluster):
    leader, follower, receiver = new_cluster(raft=attrs.evolve(world.quick, trailing_entries=0))
    client = world.client(leader)
    receiver.kill()
    assert client.execute("SET missed value") == OK
    assert client.execute("SNAPSHOT") == OK
    flip_bit_in(leader, b"one-value", "snapshot-")

    follower.kill()
    receiver.start()
    wait_until_repaired(leader)

    assert client.execute("SET after repair") == OK
    assert world.client(receiver).execute("GET missed") == b"value"
    assert_restarts_with_its_id_and_data(leader)


def test_a_leader_rewrites_damaged_entries_that_a_follower_needs(world, new_cluster):
    leader, _, receiver = new_cluster(raft=attrs.evolve(world.quick, log_memory_bytes=1))
    client = world.client(leader)
    receiver.kill()
    for key in ("missed", "b", "c", "d"):
        assert client.execute(f"SET {key} value") == OK
    flip_bit_in(leader, b"missed", "wal-")

    receiver.start()
    wait_until_repaired(leader)

    assert world.client(receiver).execute("GET missed") == b"value"
    assert_restarts_with_its_id_and_data(leader)


@pytest.mark.usefixtures("frequent_checks")
@pytest.mark.parametrize("prefix", ["wal-", "snapshot-"])
def test_the_daily_check_repairs_all_nodes_at_once(world, machines, prefix):
    for machine in machines:
        assert world.client(machine).execute("SNAPSHOT") == OK
        flip_bit_in(machine, b"one-value", prefix)

    for machine in machines:
        wait_until_repaired(machine)

    for machine in machines:
        assert info_fields(machine, "persistence")["last_repair_reason"].startswith(prefix)
        assert_restarts_with_its_id_and_data(machine)


@pytest.mark.usefixtures("frequent_checks")
def test_the_daily_check_finds_nothing_in_files_that_come_and_go(world):
    raft = attrs.evolve(world.quick, snapshot_after_entries=7, trailing_entries=0)
    machine = world.founded(repairs=True, raft=raft)
    machine.settings = attrs.evolve(
        machine.settings, limits=attrs.evolve(machine.settings.limits, segment_bytes=500)
    )
    machine.kill()
    machine.start()
    client = world.client(machine)

    for number in range(150):
        assert client.execute(f"SET key{number % 40} value") == OK
        world.run(30)

    fields = info_fields(machine, "persistence")
    assert "last_file_check_time" in fields
    assert fields["repairs"] == "0"


def test_an_idle_node_writes_one_empty_frame_and_then_nothing(world, machines):
    follower = machines[1]
    follower.orders.clear()

    world.run(5_000)

    assert [order for order in follower.orders if isinstance(order, DiskJob)] == []


def test_deleted_files_are_written_again(world, machines):
    for machine in machines:
        assert world.client(machine).execute("SNAPSHOT") == OK
        names = tuple(sorted(machine.files))
        machine.files.clear()
        machine.tell(FilesDeleted(names))

    for machine in machines:
        wait_until_repaired(machine)

    for machine in machines:
        assert_restarts_with_its_id_and_data(machine)


def test_a_node_whose_directory_was_deleted_keeps_its_memory_and_asks_for_a_backup(world):
    machine = world.founded(repairs=True)
    client = world.client(machine)
    assert client.execute("SET key value") == OK

    machine.tell(FilesDeleted(tuple(machine.files), is_directory_deleted=True))
    machine.tell(DiskSpaceMeasured(0))
    world.run(1_000)

    assert isinstance(client.execute("SET key other"), ErrorReply)
    assert client.execute("GET key") == b"value"
    assert "take a backup" in find_conditions(machine.node.status)[0].text


def test_a_repair_counts_no_entries_as_durable_that_wait_for_a_shared_sync(world, machines):
    leader, follower, _ = machines
    log = follower.server.status.member.storage.log
    segment, client = segment_name(log.end.segment), world.client(leader)
    follower.holds_disk = True
    for _ in range(3):
        assert client.execute("SET k v") == OK
    end = log.end

    follower.tell(FilesDeleted((segment_name(end.segment + 1),), False))  # noqa: FBT003
    world.settle()

    assert log.end.segment > end.segment
    steps = [step for job in follower.jobs[:4] for step in job.steps]  # up to the repair's first
    kinds = [type(step) for step in steps if getattr(step, "file", "") == segment]
    assert [WriteAt, SyncFile, WriteAt, WriteAt, SyncFile] == kinds
    follower.release_disk()
    wait_until_repaired(follower)
    assert_restarts_with_its_id_and_data(follower)
