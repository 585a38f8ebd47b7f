"""Chapter 5, log compaction: what tests/traces does not tell."""

import attrs

from leto.raft.actions import SnapshotDone
from leto.raft.config import Config
from leto.raft.messages import InstallSnapshotResponse
from leto.raft.types import EntryId
from tests.support.hosts import Make, entries
from tests.support.situations import alone, behind, snapshot_of


def test_proposals_go_on_while_a_snapshot_is_written():
    """§5.1.1: Commands go on while a snapshot is written, which shows the state as it was."""
    host = alone()
    request = host.request_snapshot()

    proposal = host.propose(b"c")
    host.written()
    host.apply()

    assert (True, False) == (proposal in host.answers, request in host.answers)
    host.take(b"frozen before")
    host.written()
    assert SnapshotDone(EntryId(1, 3)) == host.answers[request]


def test_the_log_may_grow_as_large_as_the_last_snapshot():
    """§5.1.2: Counted in bytes, the log may grow as large as the last snapshot."""
    config = Config(snapshot_after_bytes=100, trailing_entries=0)
    host = Make.leader(config=config)
    host.propose(b"a" * 1_000)
    host.work_all()
    first = host.snapshot.last_included

    host.propose(b"b" * 500)
    host.work_all()
    too_early = host.snapshot.last_included
    host.propose(b"c" * 500)
    host.work_all()

    assert EntryId(1, 2) == first == too_early
    assert EntryId(1, 4) == host.snapshot.last_included


def test_a_chunk_that_does_not_follow_is_asked_for_again():
    """§5.1, figure 5.3: What does not follow what has arrived is asked for again."""
    message = snapshot_of(behind())
    host = Make.host(3, term=1)

    host.receive(1, attrs.evolve(message, offset=4, data=message.data[4:]))

    assert [0] == [m.next_offset for m in host.sent(InstallSnapshotResponse)]
    assert [] == host.writes


def test_a_snapshot_with_news_replaces_the_whole_log():
    """§5.1, figure 5.3: A snapshot with news replaces the whole log, what contradicts it too."""
    message = snapshot_of(behind())
    host = Make.host(3, log=entries(1, 1))
    other = Make.host(3, term=1, log=entries(*[0] * 5))

    for follower in (host, other):
        follower.receive(1, message)
        follower.work_all()

    assert [[], []] == [host.disk.log, other.disk.log]
    assert [EntryId(1, 3)] * 2 == [host.status.last_log, other.status.last_log]


def test_a_snapshot_of_a_prefix_leaves_the_entries_behind_it():
    """§5.1, figure 5.3: A snapshot of what the log holds already leaves the entries behind it."""
    message = snapshot_of(behind())
    host = Make.host(3, log=entries(1, 1, 1, 1, 1))

    host.receive(1, message)
    host.work_all()

    assert EntryId(1, 5) == host.status.last_log
    assert [3] == [m.match_index for m in host.sent(InstallSnapshotResponse)]


def test_a_newer_snapshot_takes_the_place_of_a_part():
    """§5.1, figure 5.3: A newer snapshot takes the place of what has arrived of another one."""
    cluster = behind()
    part = snapshot_of(cluster)
    cluster.cut_off = {3}
    cluster[1].propose(b"cccc")
    cluster.settle()
    cluster[1].request_snapshot()
    cluster.settle()
    newer = snapshot_of(cluster)
    host = Make.host(3, term=1)
    host.receive(1, attrs.evolve(part, data=part.data[:4]))

    host.receive(1, newer)
    host.work_all()

    assert EntryId(1, 4) == host.snapshot.last_included
    assert newer.data == host.disk.contents[EntryId(1, 4)]
