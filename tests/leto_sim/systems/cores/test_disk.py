"""What a sync promises, and which writes a crash leaves."""

import pytest

from leto.raft.actions import Write
from leto_sim.systems.cores.disk import CoreDisk, DiskSpeed
from leto_sim.world.durable_log import DurableState
from leto_sim.world.randomness import Draws
from leto_sim.world.time import Scheduler
from tests.support.observed import entry

SYNC_US = 100


class Bench:
    """A disk whose syncs all take `SYNC_US` unless they have a tail, and what it says."""

    def __init__(self, seed=1, *, tail_us=0, separately=False):
        self.scheduler = Scheduler()
        self.durable_state = DurableState()
        self.durable = []
        self.said = []
        self.disk = CoreDisk(
            self.durable_state,
            self.scheduler,
            Draws(seed, "disk"),
            DiskSpeed(sync_least_us=SYNC_US, sync_tail_us=tail_us, completes_separately=separately),
            on_durable=lambda write: self.durable.append(write.seq),
            on_written=lambda seq: self.said.append((self.scheduler.now, seq)),
            on_failed=lambda: self.said.append((self.scheduler.now, "failed")),
        )

    def submit(self, *seqs):
        for seq in seqs:
            self.disk.submit(Write(seq=seq, entries=(entry(1, seq),)))

    def run(self):
        while self.scheduler.step():
            pass
        return self.said


def test_a_sync_covers_what_was_ordered_before_it_began():
    bench = Bench()

    bench.submit(1)
    bench.submit(2, 3)

    assert [(SYNC_US, 1), (2 * SYNC_US, 3)] == bench.run()
    assert [entry(1, 1), entry(1, 2), entry(1, 3)] == bench.durable_state.log.entries


@pytest.mark.parametrize("separately", [False, True])
def test_a_crash_leaves_some_prefix_and_says_nothing(separately):
    left = set()
    for seed in range(40):
        bench = Bench(seed, tail_us=10 * SYNC_US, separately=separately)
        bench.submit(1, 2, 3)
        bench.disk.crash()
        assert [] == bench.run()
        left.add(tuple(bench.durable))

    assert {(), (1,), (1, 2), (1, 2, 3)} == left


def test_writes_that_complete_separately_count_in_order():
    times = []
    for seed in range(20):
        bench = Bench(seed, tail_us=10 * SYNC_US, separately=True)
        bench.submit(1, 2)
        first, second = bench.run()
        assert (1, 2) == (first[1], second[1])
        times.append(second[0] - first[0])

    assert min(times) == 0 < max(times)  # the second write may have been the faster one


@pytest.mark.parametrize("separately", [False, True])
def test_a_disk_stalls_and_fails_unless_it_is_mended(separately):
    stalled, failing, mended = (Bench(separately=separately) for _ in range(3))
    stalled.disk.stall_until(5_000)
    failing.disk.fail()
    mended.disk.stall_until(5_000)
    mended.disk.fail()
    mended.disk.heal()

    for bench in (stalled, failing, mended):
        bench.submit(1)

    assert [(5_000, 1)] == stalled.run()
    assert [(SYNC_US, "failed")] == failing.run()
    assert [(SYNC_US, 1)] == mended.run()
