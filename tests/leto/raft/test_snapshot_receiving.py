"""Receiving a leader's snapshot, and installing it (figure 5.3)."""

import zlib

import attrs
import pytest

from leto.raft.entries import SnapshotMark, SnapshotPart
from leto.raft.events import DiskSpaceChanged
from leto.raft.messages import InstallSnapshot, InstallSnapshotResponse
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import Host, append
from tests.support.situations import KEEP_NOTHING, behind, chunk, until_transfer


def test_a_full_disk_takes_no_chunk_until_there_is_room(make, mark):
    follower = make.host(term=1)
    follower.handle(DiskSpaceChanged(has_room=False))

    follower.receive(2, chunk(mark, 0, b"abc"))
    follower.work_all()
    assert [] == follower.sent(InstallSnapshotResponse)
    follower.handle(DiskSpaceChanged(has_room=True))
    follower.receive(2, chunk(mark, 0, b"abc"))
    follower.work_all()

    assert [InstallSnapshotResponse(term=1, transfer=7, next_offset=3)] == follower.sent(
        InstallSnapshotResponse
    )


@pytest.mark.parametrize("missing_bytes, is_taken", [(0, True), (1, False)])
def test_a_full_disk_takes_a_snapshot_that_fits(make, mark, missing_bytes, is_taken):
    follower, space_bytes = make.host(term=1), mark.size_bytes - missing_bytes
    follower.handle(DiskSpaceChanged(has_room=False, snapshot_bytes_max=space_bytes))

    follower.receive(2, chunk(mark, 0, b"abcdef"))
    follower.work_all()

    assert is_taken == (follower.status.last_applied == mark.last_included.index)


def test_entries_behind_a_snapshot_are_applied_after_it_is_restored(make, mark):
    follower = make.host(term=1)
    follower.receive(2, chunk(mark, 0, b"abcdef"))
    follower.receive(2, append(*make.entries(1, after=5), prev=EntryId(1, 5), commit=6))

    follower.written()
    assert [] == follower.applies
    follower.restore()

    assert [make.entries(1, after=5)] == [order.entries for order in follower.applies]


def test_a_snapshot_waits_until_the_state_machine_is_idle(make, mark):
    follower = make.host(term=1, log=make.entries(1, 1))
    follower.receive(2, append(prev=EntryId(1, 2), commit=2))
    assert 1 == len(follower.applies)

    follower.receive(2, chunk(mark, 0, b"abcdef"))
    follower.written()

    assert [] == follower.restores
    follower.apply()
    assert 1 == len(follower.restores)


def test_a_snapshot_with_a_wrong_checksum_begins_anew(make, mark):
    follower = make.host(term=1, log=make.entries(1))

    follower.receive(2, chunk(mark, 0, b"abcdeX"))
    follower.written()

    assert [0] == [r.next_offset for r in follower.sent(InstallSnapshotResponse)]
    assert EntryId(1, 1) == follower.status.last_log
    assert [] == follower.restores


def test_what_a_log_holds_is_attested_once_it_is_durable(make, mark):
    follower = make.host(term=1)
    follower.receive(2, append(*make.entries(1, 1, 1, 1, 1)))

    follower.receive(2, chunk(mark, 0, b"abc"))

    assert [] == follower.sent(InstallSnapshotResponse)
    follower.written()
    assert [5] == [r.match_index for r in follower.sent(InstallSnapshotResponse)]


def test_chunks_wait_while_the_nodes_own_snapshot_is_being_named(make, mark):
    follower = make.host(term=1, log=make.entries(1))
    follower.receive(2, append(prev=EntryId(1, 1), commit=1))
    follower.apply()
    follower.request_snapshot()
    follower.take()
    follower.outbox.clear()

    follower.receive(2, chunk(mark, 0, b"abcdef"))

    assert [] == follower.outbox
    follower.written()
    follower.receive(2, chunk(mark, 0, b"abcdef"))
    follower.work_all()
    assert 5 == follower.status.last_applied


def test_a_snapshot_from_a_term_to_come_is_ignored(make, mark):
    follower = make.host(term=1)

    follower.receive(2, chunk(attrs.evolve(mark, last_included=EntryId(9, 5)), 0, b"abcdef"))

    assert ([], []) == (follower.outbox, follower.writes)


# --- a receiver that was restarted ---------------------------------------------------


@pytest.mark.parametrize(
    "part,next_offset",
    [
        (None, 0),
        (SnapshotPart(last_included=EntryId(1, 4), size_bytes=4, checksum=1), 0),
        (SnapshotPart(last_included=EntryId(1, 3), size_bytes=9, checksum=1), 0),
        (SnapshotPart(last_included=EntryId(1, 3), size_bytes=4, checksum=1), 4),
    ],
)
def test_a_part_is_gone_on_with_if_it_may_be_of_the_snapshot_that_comes(make, part, next_offset):
    restored = attrs.evolve(make.host(3).on_restored, part=part)
    follower = Host(restored, KEEP_NOTHING)
    mark = SnapshotMark(
        last_included=EntryId(1, 3), configuration=make.configuration(1, 2, 3), size_bytes=9
    )

    follower.receive(1, InstallSnapshot(term=1, transfer=1, snapshot=mark, offset=5, data=b"fghi"))
    follower.work_all()

    (response,) = follower.sent(InstallSnapshotResponse)
    assert next_offset == response.next_offset


def test_a_part_of_another_content_is_found_out_and_received_anew():
    cluster = behind(b"abcdef", b"ghi", later=[b"j"])
    leader, follower = until_transfer(cluster), cluster[3]
    part = SnapshotPart(last_included=EntryId(1, 3), size_bytes=4, checksum=zlib.crc32(b"WXYZ"))
    follower.disk.contents[EntryId(1, 3)] = b"WXYZ"
    restarted = Host(attrs.evolve(follower.on_restored, part=part), KEEP_NOTHING, now=follower.now)
    restarted.disk.contents = follower.disk.contents
    cluster.hosts[NodeId(3)] = restarted

    for _ in range(15):
        cluster.beat(1)

    assert b"abcdefghi" == restarted.disk.contents[EntryId(1, 3)]
    assert leader.status.commit_index == restarted.status.last_applied
