import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv import KeyValueMachine
from leto.kv.generic.dumps import dump_strings
from leto.kv.rdb.checksum import crc64
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.levels import COMMAND_LEVEL
from leto.resp import OK, ErrorReply
from leto.steps import Incremental

WRITES = [
    b"SET k text",
    b"RPUSH k a 1 b",
    b"HSET k f v g 2",
    b"SADD k a 1",
    b"ZADD k 1 a -inf b",
    b"XADD k 1-1 f v",
]
READS = {
    "string": b"GET k",
    "list": b"LRANGE k 0 -1",
    "hash": b"HGETALL k",
    "set": b"SMEMBERS k",
    "zset": b"ZRANGE k 0 -1 WITHSCORES",
    "stream": b"XINFO STREAM k FULL",
}


def new_machine(level=COMMAND_LEVEL):
    machine = KeyValueMachine()
    machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % level), 0)
    return machine


def test_a_few_large_elements_are_dumped_in_steps():
    machine = new_machine()
    machine.apply((b"RPUSH", b"k", *[bytes(2**20)] * 2), 0)

    assert isinstance(machine.begin_read((b"DUMP", b"k"), 0), Incremental)


def test_a_node_that_speaks_an_older_level_refuses_what_its_cluster_cannot_read():
    """Else nodes of two releases would have other data."""
    long = (b"XADD", b"k", b"1-1", b"f", b"x" * 16_378)  # at a limit that Leto had wrong
    machine = new_machine()
    machine.apply(long, 0)
    dump = machine.read((b"DUMP", b"k"), 0)
    older = KeyValueMachine()
    older.apply((b"DATABASE", b"0", b"LEVEL", b"3"), 0)

    assert "ERR Bad data format" == older.apply((b"RESTORE", b"k", b"0", dump), 0).message
    assert OK == machine.apply((b"RESTORE", b"k", b"0", dump, b"REPLACE"), 0)


@given(st.sampled_from(WRITES), st.integers(0), st.binary(max_size=3), st.integers(0, 3))
def test_what_a_client_made_of_a_dump_is_restored_as_a_whole_or_refused(write, at, noise, gone):
    machine = new_machine()
    machine.apply(tuple(write.split()), 0)
    if write.startswith(b"XADD"):
        machine.apply((b"XGROUP", b"CREATE", b"k", b"group", b"0"), 0)
        machine.apply(tuple(b"XREADGROUP GROUP group reader STREAMS k >".split()), 0)
    content = machine.read((b"DUMP", b"k"), 0)[:-8]
    at %= len(content)
    content = content[:at] + noise + content[at + gone :]
    other = new_machine()

    reply = other.apply((b"RESTORE", b"k", b"0", content + crc64(content).to_bytes(8, "little")), 0)

    if reply == OK:
        kind = other.read((b"TYPE", b"k"), 0).text
        assert not isinstance(other.read(tuple(READS[kind].split()), 0), ErrorReply)
        assert other.digest()
    else:
        assert isinstance(reply, ErrorReply)
        assert 0 == other.key_count


def restore(machine, payload):
    return machine.apply((b"RESTORE", b"k", b"0", payload, b"REPLACE"), 0)


@pytest.mark.parametrize("field_count", [333, 334, 667, 1_000])
def test_a_hash_with_an_expiring_field_is_restored_from_letos_format(field_count):
    strings = [string for n in range(field_count) for string in (b"%d" % n, b"v", b"5000")]
    payload = dump_strings(ExpiringHash.code, strings)
    machine = new_machine()

    assert OK == restore(machine, payload)
    assert field_count == machine.read((b"HLEN", b"k"), 0)
    assert (field_count < 334) == (restore(new_machine(level=6), payload) == OK)


RETRIED_WRITES = [b"XADD k IDMP shop 1 * f v", b"XADD k IDMPAUTO shop * f w"]


def stream_with_producers(level):
    machine = new_machine(level)
    for line in (*RETRIED_WRITES, b"XGROUP CREATE k g 0", b"XNACK k g FAIL IDS 1 0-1 FORCE"):
        assert not isinstance(machine.apply(tuple(line.split()), 0), ErrorReply)
    return machine


def length_after_retries(machine):
    for line in RETRIED_WRITES:
        machine.apply(tuple(line.split()), 0)
    return machine.read((b"XLEN", b"k"), 0)


def test_a_dump_of_a_stream_keeps_its_idempotent_ids_and_released_entries():
    original, copy = stream_with_producers(COMMAND_LEVEL), new_machine()

    assert OK == restore(copy, original.read((b"DUMP", b"k"), 0))

    xinfo = (b"XINFO", b"STREAM", b"k", b"FULL")
    assert original.read(xinfo, 0) == copy.read(xinfo, 0)
    assert 2 == length_after_retries(copy)


@pytest.mark.parametrize("dump_level, restore_level", [(6, COMMAND_LEVEL), (COMMAND_LEVEL, 6)])
def test_level_6_still_drops_idempotent_ids(dump_level, restore_level):
    copy = new_machine(restore_level)

    assert OK == restore(copy, stream_with_producers(dump_level).read((b"DUMP", b"k"), 0))

    assert 4 == length_after_retries(copy)


def test_a_retry_is_recognized_across_an_upgrade():
    machine = stream_with_producers(level=6)

    machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % COMMAND_LEVEL), 0)

    assert 2 == length_after_retries(machine)
