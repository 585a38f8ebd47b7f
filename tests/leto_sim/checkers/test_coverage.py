"""Rare situations are recognized, and counted by their titles."""

from leto.raft.actions import Send, Write
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.messages import InstallSnapshot
from leto.raft.types import EntryId, NodeId
from leto_sim.checkers.coverage import CoverageCounter, coverage_points_of
from tests.support.observed import node_with_log, voters

MARK = SnapshotMark(configuration=voters(1), last_included=EntryId(1, 2))


def test_each_level_has_situations():
    assert set(coverage_points_of("server")) < set(coverage_points_of("node"))


def test_a_log_may_be_truncated_or_replaced_by_a_snapshot():
    situations, node = CoverageCounter(), node_with_log(1, 1, 1)
    node.memory_log.entries.append(Entry(EntryId(1, 3), voters(1)))

    situations.on_write_issued(node, Write(seq=1, truncate_from=4))
    situations.on_write_issued(node, Write(seq=2, truncate_from=3))
    situations.on_write_issued(node, Write(seq=3, truncate_from=2, snapshot=MARK))

    assert {
        "log truncated": 2,
        "configuration rolled back": 2,
        "snapshot installed": 1,
    } == situations.counts


def test_a_transfer_that_skips_a_part_is_resumed():
    situations = CoverageCounter()

    for transfer, offset in ((1, 0), (1, 1), (2, 0), (2, 5)):
        chunk = InstallSnapshot(term=1, transfer=transfer, snapshot=MARK, offset=offset, data=b"x")
        situations.on_send(node_with_log(1), Send(NodeId(2), chunk))

    assert {"snapshot resumed": 1} == situations.counts
