import itertools
import random
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv import KeyValueMachine
from leto.kv.storage.databases import Databases
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.snapshot import SnapshotReader, write_snapshot
from leto.levels import COMMAND_LEVEL
from leto.machine import SnapshotUnreadable
from leto.sessions import Reply, SessionTable, Verdict
from leto.sessions.snapshot import write_sessions
from leto.steps import ELEMENTS_AT_ONCE, run_to_end

HEADER = struct.pack(">8sQQ", b"leto-kv\x01", 7, 1)
NO_SESSIONS = SessionTable().freeze()
ENTRY = struct.pack(">IIQ", 3, 5, 9) + b"keyvalue"


def keyspace_of(entries):
    keyspace = Keyspace()
    keyspace.advance_time(7)
    for key, value, due_ms in entries:
        keyspace.put(key, value)
        if due_ms is not None:
            keyspace.expire_at(key, due_ms)
    return keyspace


def entries_of(databases):
    return list(databases.database_0.freeze().entries())


def test_the_bytes_are_those_of_the_format():
    keyspace = keyspace_of([(b"key", b"value", 9)])

    assert [HEADER + ENTRY] == list(write_snapshot({0: keyspace.freeze()}, NO_SESSIONS, 1_000))


@given(
    st.lists(
        st.tuples(
            st.binary(max_size=30),
            st.binary(max_size=30),
            st.none() | st.integers(min_value=1, max_value=2**63 - 1),
        )
    ),
    st.integers(min_value=1, max_value=100),
    st.lists(st.integers(min_value=0, max_value=2_000)),
)
def test_what_was_written_is_read_however_it_is_cut(entries, chunk_bytes, cuts):
    keyspace = keyspace_of(entries)
    data = b"".join(write_snapshot({0: keyspace.freeze()}, NO_SESSIONS, chunk_bytes))
    edges = [0, *sorted(place % (len(data) + 1) for place in cuts), len(data)]
    databases = Databases()
    reader = SnapshotReader(databases, SessionTable())

    for start, end in itertools.pairwise(edges):
        reader.read(data[start:end])
    reader.finish()

    assert list(keyspace.freeze().entries()) == entries_of(databases)
    assert 7 == databases.database_0.stamp_ms


@pytest.mark.parametrize("size", [0, 10, 100, 1_000])
def test_chunks_are_bounded_whatever_the_values(size):
    entries = [(b"%d" % number, b"v" * size, None) for number in range(50)]

    chunks = list(write_snapshot({0: keyspace_of(entries).freeze()}, NO_SESSIONS, 100))

    assert all(100 <= len(chunk) < 200 for chunk in chunks[:-1])
    assert 0 < len(chunks[-1]) < 200


@pytest.mark.parametrize(
    "data, reason",
    [
        (struct.pack(">8sQQ", b"leto-kv\x05", 7, 999), "level 999 needs a later version"),
        (b"leto-kv\x06" + HEADER[8:], "this version of Leto cannot read a snapshot"),
        (HEADER + ENTRY + b"x", "1 bytes follow the snapshot's last entry"),
    ],
)
def test_what_is_no_snapshot_is_refused(data, reason):
    with pytest.raises(SnapshotUnreadable, match=reason):
        SnapshotReader(Databases(), SessionTable()).read(data)


@pytest.mark.parametrize(
    "data, reason",
    [
        (b"", "ends within its header"),
        (HEADER[:-1], "ends within its header"),
        (HEADER, "ends 1 entries too early"),
        (HEADER + ENTRY[:10], "ends 1 entries too early"),
        (HEADER + ENTRY[:-1], "ends 1 entries too early"),
    ],
)
def test_what_is_not_whole_is_refused_at_its_end(data, reason):
    reader = SnapshotReader(Databases(), SessionTable())
    reader.read(data)

    with pytest.raises(SnapshotUnreadable, match=reason):
        reader.finish()


def table_with(result):
    table = SessionTable()
    table.perform(table.register(), 1, 1, lambda: result)
    return table


def test_sessions_stand_between_header_and_keys():
    keys, sessions = keyspace_of([(b"key", b"value", 9)]).freeze(), table_with(b"a").freeze()

    written = b"".join(write_snapshot({0: keys}, sessions, 1_000))

    header = b"leto-kv\x02" + HEADER[8:]
    assert header + b"".join(write_sessions(sessions)) + ENTRY == written


@pytest.mark.parametrize("chunk_bytes", [1, 7, 100, 10_000])
def test_sessions_and_keys_are_read_however_they_are_cut(chunk_bytes):
    keys = keyspace_of([(b"key", b"value", 9), (b"other", b"v", None)]).freeze()
    table, databases = SessionTable(), Databases()
    reader = SnapshotReader(databases, table)

    chunks = list(write_snapshot({0: keys}, table_with(b"a" * 200).freeze(), chunk_bytes))
    for chunk in chunks:
        reader.read(chunk)
    reader.finish()

    assert list(keys.entries()) == entries_of(databases)
    assert Reply(Verdict.DONE, b"a" * 200) == table.perform(1, 1, 1, bytes)
    assert all(len(chunk) < 2 * chunk_bytes for chunk in chunks)


def test_a_snapshot_that_ends_within_its_sessions_is_refused():
    reader = SnapshotReader(Databases(), SessionTable())
    data = b"".join(write_snapshot({0: Keyspace().freeze()}, table_with(b"a").freeze(), 1_000))

    reader.read(data[:-1])

    with pytest.raises(SnapshotUnreadable, match="within its sessions"):
        reader.finish()


CONTENT = [
    (b"SET", b"s", b"v", b"PX", b"100"),
    (b"HSET", b"h", b"f", b"1", b"g", b"2" * 300),
    (b"HSET", b"gone", b"f", b"1"),
    (b"HDEL", b"gone", b"f"),
    (b"PEXPIRE", b"h", b"50"),
    (b"RPUSH", b"l", b"a", b"", b"2" * 300),
    (b"ZADD", b"z", b"1.5", b"m", b"-inf", b"n", b"0", b""),
    (b"XADD", b"x", b"1-1", b"f", b"2" * 300),
    (b"XADD", b"x", b"1-2", b"f", b""),
    (b"XGROUP", b"CREATE", b"x", b"g", b"0", b"ENTRIESREAD", b"%d" % (2**63 - 1)),
    (b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"1", b"STREAMS", b"x", b">"),
    (b"XDEL", b"x", b"1-1"),
    (b"DATABASE", b"3", b"HSET", b"h", b"", b""),
    (b"DATABASE", b"15", b"SET", b"s", b"w"),
]


@pytest.mark.parametrize("chunk_bytes", [1, 7, 100, 10_000])
def test_a_machine_with_collections_is_restored_whole(chunk_bytes):
    machine, restored = KeyValueMachine(), KeyValueMachine()
    for request in CONTENT:
        machine.apply(request, 7)

    restored.begin_restore()
    for chunk in machine.snapshot(chunk_bytes):
        restored.restore_chunk(chunk)
    restored.finish_restore()

    assert machine.digest() == restored.digest()
    assert machine.memory_bytes == restored.memory_bytes
    assert b"2" * 300 == restored.read((b"HGET", b"h", b"g"), 7)
    assert b"w" == restored.read((b"DATABASE", b"15", b"GET", b"s"), 7)
    assert restored.read((b"HGET", b"h", b"g"), 57) is not None
    restored.advance_time(57)
    assert restored.read((b"HGET", b"h", b"g"), 57) is None


def test_a_value_with_an_incomplete_element_is_refused():
    machine = KeyValueMachine()
    machine.apply((b"HSET", b"key", b"field", b"value"), 7)
    two_strings, one_string = (struct.pack(">Q", count) + b"key" for count in (2, 1))
    data = b"".join(machine.snapshot()).replace(two_strings, one_string)

    with pytest.raises(SnapshotUnreadable, match="an incomplete element"):
        SnapshotReader(Databases(), SessionTable()).read(data)


def machine_with_large_indexes():
    """Return a machine whose times and scores are random, and often equal."""
    machine, rng = KeyValueMachine(), random.Random(1)
    machine.set_command_level(COMMAND_LEVEL)
    for number in range(ELEMENTS_AT_ONCE * 3 // 4):
        for line in (
            b"SET string:%d v PX %d",
            b"DATABASE 3 SET string:%d v PX %d",
            b"HSETEX small:%d PX %d FIELDS 1 f v",
            b"PEXPIRE small:%d %d",
        ):
            machine.apply(tuple((line % (number, rng.randrange(1, 99))).split()), 7)
        for line in (b"ZADD board %d m%d", b"HSETEX large PX %d FIELDS 1 f%d v"):
            machine.apply(tuple((line % (rng.randrange(1, 99), number)).split()), 7)
    return machine


def load_chunks(machine, chunks):
    machine.begin_restore()
    for chunk in chunks:
        machine.restore_chunk(chunk)


@pytest.mark.extended
@pytest.mark.parametrize("sorts_in_steps", [True, False])
def test_restored_keys_and_fields_expire_and_rank_as_the_original_ones(sorts_in_steps):
    machine, restored = machine_with_large_indexes(), KeyValueMachine()
    ranking = b"ZRANGE", b"board", b"0", b"-1"

    load_chunks(restored, machine.snapshot(5_000))
    if sorts_in_steps:
        assert len([*restored.index_restored_data()]) > 1
    restored.finish_restore()

    assert machine.memory_bytes == restored.memory_bytes
    assert machine.read(ranking, 7) == restored.read(ranking, 7)
    for stamp_ms in (7, 8, 30, 70, 200):
        for each in (machine, restored):
            run_to_end(each.advance_time(stamp_ms))
        assert machine.next_expiry_ms == restored.next_expiry_ms
        assert machine.key_count == restored.key_count
        assert machine.digest() == restored.digest()


@pytest.mark.extended
def test_a_restore_that_starts_again_keeps_nothing_of_the_first_attempt():
    machine, restored = KeyValueMachine(), KeyValueMachine()
    machine.apply((b"SET", b"key", b"value", b"PX", b"500"), 7)
    load_chunks(restored, [*machine_with_large_indexes().snapshot(5_000)][:-1])

    load_chunks(restored, machine.snapshot())
    restored.finish_restore()

    assert machine.digest() == restored.digest()
    assert (507, machine.memory_bytes) == (restored.next_expiry_ms, restored.memory_bytes)
