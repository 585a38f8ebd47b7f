from random import Random
from zlib import crc32

import pytest

from leto.control_commands import level_command
from leto.kv import KeyValueMachine
from leto.kv.requests.transactions import watch_token_of
from leto.kv.storage.frozen_state import PART_COUNT
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.kv.storage.paged_string import PAGE_BYTES, PagedString, overwrite_range, read_range
from leto.levels import COMMAND_LEVEL
from leto.steps import run_steps

LONG = Random(1).randbytes(300_000)
PART_OF_K = crc32(b"k") % BUCKET_COUNT // (BUCKET_COUNT // PART_COUNT)


def test_edits_give_the_bytes_of_a_bytearray_and_leave_older_versions_alone():
    rng, value, model, versions = Random(1), b"", bytearray(), []
    for _ in range(60):
        offset = max(0, rng.choice([0, 1, 5, 127, 128, 256]) * PAGE_BYTES + rng.randrange(-3, 3))
        part = rng.choice([b"\0", b"ab", bytes(PAGE_BYTES), rng.randbytes(2 * PAGE_BYTES + 1)])
        value = overwrite_range(value, offset, part)
        model += bytes(max(0, offset - len(model)))
        model[offset : offset + len(part)] = part
        start = rng.randrange(len(model))
        assert model[start : start + 40_000] == read_range(value, start, start + 40_000)
        versions.append((value, bytes(model)) if len(versions) % 10 == 0 else (b"", b""))

    for old_value, expected in [*versions, (value, model)]:
        assert expected == read_range(old_value, 0, len(expected) + 1)


def machine_with(*requests):
    machine = KeyValueMachine()
    for request in (level_command(COMMAND_LEVEL), *requests):
        machine.apply(request, 1)
    return machine


@pytest.mark.parametrize(
    "command",
    [
        *["GET k", "GETDEL k", "GETSET k v", "SET k v GET", "SET k v IFNE a", "MGET k x k"],
        *["STRLEN k", "GETRANGE k 16000 -7", "DIGEST k", "DELIFEQ k v", "DELEX k IFNE v"],
        *["INCR k", "INCRBYFLOAT k 1", "INCREX k", "PFADD k a", "PFCOUNT k", "LCS k k", "TYPE k"],
        *["BITCOUNT k 3 -9 BIT", "BITPOS k 0 9", "GETBIT k 131072", "BITOP NOT d k", "LPUSH k a"],
        *["BITFIELD k INCRBY i64 131050 7 GET u8 9", "DUMP k", "OBJECT ENCODING k"],
        *["MEMORY USAGE k", "COPY k d", "RENAME k d", "MOVE k 1", "EXPIRE k 5"],
    ],
)
def test_nothing_shows_whether_a_string_is_paged(command):
    flat = machine_with((b"SET", b"k", LONG))
    paged = machine_with((b"SET", b"k", LONG[:9]), (b"APPEND", b"k", LONG[9:]))
    assert isinstance(paged.keyspace(0).get(b"k"), PagedString)
    request = tuple(command.encode().split())

    assert flat.apply(request, 1) == paged.apply(request, 1)
    assert flat.digest() == paged.digest()
    flat_keys, paged_keys = (each.freeze().key_digests(PART_OF_K) for each in (flat, paged))
    assert run_steps(flat_keys) == run_steps(paged_keys)
    assert watch_token_of(flat.keyspace(0), b"k") == watch_token_of(paged.keyspace(0), b"k")


@pytest.mark.parametrize("chunk_bytes", [70_001, 8 << 20])
def test_a_snapshot_in_progress_keeps_a_long_string_as_it_was(chunk_bytes):
    machine = machine_with(
        (b"SETRANGE", b"k", b"5000000", b"old"), (b"EXPIRE", b"k", b"9"), (b"SET", b"other", b"1")
    )
    digest, chunks = machine.digest(), machine.snapshot(chunk_bytes)

    machine.apply((b"SETRANGE", b"k", b"5000000", b"new"), 1)

    restored = KeyValueMachine()
    restored.begin_restore()
    for chunk in chunks:
        restored.restore_chunk(chunk)
    restored.finish_restore()
    assert digest == restored.digest()
    assert b"old" == restored.read((b"GETRANGE", b"k", b"-3", b"-1"), 1)


def test_bit_operations_agree_across_their_windows():
    machine = machine_with((b"SET", b"a", LONG), (b"SET", b"b", LONG[:150_001][::-1]))
    first, second = int.from_bytes(LONG), int.from_bytes(LONG[:150_001][::-1].ljust(300_000, b"\0"))

    machine.apply((b"BITOP", b"XOR", b"c", b"a", b"b"), 1)
    machine.apply((b"SETBIT", b"d", b"2400001", b"1"), 1)

    assert (first ^ second).to_bytes(300_000) == machine.read((b"GET", b"c"), 1)
    assert first.bit_count() == machine.read((b"BITCOUNT", b"a"), 1)
    assert 2_400_001 == machine.read((b"BITPOS", b"d", b"1"), 1)
