"""The encoding that the wire and the log share."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Entry, Noop
from leto.raft.types import EntryId, NodeId
from leto.wire.values import (
    COUNTER_LIMIT,
    U16,
    U32,
    U64,
    MalformedError,
    Reader,
    put_configuration,
    put_entries,
    read_blob,
    read_configuration,
    read_entries,
    read_hard_state,
    read_snapshot_mark,
    validate_counter,
)
from tests.support.values import logs


def written(put, value):
    parts = []
    put(parts, value)
    return b"".join(parts)


@given(logs)
def test_entries_survive_a_round_trip(several):
    reader = Reader(written(put_entries, several))

    assert several == read_entries(reader)
    assert reader.remaining == 0


def test_counters_leave_room_for_one_more():
    largest = COUNTER_LIMIT - 1

    assert largest == validate_counter(largest) == Reader(U64.pack(largest)).counter()


NOOP = written(put_entries, (Entry(EntryId(1, 1), Noop()),))
ALONE = written(put_configuration, Configuration((Member(node_id=NodeId(1), name="", address=""),)))
HEAD, MEMBER = ALONE[:5], ALONE[7:-2]


@pytest.mark.parametrize(
    "read, data, complaint",
    [
        (lambda reader: reader.blob(4), b"abc", "4 bytes expected, 3 left"),
        (Reader.text, U16.pack(2) + b"\xff\xff", "not valid UTF-8"),
        (Reader.counter, U64.pack(COUNTER_LIMIT), "is too large"),
        (read_hard_state, bytes(8) + b"\x04" + bytes(8), "a hard state has the invalid flags 0x4"),
        (read_entries, U32.pack(2**32 - 1) + bytes(100), "4294967295 items expected"),
        (read_entries, NOOP[:20] + b"\x09" + NOOP[21:], "kind 9"),
        (read_configuration, HEAD + U16.pack(1) + U64.pack(1) + b"\x04" + bytes(10), "role 4"),
        (read_configuration, HEAD + U16.pack(2) + MEMBER * 2 + U16.pack(0), "not in order"),
    ],
)
def test_what_cannot_have_been_written_is_malformed(read, data, complaint):
    with pytest.raises(MalformedError, match=complaint):
        read(Reader(data))


@given(st.binary(max_size=200))
def test_hostile_bytes_are_malformed_or_a_value(data):
    for read in (read_entries, read_snapshot_mark, read_configuration, read_hard_state, read_blob):
        try:
            read(Reader(data))
        except MalformedError:
            continue
