"""Snapshots: taking, naming, compacting and restoring them (chapter 5)."""

import attrs
import pytest

from leto.raft.actions import Compact, Refusal, Refused, SnapshotDone, Unknown
from leto.raft.config import Config
from leto.raft.entries import Entry
from leto.raft.errors import EventOutOfOrder
from leto.raft.events import SnapshotRestored, SnapshotTaken
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from tests.support.hosts import append, matched
from tests.support.situations import KEEP_NOTHING, chunk


def test_so_many_entries_are_due_whatever_the_last_snapshot_weighs(make):
    leader = make.leader(config=Config(snapshot_after_entries=3))
    leader.propose(b"1", b"2")
    leader.written()
    leader.apply()
    leader.take(bytes(1000))
    leader.work_all()
    taken = leader.snapshot.last_included.index

    leader.propose(b"3", b"4")
    leader.work_all()
    assert taken == leader.snapshot.last_included.index
    leader.propose(b"5")
    leader.work_all()

    assert taken + 3 == leader.snapshot.last_included.index


def test_the_last_snapshot_will_do_if_nothing_was_applied_since(make):
    leader = make.leader()
    leader.request_snapshot()
    leader.work_all()

    again = leader.request_snapshot()

    assert SnapshotDone(EntryId(1, 1)) == leader.answers[again]
    assert [] == leader.takes


def test_a_node_that_has_applied_nothing_has_nothing_to_snapshot(make):
    blank = make.host(blank=True)

    request = blank.request_snapshot()

    assert {request: Refused(Refusal.NOTHING_APPLIED)} == blank.answers


def test_a_newcomer_takes_no_snapshot_before_it_knows_who_belongs_to_the_cluster(make):
    newcomer = make.host(blank=True, config=attrs.evolve(KEEP_NOTHING, snapshot_after_entries=1))

    def hears(*log):
        message = append(*log, prev=EntryId(1, log[0].id.index - 1), commit=3)
        newcomer.receive(2, attrs.evolve(message, prev=BEFORE_LOG) if len(log) > 1 else message)
        newcomer.work_all()

    hears(*make.entries(1, 1))
    unknown = newcomer.request_snapshot()
    hears(make.entry(3, 1, make.configuration(1, 2)))
    known = newcomer.request_snapshot()

    assert Refused(Refusal.CONFIGURATION_UNKNOWN, NodeId(2)) == newcomer.answers[unknown]
    assert SnapshotDone(EntryId(1, 3)) == newcomer.answers[known]


def test_a_request_is_refused_while_a_snapshot_is_being_named(make):
    leader = make.leader()
    leader.request_snapshot()
    leader.take(b"")

    request = leader.request_snapshot()

    assert Refused(Refusal.SNAPSHOT_PENDING, NodeId(1)) == leader.answers[request]


def test_a_snapshot_that_was_not_ordered_is_the_callers_mistake(make):
    leader = make.leader()
    taken = SnapshotTaken(last_included=EntryId(1, 1), size_bytes=0, checksum=0)

    with pytest.raises(EventOutOfOrder, match="no TakeSnapshot is pending for 1@1"):
        leader.handle(taken)

    leader.request_snapshot()
    with pytest.raises(EventOutOfOrder, match="no TakeSnapshot is pending for 0@0"):
        leader.handle(attrs.evolve(taken, last_included=EntryId(0, 0)))
    assert [] == leader.writes


def test_a_leaders_snapshot_overtakes_the_nodes_own(make, mark):
    follower = make.host(term=1, log=make.entries(1))
    follower.receive(2, append(prev=EntryId(1, 1), commit=1))
    follower.apply()
    request = follower.request_snapshot()
    follower.receive(2, chunk(mark, 0, b"abcdef"))
    follower.written()
    assert SnapshotDone(EntryId(1, 5)) == follower.answers[request]

    follower.take()

    assert [] == follower.writes
    assert EntryId(1, 5) == follower.snapshot.last_included


@pytest.mark.parametrize("is_blank", [True, False], ids=["blank", "founder"])
def test_whose_own_snapshot_is_overtaken_waits_for_the_leaders(make, mark, *, is_blank):
    follower = make.host(blank=is_blank)
    follower.receive(2, append(make.entry(1, 1, make.configuration(1, 2)), commit=1))
    follower.written()
    follower.apply()
    request = follower.request_snapshot()
    follower.receive(2, chunk(mark, 0, b"abcdef"))

    follower.take(b"")
    assert {} == follower.answers

    follower.written()
    assert SnapshotDone(EntryId(1, 5)) == follower.answers[request]


# --- restoring -----------------------------------------------------------------------


def test_a_restore_that_was_not_ordered_is_the_callers_mistake(make, mark):
    host = make.host()
    with pytest.raises(EventOutOfOrder, match="5@1 has no pending RestoreSnapshot"):
        host.handle(SnapshotRestored(mark.last_included))

    restored = make.host(term=1, snapshot=attrs.evolve(mark, before_log=mark.last_included))
    with pytest.raises(EventOutOfOrder, match="4@1 has no pending RestoreSnapshot"):
        restored.handle(SnapshotRestored(EntryId(1, 4)))
    restored.handle(SnapshotRestored(mark.last_included))
    assert 5 == restored.status.last_applied


def test_nothing_is_compacted_that_is_still_being_restored(make, mark):
    follower = make.host(term=1)
    later = attrs.evolve(mark, last_included=EntryId(1, 9))

    for snapshot in (mark, later):
        follower.receive(2, chunk(snapshot, 0, b"abcdef"))
        follower.written()

    assert [EntryId(1, 5)] == [order.snapshot.last_included for order in follower.restores]
    assert [] == [order for order in follower.compactions if order.last_included.index == 9]
    follower.restore()
    follower.restore()
    assert Compact(EntryId(1, 9), EntryId(1, 9)) == follower.compactions[-1]


def test_committed_proposals_that_a_snapshot_overtakes_are_unknown(make, mark):
    """Their entries are committed, but what came of them is known only where they were applied."""
    cluster = make.cluster()
    leader = cluster.elect(1)
    leader.disk_is_stuck = True
    cluster.settle()
    leader.disk_is_stuck = False
    leader.propose(b"applied")
    leader.propose(b"overtaken")
    leader.outbox.clear()
    for follower in (2, 3):
        leader.receive(follower, matched(3))
    assert (3, 1) == (leader.status.commit_index, leader.status.last_applied)
    leader.receive(2, append(term=2))
    assert {} == leader.answers

    leader.receive(2, chunk(attrs.evolve(mark, last_included=EntryId(2, 5)), 0, b"abcdef", term=2))
    leader.work_all()

    assert {1: Unknown(NodeId(2)), 2: Unknown(NodeId(2))} == leader.answers


def test_who_was_removed_keeps_the_log_that_says_so(make):
    """Else it would take its removal for an admission that was lost, after a restart."""
    follower = make.host(term=1, config=Config(snapshot_after_entries=1))
    removal = Entry(EntryId(1, 1), make.configuration(2, 3))
    follower.receive(2, append(removal, commit=1))
    follower.work_all()

    request = follower.request_snapshot()

    assert Refused(Refusal.NOT_A_MEMBER, NodeId(2)) == follower.answers[request]
    assert BEFORE_LOG == follower.snapshot.last_included
    assert follower.restarted().status.was_admitted


def test_who_learns_of_its_removal_by_a_snapshot_knows_that_it_was_a_member(make, mark):
    """Else it takes its removal for an admission that was lost, and asks for another one."""
    follower = make.host(term=1)
    removal = attrs.evolve(mark, configuration=make.configuration(2, 3))
    follower.receive(2, chunk(removal, 0, b"abcdef"))
    follower.work_all()
    at_once = follower.restarted().status.was_admitted

    follower.receive(2, append(term=4))
    follower.work_all()

    assert (4, EntryId(1, 5)) == (follower.term, follower.snapshot.last_included)
    assert (True, True) == (at_once, follower.restarted().status.was_admitted)


def test_a_limit_on_amplification_keeps_a_few_small_entries_from_rewriting_a_large_state(make):
    leader = make.leader(config=Config(snapshot_after_entries=3, snapshot_amplification_max=4))
    leader.propose(b"1", b"2")
    leader.written()
    leader.apply()
    leader.take(bytes(4000))
    leader.work_all()
    first_index = leader.snapshot.last_included.index

    leader.propose(b"3", b"4", b"5", b"6")
    leader.work_all()
    assert first_index == leader.snapshot.last_included.index
    leader.propose(bytes(1000))
    leader.work_all()

    assert first_index + 5 == leader.snapshot.last_included.index
