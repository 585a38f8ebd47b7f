from contextlib import suppress
from functools import reduce
from itertools import batched, chain
from operator import xor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.control_commands import level_command
from leto.kv import KeyValueMachine
from leto.kv.rdb import (
    ChunkedCollection,
    Key,
    Library,
    MalformedRdb,
    StringBatch,
    Unsupported,
    read_dump,
    write_dump,
)
from leto.kv.rdb.checksum import _DEGREE, _SHIFTS, crc64
from leto.kv.rdb.input import RdbInput, decompress
from leto.kv.rdb.output import encode_string
from leto.kv.rdb.packed import (
    CorruptEncoding,
    decode_intset,
    decode_listpack,
    decode_ziplist,
    decode_zipmap,
    encode_listpack,
)
from leto.kv.storage.databases import LIBRARIES_DB, Databases
from leto.kv.types.streams.value import Delivery
from leto.levels import COMMAND_LEVEL
from leto.steps import run_steps

LIBRARY = b"#!lua name=lib\nredis.register_function('one', function() return 1 end)"
IN_2100_MS = 4_102_444_800_000


def filled():
    """Databases with every type."""
    machine = KeyValueMachine()
    for line in (
        b"SET text some",
        b"SET large " + b"x" * 20_000,
        b"PEXPIREAT text %d" % IN_2100_MS,
        b"RPUSH list a b " + b"c" * 100,
        b"SADD set 1 2 x",
        b"HSET hash f 1 g " + b"v" * 70_000,
        b"ZADD sorted 0.5 m inf n -inf o",
        b"XADD stream 5-1 f 1",
        b"XADD stream 5-3 f 2",
        b"XADD stream 7-0 other 2 more 300",
        b"XGROUP CREATE stream group 0",
        b"XREADGROUP GROUP group reader COUNT 2 STREAMS stream >",
        b"XDEL stream 5-3",
        b"DATABASE 9 SET elsewhere 1",
    ):
        machine.apply(tuple(line.split()), 1_000)
    machine.apply((b"FUNCTION", b"LOAD", LIBRARY), 1_000)
    return machine._databases


def loaded(source):
    databases = Databases()
    for item in read_dump(source):
        if isinstance(item, Library):
            databases[LIBRARIES_DB].put(b"lib", item.code)
            continue
        if isinstance(item, StringBatch):
            for name, value in zip(
                item.keys_and_values[::2], item.keys_and_values[1::2], strict=True
            ):
                databases[item.database].put(name, value)
            for name, value, expires_at_ms in item.expiring:
                databases[item.database].put(name, value)
                databases[item.database].expire_at(name, expires_at_ms)
            continue
        assert isinstance(item, Key)
        value = item.value
        if isinstance(value, ChunkedCollection):
            value = item.value.collection_type()
            for piece in item.value.chunks:
                value.load(piece)
        databases[item.database].put(item.name, value)
        if item.expires_at_ms is not None:
            databases[item.database].expire_at(item.name, item.expires_at_ms)
    return databases


def dump_of(databases, piece_bytes=10_000):
    return b"".join(write_dump(databases.freeze(), piece_bytes))


def test_a_negative_expiry_time_is_written_as_one_that_has_passed():
    databases = Databases()
    run_steps(databases.pause_expiry(10_000))
    databases[0].put(b"key", b"value")
    databases[0].expire_at(b"key", -1)  # in an RDB file, this time would mean "never"

    assert b"\xfc" + (1).to_bytes(8, "little") in dump_of(databases)


def test_what_was_written_is_read_however_it_is_cut():
    databases = filled()
    pieces = list(write_dump(databases.freeze(), 10_000))
    dump = b"".join(pieces)

    again = loaded(RdbInput(dump[at : at + 7] for at in range(0, len(dump), 7)))

    assert max(map(len, pieces)) < 20_000
    assert dump[30:-8] == dump_of(again)[30:-8]  # but for the time and the checksum
    assert databases.database_0.get(b"stream").dump
    assert list(databases.database_0.get(b"stream").dump()) == list(
        again.database_0.get(b"stream").dump()
    )


def test_a_dump_that_is_cut_short_or_changed_is_refused():
    dump = dump_of(filled())
    changed = bytearray(dump)
    changed[5_000] ^= 1

    with pytest.raises(MalformedRdb, match="ends too early, at byte 9000"):
        loaded(RdbInput([dump[:9_000]]))
    with pytest.raises(MalformedRdb, match=f"checksum .* before byte {len(dump)}"):
        loaded(RdbInput([bytes(changed)]))


@given(st.integers(0, 1 << 20), st.binary(min_size=1, max_size=12), st.integers(0, 1 << 20))
def test_no_damage_makes_anything_but_an_error(place, noise, end):
    dump = SMALL_DUMP
    place, end = place % len(dump), end % len(dump) + 1

    with suppress(MalformedRdb):
        for item in read_dump(
            RdbInput([(dump[:place] + noise + dump[place + len(noise) :])[:end]])
        ):
            if isinstance(item, Key) and isinstance(item.value, ChunkedCollection):
                for piece in item.value.chunks:
                    item.value.collection_type.is_valid_dump(piece)


SMALL_DUMP = dump_of(filled()).replace(b"x" * 20_000, b"").replace(b"v" * 70_000, b"")


@given(st.binary(max_size=60))
def test_decoding_random_bytes_raises_only_value_error(noise):
    for unpack in (decode_listpack, decode_ziplist, decode_zipmap, decode_intset):
        for header in (b"", (len(noise) + 7).to_bytes(4, "little") + b"\xff\xff"):
            with suppress(ValueError):
                list(unpack(header + noise + b"\xff"))


@given(st.lists(st.one_of(st.integers(-(2**63), 2**63 - 1), st.integers(-300, 300), st.binary())))
def test_a_listpack_has_what_was_put_in(elements):
    texts = [element if isinstance(element, bytes) else b"%d" % element for element in elements]

    assert texts == list(chain.from_iterable(decode_listpack(encode_listpack(elements))))


def test_a_listpack_longer_than_those_of_redis_has_what_was_put_in():
    elements = [*range(140)] * 300 + [b"text"] + [7] * 5_000
    texts = [element if isinstance(element, bytes) else b"%d" % element for element in elements]

    assert texts == list(chain.from_iterable(decode_listpack(encode_listpack(elements))))


@pytest.mark.parametrize("size", [(1 << 14) - 1, (1 << 21) - 1])
def test_what_leto_wrote_before_level_4_is_read(size):
    """Then, one byte less stood behind elements whose sizes are at a limit."""
    element = b"x" * (size - 5)  # which has five bytes before it
    right = encode_listpack([element, 7])
    behind = right.rindex(b"x") + 1
    old = right[4:behind] + right[behind + 1 :].replace(b"\xff", b"\x7f", 1)
    old = (4 + len(old)).to_bytes(4, "little") + old

    assert [[element, b"7"]] == list(decode_listpack(right))
    assert [[element, b"7"]] == list(decode_listpack(old))
    assert [[element, b"7"]] == list(decode_listpack(old, is_below_level_4=True))
    with pytest.raises(CorruptEncoding):
        list(decode_listpack(right, is_below_level_4=True))


def test_what_repeats_itself_is_decompressed():
    assert b"abcabcabca" == decompress(b"\2abc\xa0\2", 10)
    assert b"a" * 300 == decompress(b"\0a\xe0\xff\0" + b"\xe0\x1a\0", 300)
    assert decompress(b"\2abc\xa0\2", 9) is None
    assert decompress(b"\2abc\xa0\3", 10) is None


def test_the_shifts_of_the_checksum_belong_to_a_multiple_of_its_polynomial():
    polynomial = 1 << 64 | 0xAD93D23594C935A9
    multiple = reduce(xor, [1 << _DEGREE - shift for shift in (0, *_SHIFTS)])

    while multiple.bit_length() > 64:
        multiple ^= polynomial << multiple.bit_length() - 65

    assert 0 == multiple


@pytest.mark.parametrize("size", [1_400, 1_417, 1_500, 10_000, 100_001])
def test_a_long_message_has_the_checksum_of_its_parts(size):
    message = bytes([place * place % 251 for place in range(size)])
    checksum = 0
    for at in range(0, size, 1_000):
        checksum = crc64(message[at : at + 1_000], checksum)

    assert 0xE9C6D914C4B8D9CA == crc64(b"123456789")
    assert checksum == crc64(message)


def test_a_stream_of_redis_8_keeps_what_was_released_pending():
    """Two entries, of which the first was given back by XNACK."""
    entries = encode_listpack([2, 0, 1, b"f", 0, 2, 0, 0, 1, 4, 2, 1, 0, 2, 4])
    first, second = ((1).to_bytes(8, "big") + n.to_bytes(8, "big") for n in (1, 2))
    time = (5).to_bytes(8, "little")
    stream = b"".join(
        [
            *(b"\1\x10", first, encode_string(entries), b"\2\1\2\1\1\0\0\2"),
            *(b"\1\5group\1\2\2", b"\2", first, bytes(8), b"\1", second, time, b"\1"),
            *(b"\1\4name", time, time, b"\1", second, b"\1", first),
            b"\x40\x64\x40\x64\1\5maker\1\2id\1\1\1\0",  # how XADD knows what comes twice
        ]
    )
    dump = b"REDIS0014\xfe\0\x1b\1s" + stream + b"\0\1k\1v\xff" + bytes(8)

    databases = loaded(RdbInput([dump]))

    (group,) = databases.database_0.get(b"s").groups.values()
    assert [True, False] == [Delivery.decode(one).is_released for one in group.pending]
    assert b"v" == databases.database_0.get(b"k")


def test_an_array_is_named_and_what_follows_is_read():
    array = b"\x1c\1a\3\1\7\0\3\4text\1\1" + bytes(8) + b"\2\2" + bytes(8)
    dump = b"REDIS0014" + array + b"\0\1k\1v\xff" + bytes(8)

    items = list(read_dump(RdbInput([dump])))

    assert [
        Unsupported(b"a", "Leto does not support arrays", 0),
        StringBatch(0, [b"k", b"v"]),
    ] == items


def test_a_dump_of_valkey_9_is_read_and_an_unknown_type_names_its_key():
    items = read_dump(RdbInput([b"VALKEY080\xfe\1\0\1k\1v\x7f\7strange\0\xff" + bytes(8)]))

    assert StringBatch(1, [b"k", b"v"]) == next(items)
    with pytest.raises(MalformedRdb, match=r"unknown type 127.*in the key 'strange' of database 1"):
        next(items)


def test_what_a_module_has_written_is_named():
    name = sum(
        b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_".index(letter)
        << 58 - 6 * place
        for place, letter in enumerate(b"ReJSON-RL")
    )
    number = b"\x81" + (name | 3).to_bytes(8, "big")
    value = number + b"\2\1\5\4json\3\0\0\0\0\4" + bytes(8) + b"\0"
    dump = b"REDIS0009\xf7" + number + b"\2\2\0" + b"\7\3doc" + value + b"\0\1k\1v\xff" + bytes(8)

    items = list(read_dump(RdbInput([dump])))

    assert Unsupported(b"ReJSON-RL", "Leto does not support modules", None) == items[0]
    assert Unsupported(b"doc", "Leto does not support the module type ReJSON-RL", 0) == items[1]
    assert StringBatch(0, [b"k", b"v"]) == items[2]


@pytest.mark.parametrize("last_id", [b"2-18446744073709551615", b"18446744073709551615-0"])
def test_a_stream_whose_ids_are_far_apart_is_dumped(last_id):
    machine = KeyValueMachine()
    machine.apply(level_command(COMMAND_LEVEL), 0)
    for entry_id in (b"1-1", last_id):
        machine.apply((b"XADD", b"a", entry_id, b"f", b"v"), 0)

    machine.apply((b"RESTORE", b"b", b"0", machine.read((b"DUMP", b"a"), 0)), 0)

    entries = machine.read((b"XRANGE", b"b", b"-", b"+"), 0)
    assert [entry_id for entry_id, _ in entries] == [b"1-1", last_id]


def test_the_padding_after_the_values_of_a_zipmap_is_skipped():
    zipmap = b"\x02" + b"\x01a\x01\x021.." + b"\x01b\x01\x002" + b"\xff"

    assert [[b"a", b"1", b"b", b"2"]] == list(decode_zipmap(zipmap))


def test_the_fast_path_reads_keys_with_a_length_of_two_bytes_but_no_integers():
    records = b"\x00\x40\x64" + b"k" * 100 + b"\x01v" + b"\x00\xc0\x01\x01v"
    source = RdbInput([b"." + records + b"\xff" * 9])
    source.read_byte()  # which fills the buffer

    assert ([b"k" * 100, b"v"], []) == source.read_string_keys()


def string_keys_in(chunks):
    """Return each key's value and expiry, and how many keys have come in batches."""
    found, batched_count = {}, 0
    for item in read_dump(RdbInput(chunks)):
        if isinstance(item, Key):
            found[item.name] = item.value, item.expires_at_ms
            continue
        found |= {
            key: (value, None) for key, value in batched(item.keys_and_values, 2, strict=True)
        }
        found |= {key: (value, time_ms) for key, value, time_ms in item.expiring}
        batched_count += len(item.key_names())
    return found, batched_count


def test_the_fast_path_reads_expiring_and_compressed_strings_wherever_a_chunk_ends():
    literals = b"".join(b"\x1f" + bytes(range(32)) for _ in range(3))
    records = {  # by key: its expiry, its stored value and its value
        b"a": (5, b"\1v", b"v"),
        b"b": (None, b"\xc3\6\x0a\2abc\xa0\2", b"abcabcabca"),
        b"c": (1 << 50, b"\xc3\x40\x63\x40\x60" + literals, bytes(range(32)) * 3),
        b"d": (0, b"\1v", b"v"),
        b"e": (-7, b"\0", b""),
        b"f": (9, b"\xc0\7", b"7"),
    }
    dump = b"REDIS0009"
    for key, (time_ms, stored, _) in records.items():
        expiry = b"" if time_ms is None else b"\xfc" + time_ms.to_bytes(8, "little", signed=True)
        dump += expiry + b"\0\1" + key + stored
    dump += b"\xff" + bytes(8)

    expected = {key: (value, time_ms) for key, (time_ms, _, value) in records.items()}
    assert (expected, 3) == string_keys_in([dump])
    for cut in range(len(dump)):
        assert expected == string_keys_in([dump[:cut], dump[cut:]])[0]


def test_a_damaged_compressed_string_that_expires_names_its_key():
    dump = b"REDIS0009\xfc\5" + bytes(7) + b"\0\1k\xc3\6\x0a\2abc\xa0\3\xff" + bytes(8)

    with pytest.raises(MalformedRdb, match=r"a damaged compressed string.*in the key 'k'"):
        string_keys_in([dump])
