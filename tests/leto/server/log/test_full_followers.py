"""Deleting data frees the disks that the nodes' own files have filled."""

from itertools import cycle, islice

import pytest

from leto.resp import OK
from leto.server import Limits
from leto.server.admin.health import find_conditions
from leto.server.log import full_followers
from leto.server.world import DiskSpaceMeasured

pytestmark = pytest.mark.extended

RESERVE_BYTES = 1_000_000
LIMITS = Limits(disk_reserve_bytes=RESERVE_BYTES, log_ahead_bytes=4_000)
VALUE = "x" * 50_000


class Disks:
    """A cluster whose second node has a small disk."""

    def __init__(self, world):
        self.world = world
        self.leader, self.small, self.other = self.machines = world.cluster(limits=LIMITS)
        self.client = world.client(self.leader)
        self.capacity_bytes = 2 * RESERVE_BYTES

    def run(self, duration_ms):
        """Let time pass, in which the nodes measure their disks."""
        for _ in range(duration_ms // 100):
            free_bytes = self.capacity_bytes - sum(map(len, self.small.files.values()))
            assert free_bytes >= RESERVE_BYTES // 8
            for machine in self.machines:
                machine.tell(DiskSpaceMeasured(free_bytes if machine is self.small else 1 << 40))
            self.world.run(100)

    def write(self, count):
        for number in range(count):
            assert OK == self.client.execute(f"SET key{number} {VALUE}")
            self.run(100)


@pytest.fixture
def disks(world):
    """The small disk is full, and the other nodes have four times as much data."""
    disks = Disks(world)
    disks.write(40)
    disks.run(5_000)
    assert not disks.small.raft.has_disk_space
    return disks


def problems_of(machine):
    return {condition.name: condition.text for condition in find_conditions(machine.node.status)}


@pytest.mark.parametrize("does_leader_die", [False, True])
def test_a_deletion_frees_a_follower_that_is_far_behind(disks, does_leader_die):
    assert OK == disks.client.execute("FLUSHALL")
    disks.world.run(100)
    if does_leader_die:
        disks.leader.kill()

    disks.run(5_000)

    assert disks.small.raft.has_disk_space
    assert 0 == disks.world.client(disks.small).execute("DBSIZE")
    assert OK == disks.world.client(disks.world.leader()).execute("SET a 1")


def test_a_deletion_during_the_leaders_snapshot_frees_the_follower_too(disks, world):
    leader = disks.leader
    disks.write(1)
    world.run(20_000)  # the next snapshot for the full follower is due
    disks.other.holds_disk = True
    disks.client.send("DEL " + " ".join(f"key{number}" for number in range(1, 40)))
    world.run(10)
    leader.holds_disk = True
    world.client(leader).send("SNAPSHOT")
    disks.other.release_disk()
    world.run(10)
    assert [39] == disks.client.received()
    while leader.consensus.storage.is_taking_snapshot:
        leader.finish_disk_job()
        world.run(1)

    disks.run(100)  # the snapshot is written, but not yet recorded in the log
    leader.release_disk()
    disks.run(5_000)

    assert disks.small.raft.has_disk_space


def test_a_node_keeps_space_for_the_snapshot_of_entries_that_it_has_not_applied(world):
    disks = Disks(world)
    disks.write(1)
    disks.small.cut_off()
    disks.other.cut_off()
    disks.client.send(f"SET a {VALUE}", f"SET b {VALUE}", f"SET c {VALUE}")
    world.run(10)

    disks.leader.tell(DiskSpaceMeasured(RESERVE_BYTES + 3 * len(VALUE) // 2))
    world.settle()

    assert not disks.leader.raft.has_disk_space


def test_the_leader_names_a_full_follower_and_takes_few_snapshots_for_it(disks):
    snapshots = set()
    for number in range(20):
        assert OK == disks.client.execute(f"SET counter {number}")
        disks.run(1_000)
        snapshots.add(disks.leader.raft.snapshot.last_included)

    assert len(snapshots) <= 3
    assert "id2 is" in problems_of(disks.leader)["member_behind"]
    assert "its disk is full: delete keys" in problems_of(disks.leader)["member_behind"]


def test_a_leader_that_cannot_commit_names_the_disk_and_a_remedy_that_works(disks):
    disks.leader.kill()
    disks.run(13_000)
    text = problems_of(disks.other)["commit_needs_space"]
    disks.run(10_000)

    disks.capacity_bytes *= 4
    disks.run(2_000)

    assert "the disk of id2 has no space for its entries: delete other files there" in text
    assert disks.other.messages(text)
    assert OK == disks.world.client(disks.other).execute("SET a 1")


def test_a_full_follower_takes_no_entries_just_after_a_restart(disks):
    small, last_index = disks.small, disks.small.raft.last_log.index
    small.kill()
    small.start_with_held_disk()
    small.tell(DiskSpaceMeasured(disks.capacity_bytes - sum(map(len, small.files.values()))))

    small.release_disk()
    disks.world.run(1_000)

    assert last_index == small.raft.last_log.index


def test_a_restarted_node_still_frees_its_own_log(world):
    disks = Disks(world)
    for _ in range(12):
        disks.write(1)
    disks.small.kill()
    disks.small.start()

    disks.capacity_bytes = 3 * RESERVE_BYTES // 2
    disks.run(3_000)

    assert disks.small.raft.has_disk_space


def count_snapshots(disks, seconds, commands):
    """Send the commands in turn, one per second, and count the leader's snapshots meanwhile."""
    snapshots = {disks.leader.raft.snapshot.last_included}
    for command in islice(cycle(commands), seconds):
        disks.client.execute(command)
        disks.run(1_000)
        snapshots.add(disks.leader.raft.snapshot.last_included)
    return len(snapshots) - 1


def test_the_snapshots_for_a_follower_that_stays_full_become_rare(disks):
    commands = ["RPUSH jobs a b", "LPOP jobs", "LPOP jobs"]
    disks.run(1_000)

    first_count, second_count = (count_snapshots(disks, 45, commands) for _ in range(2))

    assert first_count <= 3
    assert second_count <= 1


@pytest.mark.plain
def test_the_pause_between_those_snapshots_stops_growing(disks, monkeypatch):
    monkeypatch.setattr(full_followers, "_UNCHANGED_SIZE_PAUSE_FACTOR", 1)
    monkeypatch.setattr(full_followers, "_DOUBLINGS_MAX", 2)  # the pause grows to four seconds
    count_snapshots(disks, 15, ["INCR counter"])

    assert 3 <= count_snapshots(disks, 20, ["INCR counter"]) <= 5


@pytest.mark.plain
def test_the_pause_is_short_again_when_a_follower_is_full_again(disks, monkeypatch):
    monkeypatch.setattr(full_followers, "_UNCHANGED_SIZE_PAUSE_FACTOR", 1)
    count_snapshots(disks, 20, ["INCR counter"])  # the pause grows to 16 seconds
    disks.capacity_bytes *= 10
    disks.run(3_000)
    assert disks.small.raft.has_disk_space

    disks.capacity_bytes = sum(map(len, disks.small.files.values())) + RESERVE_BYTES // 2

    assert count_snapshots(disks, 12, ["INCR counter"]) >= 3


def test_a_small_deletion_reaches_a_follower_that_has_long_been_full(disks):
    count_snapshots(disks, 35, ["INCR counter"])
    old_bytes = disks.leader.raft.snapshot.size_bytes

    assert 1 == disks.client.execute("DEL key0")
    disks.run(3_000)

    assert disks.leader.raft.snapshot.size_bytes < old_bytes - len(VALUE) // 2
