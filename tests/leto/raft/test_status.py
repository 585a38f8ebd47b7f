"""What may be seen of a node from outside."""

import pytest

from leto.raft.config import Config
from leto.raft.entries import ENTRY_OVERHEAD_BYTES
from leto.raft.events import DiskSpaceChanged, TransferRequested
from leto.raft.types import EntryId, NodeId


def test_the_log_is_seen_from_memory_to_disk(make):
    leader = make.leader(config=Config(trailing_entries=0))
    leader.propose(b"four")

    status = leader.status
    assert (EntryId(1, 2), 1, 1) == (status.last_log, status.durable_index, status.first_index)
    assert 2 * ENTRY_OVERHEAD_BYTES + 4 == status.log_bytes
    assert 1 == status.writes_outstanding
    leader.written()
    assert (2, 0) == (status.durable_index, status.writes_outstanding)
    assert (2, 1) == (status.commit_index, status.last_applied)
    leader.apply()
    leader.request_snapshot()
    leader.work_all()
    assert (2, 3, 0) == (status.last_applied, status.first_index, status.log_bytes)
    assert EntryId(1, 2) == leader.snapshot.last_included


@pytest.mark.parametrize(
    "founders, later, was_admitted",
    [
        ((1, 2, 3), [], True),
        ((2, 3), [], False),
        ((2, 3), [(1, 2, 3)], False),  # it may be rolled back yet
        ((2, 3), [(1, 2, 3), (1, 2, 3, 4)], True),  # nobody proposes two that are uncommitted
        ((2, 3), [(1, 2, 3), (2, 3)], True),
    ],
)
def test_who_was_admitted_is_known_from_what_is_committed_for_certain(
    make, founders, later, was_admitted
):
    log = tuple(make.entry(i, 1, make.configuration(*voters)) for i, voters in enumerate(later, 1))

    host = make.host(voters=founders, term=1, log=log)

    assert was_admitted is host.status.was_admitted


def test_whose_removal_may_be_rolled_back_may_be_a_member(make):
    log = (make.entry(1, 1, make.configuration(1, 2)),)

    host = make.host(voters=(1, 2, 3), term=1, log=log)

    assert {1, 2, 3} == host.status.possible_members.keys()


def test_a_leader_withdraws_by_itself_when_its_disk_stays_full(make):
    cluster = make.cluster()
    leader = cluster.elect(1)
    leader.handle(DiskSpaceChanged(has_room=False))
    was_withdrawing = leader.status.is_transferring_for_full_disk

    while leader.status.transfer_target is None:
        cluster.settle()
        leader.tick()

    assert (False, True) == (was_withdrawing, leader.status.is_transferring_for_full_disk)


def test_a_leader_that_was_asked_to_hand_over_does_not_withdraw(make):
    cluster = make.cluster()
    leader = cluster.elect(1)
    cluster.cut_off = {2, 3}

    leader.execute(lambda request_id: TransferRequested(request_id, NodeId(2)))

    assert NodeId(2) == leader.status.transfer_target
    assert not leader.status.is_transferring_for_full_disk
