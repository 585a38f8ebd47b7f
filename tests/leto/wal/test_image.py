"""What writes amount to, and which of them contradict the log."""

import pytest

from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Entry, Noop, SnapshotMark
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from leto.wal.image import LogImage
from leto.wal.records import Owner, SegmentHead


def head(last_index=0, snapshot=None):
    identity = Owner(NodeId(1), "id1")
    return SegmentHead(identity=identity, incarnation=1, last_index=last_index, snapshot=snapshot)


def entries(first, last, term=1):
    return tuple(Entry(EntryId(term, index), Noop()) for index in range(first, last + 1))


def mark(last, before, term=1):
    return SnapshotMark(
        last_included=EntryId(term, last),
        before_log=EntryId(term, before) if before else BEFORE_LOG,
        configuration=EMPTY_CONFIGURATION,
    )


def replayed(*writes, beginning=None):
    image = LogImage.from_head(beginning or head())
    for write in writes:
        assert image.replay(write) is None
    return image


def test_entries_of_deleted_segments_may_be_absent_once_a_snapshot_covers_them():
    image = replayed(
        Write(seq=1, entries=entries(6, 8)),
        Write(seq=2, snapshot=mark(7, 6)),
        beginning=head(last_index=5),
    )

    assert list(entries(7, 8)) == image.entries
    assert image.check_missing_entries() is None


def test_absent_entries_that_the_log_should_hold_are_lacking():
    image = replayed(
        Write(seq=1, entries=entries(6, 8)),
        Write(seq=2, truncate_from=5, snapshot=mark(4, 2)),
        Write(seq=3, entries=entries(5, 5, term=2)),
        beginning=head(last_index=5),
    )

    assert list(entries(5, 5, term=2)) == image.entries
    assert image.check_missing_entries() == "the entries from 3 to 4 are missing"


@pytest.mark.parametrize(
    "write, reason",
    [
        (Write(seq=1, entries=entries(7, 7)), "entry 7@1 follows a log that ends at 5"),
        (Write(seq=1, entries=entries(5, 5)), "entry 5@1 follows a log that ends at 5"),
        (Write(seq=1, truncate_from=7), "the log from 2@1 to 5 is cut at 7"),
        (Write(seq=1, truncate_from=2), "the log from 2@1 to 5 is cut at 2"),
        (Write(seq=1, snapshot=mark(4, 1)), "the log from 2@1 is said to begin at 1@1 again"),
        (Write(seq=1, snapshot=mark(9, 9)), "a log that ends at 5 is said to begin at 9@1"),
        (Write(seq=1, snapshot=mark(9, 3)), "a log that ends at 5 is said to hold 9@1"),
        (Write(seq=1, snapshot=mark(4, 3, term=2)), "snapshot 4@2 contradicts the log"),
    ],
)
def test_write_that_contradicts_the_log_is_objected_to(write, reason):
    image = replayed(Write(seq=1, entries=entries(1, 5)), Write(seq=2, snapshot=mark(3, 2)))

    assert reason == image.replay(write)
