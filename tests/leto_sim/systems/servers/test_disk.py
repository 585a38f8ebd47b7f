"""A power cut keeps what was synced; jobs end in order; damage is done only where it is noticed."""

from copy import deepcopy
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.server.world import DiskJob, DiskJobDone, DiskJobFailed, DiskSpaceMeasured
from leto.wal import Delete, ReadAt, Rename, SyncDirectory, SyncFile, WriteAt
from leto_sim.faults import DiskDamage
from leto_sim.systems.servers.damage import check_damage_detected, inject_damage
from leto_sim.systems.servers.disk import (
    RETRY_US,
    SECTOR_BYTES,
    DiskQueue,
    DiskTiming,
    FreeSpace,
    SimulatedDirectory,
)
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import Scheduler

NAME = "log"


def directory_with(content, *steps):
    """A file that is synced, and what was done since."""
    directory = SimulatedDirectory()
    for step in (WriteAt(NAME, 0, content), SyncFile(NAME), SyncDirectory(), *steps):
        directory.perform(step)
    return directory


def outcomes(directory, *names):
    """What a power cut was seen to leave of the files, over many cuts."""
    seen = set()
    for seed in range(200):
        copy = deepcopy(directory)
        copy.cut_power(Random(seed))
        found = {file.name for file in copy.listing()}
        seen.add(tuple(copy.read(name) if name in found else None for name in names))
    return seen


@given(
    before=st.binary(max_size=1500),
    writes=st.lists(st.tuples(st.integers(0, 2000), st.binary(max_size=700)), max_size=6),
    seed=st.integers(0, 10_000),
)
def test_every_sector_after_a_power_cut_is_old_or_new(before, writes, seed):
    directory = directory_with(before, *(WriteAt(NAME, *write) for write in writes))
    after = directory.read(NAME)
    assert before == directory.durable_files[NAME].synced_content()

    directory.cut_power(Random(seed))

    left = directory.read(NAME)
    assert len(before) <= len(left) <= len(after)
    for start in range(0, len(left), SECTOR_BYTES):
        sector = left[start : start + SECTOR_BYTES]
        versions = [version[start:].ljust(SECTOR_BYTES, b"\0") for version in (before, after)]
        assert any(version.startswith(sector) for version in versions)


def test_names_survive_on_their_own_unless_the_directory_was_synced():
    directory = directory_with(b"log", WriteAt("other", 0, b"other"), SyncFile("other"))
    assert {(None,), (b"other",)} == outcomes(directory, "other")
    for step in (SyncDirectory(), Rename(NAME, "renamed"), Delete("other")):
        directory.perform(step)

    left = outcomes(directory, NAME, "renamed", "other")

    logs, others = ((b"log", None), (None, b"log")), (b"other", None)
    assert {(*log, other) for log in logs for other in others} == left


class Bench:
    """A lane on a directory of its own, and what it told."""

    def __init__(self, seed=1):
        self.scheduler = Scheduler()
        self.directory = SimulatedDirectory()
        self.events = []
        timing = DiskTiming(step_us=10, sync_least_us=100, sync_tail_us=50)
        self.lane = DiskQueue(self.directory, self.scheduler, Random(seed), timing, self.tell)

    def tell(self, event):
        self.events.append((self.scheduler.now, event))

    def submit(self, *jobs):
        for number, steps in enumerate(jobs, 1):
            self.lane.submit(DiskJob(number, steps))

    def run(self, until=10**9):
        while self.scheduler.queue and self.scheduler.queue[0][0] <= until:
            self.scheduler.step()
        return [event for _, event in self.events]


def test_jobs_end_in_order_also_on_a_disk_that_stalls():
    bench = Bench()
    bench.submit([WriteAt("f", 0, b"abc")], [ReadAt("f", 0, 2), ReadAt("f", 2, 2)], [])

    bench.lane.stall(5_000)

    assert [DiskJobDone(1), DiskJobDone(2, (b"ab", b"c")), DiskJobDone(3)] == bench.run()
    assert [5_010, 5_030, 5_030] == [time for time, _ in bench.events]


def test_a_stall_also_delays_a_job_that_comes_during_it():
    bench = Bench()
    bench.lane.stall(5_000)

    bench.submit([WriteAt("f", 0, b"abc")])

    assert [DiskJobDone(1)] == bench.run()
    assert [5_010] == [time for time, _ in bench.events]


def test_a_crash_leaves_the_finished_steps_and_part_of_one():
    left = set()
    for seed in range(40):
        bench = Bench(seed)
        bench.submit([WriteAt("f", 0, b"first"), WriteAt("f", 5, b"ab"), SyncFile("f")])
        bench.lane.interrupt()
        left.add(bench.directory.read("f") if bench.directory.listing() else b"")
        assert [] == bench.run()

    assert {b"", b"first", b"firstab"} < left
    assert all(b"firstab".startswith(content) for content in left)


def test_a_full_disk_writes_when_it_has_room_and_keeps_the_order():
    bench = Bench()
    bench.lane.free_space = FreeSpace.NONE
    bench.submit([WriteAt("f", 0, b"a")], [ReadAt("f", 0, 9)])

    assert {DiskSpaceMeasured(0)} == {*bench.run(until=2 * RETRY_US)}
    bench.lane.free_space = FreeSpace.RESERVE

    assert [DiskJobDone(1), DiskJobDone(2, (b"a",))] == bench.run()[-2:]


@pytest.mark.parametrize("fault", ["failing", "unreadable", "without the file"])
def test_after_a_failed_job_no_later_one_is_performed(fault):
    bench = Bench()
    bench.lane.cannot_read = fault == "unreadable"
    if fault == "failing":
        bench.lane.fail()
    bench.submit([ReadAt("none", 0, 1)], [WriteAt("f", 0, b"never")])

    (failure,) = bench.run()

    assert isinstance(failure, DiskJobFailed)
    assert () == bench.directory.listing()


@pytest.mark.parametrize("damage", list(DiskDamage))
def test_damage_is_done_to_logs_and_snapshots_and_a_server_must_notice(damage, alone):
    machine = alone.machine
    alone.execute(b"SET", b"k", b"v")
    alone.execute(b"SNAPSHOT")
    wounded = {
        wound.name.partition("-")[0]
        for seed in range(20)
        if (wound := inject_damage(damage, machine, Random(seed)))
    }

    check_damage_detected(machine, machine.incarnation.status)  # it ran already
    machine.incarnation_count += 1
    with pytest.raises(PropertyViolated, match=r"id1 has loaded corrupt data: \d+ bytes of"):
        check_damage_detected(machine, machine.incarnation.status)

    assert {"snapshot", "wal"} == wounded


def test_power_can_fail_while_files_are_renamed():
    scheduler, struck = Scheduler(), []
    lane = DiskQueue(SimulatedDirectory(), scheduler, Random(1), DiskTiming(), lambda _: None)
    lane.on_rename_or_delete = lambda: struck.append(scheduler.now)
    lane.submit(DiskJob(1, (WriteAt(NAME, 0, b"x"), SyncFile(NAME))))
    lane.submit(DiskJob(2, (SyncFile(NAME), Rename(NAME, "b"), SyncDirectory())))
    first_ends, second_ends = lane._finish_times
    while scheduler.step():
        pass

    (struck_at,) = struck
    assert first_ends <= struck_at <= second_ends
