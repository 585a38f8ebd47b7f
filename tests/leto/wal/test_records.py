"""The bytes of what the log says."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.raft.actions import Write
from leto.raft.entries import HardState, SnapshotChunk
from leto.raft.types import EntryId, NodeId
from leto.wal.records import (
    ClusterJoined,
    Owner,
    Position,
    SegmentHead,
    decode_record,
    encode_record,
)
from leto.wire.values import ClusterId, MalformedError
from tests.support.values import counters, hard_states, logs, long_words, marks, words

writes = st.builds(
    Write,
    seq=long_words,
    hard_state=st.none() | hard_states,
    truncate_from=st.none() | counters,
    entries=logs,
    snapshot=st.none() | marks,
)
heads = st.builds(
    SegmentHead,
    identity=st.builds(Owner, long_words.map(NodeId), st.text(max_size=20)),
    cluster_id=long_words.map(ClusterId),
    incarnation=words,
    hard_state=hard_states,
    snapshot=st.none() | marks,
    last_index=counters,
    previous=st.builds(Position, long_words, long_words),
)
records = st.one_of(writes, heads, st.builds(ClusterJoined, long_words.map(ClusterId)))


@given(records)
def test_record_survives_a_round_trip(record):
    assert record == decode_record(b"".join(encode_record(record)))


@given(records, st.data())
def test_shortened_record_is_malformed(record, data):
    body = b"".join(encode_record(record))
    lacks_last_field = isinstance(record, SegmentHead)  # as those of earlier releases do
    kept = data.draw(st.integers(0, len(body) - 1 - lacks_last_field))

    with pytest.raises(MalformedError):
        decode_record(body[:kept])


@given(st.binary(max_size=200))
def test_hostile_bytes_are_malformed_or_a_record(body):
    try:
        decode_record(body)
    except MalformedError:
        return


def test_chunk_is_not_in_the_log():
    chunk = SnapshotChunk(last_included=EntryId(1, 1), offset=0, data=b"content")
    write = Write(seq=1, hard_state=HardState(1), chunk=chunk)

    body = b"".join(encode_record(write))

    assert attrs.evolve(write, chunk=None) == decode_record(body)
    assert b"content" not in body


@given(marks)
def test_a_snapshot_with_a_lineage_has_a_kind_that_older_releases_reject(mark):
    mark = attrs.evolve(mark, configuration=attrs.evolve(mark.configuration, lineage="x"))

    assert 0x43 == b"".join(encode_record(Write(seq=1, snapshot=mark)))[0]
