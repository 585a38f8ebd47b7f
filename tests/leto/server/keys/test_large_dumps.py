"""RESTORE of small dumps with large values: Redis compresses strings, up to 88-fold."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.errors import STRING_TOO_BIG
from leto.kv.rdb.checksum import crc64
from leto.kv.rdb.input import decompress_in_steps
from leto.levels import COMMAND_LEVEL
from leto.resp import OK, Simple, encode_request
from leto.server.log import errors
from leto.server.settings import Limits
from leto.steps import Incremental

MIB = 1 << 20


def sealed(content):
    content += b"\x0a\0"
    return content + crc64(content).to_bytes(8, "little")


def length(number):
    return b"\x81" + number.to_bytes(8, "big")


def string_of(references):
    """The dump of a string: one letter, and 264 more for each reference."""
    size = 1 + 264 * references
    body = b"\0a" + b"\xe0\xff\0" * references
    return sealed(b"\0\xc3" + length(len(body)) + length(size) + body)


def list_of(thousands):
    """The dump of a list with 132,001 elements, and as many more for each further thousand."""
    references = 1_000 * thousands
    size = 6 + 2 + 264 * references + 1
    body = b"\7" + size.to_bytes(4, "little") + b"\xff\xff\x64\1" + b"\xe0\xff\1" * references
    body += b"\0\xff"
    return sealed(b"\x12\1\2\xc3" + length(len(body)) + length(size) + body)


def restore(client, dump, *options):
    client.send_raw(encode_request((b"RESTORE", b"key", b"0", dump, *options)))
    (reply,) = client.received()
    return reply


def log_index(machine):
    return machine.raft.last_log.index


@pytest.fixture
def machine(world):
    return world.founded(limits=Limits(memory_max_bytes=20 * MIB))


@pytest.mark.parametrize("dump", [list_of(10), string_of(120_000)], ids=["list", "string"])
def test_a_value_larger_than_maxmemory_does_not_enter_the_log(world, machine, dump):
    client = world.client(machine)
    assert OK == client.execute("SET other 1")
    before = log_index(machine)

    assert errors.OUT_OF_MEMORY == restore(client, dump)

    assert before == log_index(machine)


def test_a_transaction_is_refused_if_its_dumps_are_too_large_together(world, machine):
    client = world.client(machine)
    requests = [(b"RESTORE", b"%d" % key, b"0", list_of(1)) for key in range(4)]
    client.send("MULTI")
    for request in requests[:2]:
        client.send_raw(encode_request(request))
    client.send("EXEC", "EXISTS 0 1")

    assert [OK, *[Simple("QUEUED")] * 2, (OK, OK), 2] == client.received()
    client.send("FLUSHALL", "MULTI")
    for request in requests:
        client.send_raw(encode_request(request))
    client.send("EXEC", "EXISTS 0 1 2 3")

    assert [OK, OK, *[Simple("QUEUED")] * 4, errors.OUT_OF_MEMORY, 0] == client.received()


def test_what_follows_a_doubtful_dump_waits_for_its_answer(world, machine):
    client = world.client(machine)
    dumps = [encode_request((b"RESTORE", b"%d" % key, b"0", list_of(1))) for key in range(4)]

    client.send_raw(b"".join(dumps) + encode_request((b"EXISTS", b"0", b"1", b"2", b"3")))

    assert [OK, OK, OK, errors.OUT_OF_MEMORY, 3] == client.received()


def test_a_script_restores_no_value_that_takes_long(world):
    client = world.client(world.founded())
    script = b"return redis.call('RESTORE', KEYS[1], 0, ARGV[1])"

    for number, dump in enumerate((list_of(1), list_of(10))):
        client.send_raw(encode_request((b"EVAL", script, b"1", b"%d" % number, dump)))

    first, second = client.received()
    assert OK == first
    assert "too much for a script" in second.message


def test_a_dump_in_the_log_is_unpacked_in_steps_and_only_to_a_limit():
    machine = KeyValueMachine()
    machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % COMMAND_LEVEL), 0)
    too_long = string_of(512 * MIB // 264 + 1)

    reply = machine.begin((b"RESTORE", b"list", b"0", list_of(1)), 0)
    assert isinstance(reply, Incremental)
    assert 100 < sum(1 for _ in reply.steps)
    assert 132_001 == machine.read((b"LLEN", b"list"), 0)
    assert STRING_TOO_BIG == machine.apply((b"RESTORE", b"string", b"0", too_long), 0)


def test_compressed_data_that_is_longer_than_it_says_is_refused_early():
    steps = decompress_in_steps(b"\0a" + b"\xe0\xff\0" * 1_000_000, 300)

    assert [] == list(steps)  # at the first look
