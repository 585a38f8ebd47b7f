import tracemalloc

import pytest

from leto.kv import KeyValueMachine


def elements(count, *prefix):
    return [word for number in range(count) for word in (*prefix, b"%016d" % number)]


@pytest.mark.parametrize(
    "command, element_count, prefix, bytes_max",
    [
        (b"HSET", 6, (), 550),
        (b"SADD", 3, (), 500),
        (b"ZADD", 3, (b"1.5",), 700),
        (b"ZADD", 100, (b"1.5",), 4_000),
    ],
)
def test_a_small_value_takes_little_memory(command, element_count, prefix, bytes_max):
    machine = KeyValueMachine()
    keys = [b"%d" % number for number in range(20)]
    for key in keys:  # the keyspace's own tables are not measured
        machine.apply((b"SET", key, b""), 0)

    tracemalloc.start()
    for key in keys:
        machine.apply((command, b"new", *elements(element_count, *prefix)), 0)
        machine.keyspace(0).put(key, machine.keyspace(0).pop(b"new"))
    used_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert used_bytes / len(keys) < bytes_max


@pytest.mark.parametrize(
    "addition, removal",
    [
        ((b"HSET", b"key", b"\xff", b"1", b"b", b"2", b"a", b"3"), b"HDEL"),
        ((b"SADD", b"key", b"\xff", b"b", b"a"), b"SREM"),
        ((b"ZADD", b"key", b"1", b"\xff", b"3", b"b", b"2", b"a"), b"ZREM"),
    ],
)
def test_a_value_that_is_packed_by_a_snapshot_keeps_its_digest_and_size(addition, removal):
    unpacked, packed = KeyValueMachine(), KeyValueMachine()
    unpacked.apply(addition, 0)
    unpacked.apply((removal, b"key", b"\xff"), 0)

    packed.begin_restore()
    for chunk in unpacked.snapshot():
        packed.restore_chunk(chunk)
    packed.finish_restore()

    assert unpacked.digest() == packed.digest()
    assert unpacked.keyspace(0).memory_bytes == packed.keyspace(0).memory_bytes
