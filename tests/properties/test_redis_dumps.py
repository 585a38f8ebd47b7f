"""DUMP and RESTORE, between Leto and a real redis-server."""

import struct
from itertools import chain

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv import KeyValueMachine
from leto.kv.rdb.checksum import crc64
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.packed import encode_listpack
from leto.levels import COMMAND_LEVEL
from leto.resp import OK
from tests.support.redis_agreement import MANY_COMMANDS, agree, as_read, execute

LIBRARY = b"#!lua name=lib\nredis.register_function('one', function() return 1 end)"
READS = {
    b"string": ["GET k"],
    b"list": ["LRANGE k 0 -1"],
    b"set": ["SMEMBERS k"],
    b"hash": ["HGETALL k"],
    b"zset": ["ZRANGE k 0 -1 WITHSCORES"],
    b"stream": [
        "XRANGE k - +",
        "XINFO GROUPS k",
        "XINFO CONSUMERS k readers",
        "XPENDING k readers - + 9",
    ],
}
NUMBERS = st.one_of(
    st.integers(-20, 20), st.integers(-70_000, 70_000), st.integers(-(2**63), 2**63 - 1)
)
ELEMENTS = st.one_of(
    NUMBERS.map(lambda number: b"%d" % number),
    st.binary(max_size=5),
    st.sampled_from([b"x" * 63, b"x" * 64, b"x" * 254, b"y" * 5_000, b"ab" * 9_000]),
)


def new_machine():
    machine = KeyValueMachine()
    machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % COMMAND_LEVEL), 0)
    return machine


def assert_same(redis, machine, key=b"k"):
    kind = machine.read((b"TYPE", key), 0).text.encode()
    for line in READS[kind]:
        request = tuple([key if word == "k" else word.encode() for word in line.split()])
        expected = redis.call(*request)
        assert agree(request[0], expected, as_read(execute(machine, request, 0)))


def old_ziplist(elements):
    """A ziplist as Redis before 7.0 wrote it; numbers may stand as such."""
    content, before = b"", 0
    for element in elements:
        number = int(element) if element.lstrip(b"-").isdigit() else None
        if number is not None and b"%d" % number == element and -(2**63) <= number < 2**63:
            forms = ((0xFE, 1), (0xC0, 2), (0xF0, 3), (0xD0, 4), (0xE0, 8))
            first, width = next(
                f for f in forms if -1 << 8 * f[1] - 1 <= number < 1 << 8 * f[1] - 1
            )
            body = bytes([first]) + number.to_bytes(width, "little", signed=True)
            if 0 <= number <= 12:
                body = bytes([0xF1 + number])
        elif len(element) < 64:
            body = bytes([len(element)]) + element
        elif len(element) < 1 << 14:
            body = (0x4000 | len(element)).to_bytes(2, "big") + element
        else:
            body = b"\x80" + len(element).to_bytes(4, "big") + element
        head = bytes([before]) if before < 254 else b"\xfe" + before.to_bytes(4, "little")
        last, before = 10 + len(content), len(head + body)
        content += head + body
    return struct.pack("<IIH", len(content) + 11, last, len(elements)) + content + b"\xff"


def old_zipmap(elements):
    content = b""
    for place, element in enumerate(elements):
        size = len(element)
        content += bytes([size]) if size < 254 else b"\xfe" + size.to_bytes(4, "little")
        content += b"\0" * (place % 2) + element
    return bytes([min(len(elements) // 2, 254)]) + content + b"\xff"


def old_scores(elements):
    words = {b"inf": b"\xfe", b"-inf": b"\xff"}
    pairs = zip(elements[::2], elements[1::2], strict=True)
    parts = [encode_string(m) + words.get(s, bytes([len(s)]) + s) for m, s in pairs]
    return encode_length(len(parts)) + b"".join(parts)


def intset_of(elements):
    members = sorted({int(element) for element in elements})
    return struct.pack(f"<II{len(members)}q", 8, len(members), *members)


def packed(pack):
    return lambda elements: encode_string(pack(elements))


def nodes(pack):
    return lambda elements: b"\2" + pack(elements[:1]) + pack(elements)


def plain_or_packed(elements):
    return (
        b"\2\1"
        + encode_string(elements[0] or b"x")
        + b"\2"
        + encode_string(encode_listpack(elements))
    )


LISTS = st.lists(ELEMENTS, min_size=1, max_size=8)
MAPS = st.dictionaries(ELEMENTS, ELEMENTS, min_size=1, max_size=5)
SCORES = st.dictionaries(
    ELEMENTS,
    st.one_of(NUMBERS.map(str), st.sampled_from(["0.5", "inf", "-inf", "1e+300"])).map(str.encode),
    min_size=1,
    max_size=5,
)
FLAT = MAPS.map(lambda items: list(chain.from_iterable(items.items())))
RANKED = SCORES.map(
    lambda items: list(
        chain.from_iterable(sorted(items.items(), key=lambda item: (float(item[1]), item[0])))
    )
)
FORMS = st.sampled_from(
    [
        (3, RANKED, old_scores),
        (9, FLAT, packed(old_zipmap)),
        (10, LISTS, packed(old_ziplist)),
        (11, st.lists(NUMBERS.map(str), min_size=1, max_size=9), packed(intset_of)),
        (12, RANKED, packed(old_ziplist)),
        (13, FLAT, packed(old_ziplist)),
        (14, LISTS, nodes(packed(old_ziplist))),
        (16, FLAT, packed(encode_listpack)),
        (17, RANKED, packed(encode_listpack)),
        (18, LISTS, plain_or_packed),
    ]
)


@given(FORMS, st.data())
def test_every_form_is_restored_as_redis_does(redis, chosen, data):
    form, elements, write = chosen
    content = bytes([form]) + write(data.draw(elements)) + b"\x0a\0"
    dump = content + crc64(content).to_bytes(8, "little")
    machine = new_machine()

    assert OK == redis.call(b"RESTORE", b"k", b"0", dump, b"REPLACE")
    assert OK == machine.apply((b"RESTORE", b"k", b"0", dump), 0)

    assert_same(redis, machine)


WRITES = st.one_of(
    st.tuples(st.just(b"SET"), ELEMENTS),
    st.tuples(st.just(b"RPUSH"), ELEMENTS, ELEMENTS, ELEMENTS),
    st.tuples(st.just(b"SADD"), ELEMENTS, ELEMENTS, ELEMENTS),
    st.tuples(st.just(b"HSET"), ELEMENTS, ELEMENTS, ELEMENTS, ELEMENTS),
    st.tuples(st.just(b"ZADD"), st.sampled_from([b"1", b"0.1", b"-inf"]), ELEMENTS),
)


@given(st.lists(WRITES, min_size=1, max_size=8))
@MANY_COMMANDS
def test_what_one_dumps_the_other_restores(redis, writes):
    machine = new_machine()
    redis.call(b"FLUSHALL")
    for number, (name, *words) in enumerate(writes):
        key, theirs, ours = b"%d" % number, b"theirs%d" % number, b"ours%d" % number
        for server in (redis.call, lambda *request: machine.apply(request, 0)):
            server(name, key, *words)

        redis.call(b"RESTORE", ours, b"0", machine.read((b"DUMP", key), 0))
        machine.apply((b"RESTORE", theirs, b"0", redis.call(b"DUMP", key)), 0)

        for copy in (theirs, ours):
            for server in (redis.call, lambda *request: machine.apply(request, 0)):
                server(b"COPY", key, copy)
            assert_same(redis, machine, copy)


def test_a_stream_has_all_that_it_counts_on_either_side(redis):
    machine = new_machine()
    for line in (
        *[b"XADD s %d-%d field %d" % (n // 3 + 1, n % 3 + 1, n) for n in range(300)],
        b"XADD s 200-5 other 1 field 2",
        b"XADD s 201-0 long " + b"x" * 5_000,
        b"XDEL s 4-2",
        b"XGROUP CREATE s readers 0",
        b"XGROUP CREATE s unread $",
        b"XREADGROUP GROUP readers one COUNT 7 STREAMS s >",
        b"XREADGROUP GROUP readers two COUNT 2 STREAMS s >",
        b"XACK s readers 1-1",
        b"XDEL s 2-2",
    ):
        machine.apply(tuple(line.split()), 5_000)

    assert OK == redis.call(b"RESTORE", b"s", b"0", machine.read((b"DUMP", b"s"), 0), b"REPLACE")
    assert_same(redis, machine, b"s")
    assert OK == machine.apply((b"RESTORE", b"s", b"0", redis.call(b"DUMP", b"s"), b"REPLACE"), 0)
    assert_same(redis, machine, b"s")


@pytest.mark.parametrize(
    "limit", [63, 4_095, (1 << 14) - 6, (1 << 21) - 6], ids=["6 bits", "12 bits", "14", "21"]
)
def test_elements_of_all_sizes_around_a_limit_of_listpacks_are_restored(redis, limit):
    machine = new_machine()
    for size in range(limit - 2, limit + 4):
        value = b"x" * size
        machine.apply((b"XADD", b"k", b"%d-1" % size, b"field", value, b"end", b"1"), 0)

    assert OK == redis.call(b"RESTORE", b"k", b"0", machine.read((b"DUMP", b"k"), 0), b"REPLACE")
    assert_same(redis, machine)
    assert OK == machine.apply((b"RESTORE", b"k", b"0", redis.call(b"DUMP", b"k"), b"REPLACE"), 0)
    assert_same(redis, machine)


def test_libraries_of_functions_are_restored_on_either_side(redis):
    machine = new_machine()
    machine.apply((b"FUNCTION", b"LOAD", LIBRARY), 0)
    dump = machine.apply((b"FUNCTION", b"DUMP"), 0)

    assert OK == redis.call(b"FUNCTION", b"RESTORE", dump, b"FLUSH")
    assert 1 == redis.call(b"FCALL", b"one", b"0")
    machine.apply((b"FUNCTION", b"FLUSH"), 0)
    assert OK == machine.apply((b"FUNCTION", b"RESTORE", redis.call(b"FUNCTION", b"DUMP")), 0)
    assert 1 == machine.apply((b"FCALL", b"one", b"0"), 0)
