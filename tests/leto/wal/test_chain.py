"""How segments continue each other."""

import attrs
import pytest

from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Entry, HardState, Noop, SnapshotMark
from leto.raft.types import EntryId, NodeId
from leto.wal.chain import Damage, Segment, SegmentChain
from leto.wal.frames import SegmentReader, encode_frame, segment_name
from leto.wal.records import NOWHERE, ClusterJoined, Owner, Position, SegmentHead
from leto.wire.values import ClusterId

HEAD = SegmentHead(identity=Owner(NodeId(1), "id1"), incarnation=1)
NEXT = attrs.evolve(HEAD, last_index=1, hard_state=HardState(1))  # after `chain_of_one`
FOUND = (1, 2, 3, 4)


def entry(index):
    return Entry(EntryId(1, index), Noop())


def read(chain, segment, *records, first=1, tail=b""):
    """Let the chain read a whole segment; the first objection, if there is one."""
    reader = SegmentReader(segment)
    data = [
        encode_frame(segment, sequence, NOWHERE, record)
        for sequence, record in enumerate(records, start=first)
    ]
    for frame in reader.feed(b"".join(data) + tail):
        if isinstance(frame.record, SegmentHead):
            found = chain.enter_segment(segment, frame.record, frame.sequence, FOUND)
        else:
            found = chain.replay(Position(segment, frame.offset), frame.record)
        if found is not None:
            return found
    reader.finish()
    chain.close_segment(reader)
    return None


def torn_after(segment, sequence, mark):
    """A frame with a rotten record, whose header bears that sync mark."""
    data = bytearray(encode_frame(segment, sequence, mark, Write(seq=1)))
    data[-1] ^= 1
    return bytes(data)


def chain_of_one(*, tail=b""):
    chain = SegmentChain()
    vote, append = Write(seq=1, hard_state=HardState(1)), Write(seq=2, entries=(entry(1),))
    assert read(chain, 1, HEAD, vote, append, tail=tail) is None
    return chain


def test_segment_goes_on_where_the_one_before_ended():
    chain = chain_of_one()
    head = attrs.evolve(NEXT, previous=chain.end, incarnation=2)

    rejection = read(chain, 2, head, ClusterJoined(ClusterId(5)), first=4)

    assert rejection is None
    assert [Segment(1, 1), Segment(2)] == chain.segments
    assert chain.head == attrs.evolve(head, cluster_id=ClusterId(5))
    assert chain.check_complete() is None


def test_torn_tail_that_a_later_segment_has_dropped_does_not_count():
    chain = chain_of_one(tail=torn_after(1, 4, Position(1, 9999)))
    head = attrs.evolve(NEXT, previous=chain.end)

    rejection = read(chain, 2, head, first=4)

    assert rejection is None
    assert chain.check_complete() is None


def test_segment_without_a_head_between_two_that_continue_does_not_count():
    chain = chain_of_one()
    head = attrs.evolve(NEXT, previous=chain.end)

    read(chain, 2, tail=b"torn")
    rejection = read(chain, 3, head, first=4)

    assert rejection is None
    assert [1, 3] == [segment.number for segment in chain.segments]


def test_segment_whose_predecessor_was_deleted_begins_the_log_anew():
    chain = chain_of_one()
    mark = SnapshotMark(
        last_included=EntryId(1, 6), before_log=EntryId(1, 6), configuration=EMPTY_CONFIGURATION
    )
    head = attrs.evolve(HEAD, previous=Position(7, 10), last_index=6, snapshot=mark)

    rejection = read(chain, 8, head, Write(seq=1, entries=(entry(7),)), first=50)

    assert rejection is None
    assert [Segment(8, 7)] == chain.segments
    assert chain.last_sequence == 51
    assert chain.check_complete() is None


def test_log_that_began_anew_too_late_lacks_entries():
    chain = SegmentChain()
    head = attrs.evolve(HEAD, previous=Position(7, 10), last_index=6)
    read(chain, 8, head, first=50)

    rejection = chain.check_complete()

    assert rejection == Damage(Position(8, 0), "the entries from 1 to 6 are missing")


def test_bad_frame_that_a_later_segment_has_counted_is_corruption():
    chain = chain_of_one(tail=b"rotten")
    head = attrs.evolve(NEXT, previous=Position(1, chain.end.offset + 6))

    rejection = read(chain, 2, head, first=5)

    assert rejection == Damage(chain.end, "the file ends inside a frame")


def test_segment_shorter_than_a_later_one_says_is_corruption():
    chain = chain_of_one()
    head = attrs.evolve(NEXT, previous=Position(1, chain.end.offset + 6))

    rejection = read(chain, 2, head, first=5)

    assert rejection == Damage(chain.end, "the segment ends too early")


@pytest.mark.parametrize(
    "head, first",
    [
        (attrs.evolve(NEXT, previous=Position(1, 1)), 4),
        (attrs.evolve(NEXT, last_index=2), 4),
        (attrs.evolve(NEXT, hard_state=HardState(4)), 4),
        (NEXT, 3),
    ],
)
def test_head_that_tells_another_story_is_corruption(head, first):
    chain = chain_of_one()
    if head.previous == NOWHERE:
        head = attrs.evolve(head, previous=chain.end)

    rejection = read(chain, 2, head, first=first)

    assert rejection == Damage(Position(2, 0), "its head contradicts the segment before it")


def test_segment_that_continues_an_empty_one_is_corruption():
    chain = chain_of_one()

    rejection = read(chain, 3, attrs.evolve(HEAD, previous=Position(2, 100)), first=9)

    reason = f"it cannot be read, but {segment_name(3)} continues it"
    assert rejection == Damage(Position(2, 0), reason)


def test_bad_frame_without_a_witness_is_a_torn_tail():
    chain = chain_of_one()
    end = chain.end

    chain = chain_of_one(tail=torn_after(1, 4, end))

    assert chain.check_complete() is None
    assert chain.damage == Damage(end, "the checksum of a frame does not match")


def test_bad_frame_that_a_later_mark_calls_synced_is_corruption():
    end = chain_of_one().end
    beyond = Position(1, end.offset + 1)

    chain = chain_of_one(tail=torn_after(1, 4, end) + torn_after(1, 5, beyond))

    assert chain.check_complete() == Damage(end, "the checksum of a frame does not match")
