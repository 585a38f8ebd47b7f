"""Slow disks slow a cluster down, and do not stop it."""

import pytest

from leto.raft.actions import Committed
from tests.support.timed_cluster import MS, SECOND, TimedCluster


def write(cluster):
    """Repeat a write until it is committed, and return how long that took."""
    started_at = cluster.now
    while cluster.now - started_at < 60 * SECOND:
        cluster.run(60 * SECOND, until=lambda: cluster.leader)
        answers, request = cluster.leader.answers, cluster.leader.propose(b"x")
        while request not in answers:
            cluster.run(10 * MS)
        if isinstance(answers[request], Committed):
            return cluster.now - started_at
        cluster.run(10 * MS)
    raise AssertionError("no write is committed")


def cluster_with_syncs(syncs_ms, **options):
    """Return a cluster whose disks have just become this slow; the first one is the leader's."""
    cluster = TimedCluster([1] * len(syncs_ms), **options)
    for host, sync_ms in zip(cluster.elect(), syncs_ms, strict=True):
        cluster.sync_us[host.id] = sync_ms * MS
    return cluster


@pytest.mark.parametrize(
    "syncs_ms",
    [[1200] * 3, [1800, 1200, 1300], [1, 1500, 1500], [1200] * 2, [1, 2200, 2200], [3500] * 3],
)
def test_writes_continue_without_an_election(syncs_ms):
    cluster = cluster_with_syncs(syncs_ms)
    term = cluster.leader.term

    assert max(write(cluster) for _ in range(10)) < (1.1 * max(syncs_ms) + 20) * MS
    assert term == cluster.leader.term


@pytest.mark.parametrize("is_reported", [True, False])
@pytest.mark.parametrize("syncs_ms", [[800] * 3, [1200] * 3, [1200] * 5, [3000] * 3, [1, 1, 2500]])
def test_writes_resume_after_the_death_of_the_leader(syncs_ms, is_reported):
    for seed in range(5):
        cluster = cluster_with_syncs(syncs_ms, seed=seed)
        for _ in range(seed % 2):
            write(cluster)

        cluster.kill(cluster.leader, is_reported=is_reported)

        assert write(cluster) < 3 * SECOND + 8 * max(syncs_ms) * MS


@pytest.mark.parametrize("earlier_sync_ms", [1, 800])
def test_a_leader_whose_disk_alone_hangs_steps_down_after_an_election_timeout(earlier_sync_ms):
    cluster = cluster_with_syncs([earlier_sync_ms, 1, 1])
    leader = cluster.leader
    write(cluster)
    cluster.sync_us[leader.id] = 60 * SECOND

    leader.propose(b"x")

    assert cluster.run(5 * SECOND, until=lambda: cluster.leader is not leader) <= 1100 * MS


def test_a_leader_whose_disk_alone_is_slow_hands_over():
    cluster = cluster_with_syncs([400, 1, 1])
    term = cluster.leader.term

    durations_us = [write(cluster) for _ in range(12)]

    assert max(durations_us[8:]) < 50 * MS < max(durations_us) < 500 * MS
    assert term + 1 == cluster.leader.term
