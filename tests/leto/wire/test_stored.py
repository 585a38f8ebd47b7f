"""The promised encoding for custom log stores."""

import pytest

from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, Entry, HardState, Noop, SnapshotMark
from leto.raft.types import EntryId
from leto.wire import decode_stored, encode_stored

MEMBERS = Configuration([Member(node_id=7, name="a", address="h:1")])
ENTRY_ID = "0000000000000002 0000000000000003"
ENCODED_MEMBERS = "00000000 00 0001 0000000000000007 00 00000001 0001 61 0003 683a31 0000"
# Stores hold these bytes, so they must always decode.
STORED = [
    (Entry(EntryId(2, 3), Noop()), f"45 {ENTRY_ID} 00 00000000"),
    (Entry(EntryId(2, 3), Command(b"x")), f"45 {ENTRY_ID} 01 00000001 78"),
    (Entry(EntryId(2, 3), MEMBERS), f"45 {ENTRY_ID} 02 0000001e {ENCODED_MEMBERS}"),
    (HardState(2, 7, was_admitted=True), "48 0000000000000002 03 0000000000000007"),
    (
        SnapshotMark(last_included=EntryId(2, 3), configuration=MEMBERS, size_bytes=5, checksum=9),
        f"53 {ENTRY_ID} {'00' * 16} 0000000000000005 00000009 {ENCODED_MEMBERS}",
    ),
]


@pytest.mark.parametrize("value, hex_text", STORED)
def test_the_encoding_stays_the_same(value, hex_text):
    data = bytes.fromhex(hex_text)

    assert data == encode_stored(value)
    assert value == decode_stored(memoryview(data))
    for damaged in (data + b"\0", b"?" + data[1:], *(data[:end] for end in range(len(data)))):
        with pytest.raises(ValueError, match="not a stored value"):
            decode_stored(damaged)


def test_other_values_are_rejected():
    with pytest.raises(TypeError, match="not int"):
        encode_stored(1)
