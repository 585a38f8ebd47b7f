"""Streams: what a comparison with redis-server cannot see."""

import time

import pytest

from leto.control_commands import LEVEL, control_command
from leto.kv import KeyValueMachine
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import xadd, xdel, xrange, xtrim
from leto.kv.types.streams.value import ConsumerGroup, Stream
from leto.kv.types.streams.xread import resolve_last_ids
from leto.levels import COMMAND_LEVEL

MILLION = 1_000_000


def test_ids_and_idle_times_are_those_of_the_log():
    machine = KeyValueMachine()
    add = (b"XADD", b"k", b"*", b"f", b"v")
    machine.apply((b"XGROUP", b"CREATE", b"k", b"g", b"$", b"MKSTREAM"), 1)

    assert [b"7-0", b"7-1", b"9-0", b"9-1"] == [machine.apply(add, at) for at in (7, 7, 9, 8)]
    machine.apply((b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"1", b"STREAMS", b"k", b">"), 10)
    assert ((b"7-0", b"c", 5, 1),) == machine.read((b"XPENDING", b"k", b"g", b"-", b"+", b"9"), 15)


def test_a_reader_that_waits_for_new_entries_gets_those_after_the_last_one_of_now():
    keyspace = Keyspace()
    xadd(keyspace, (b"XADD", b"k", b"5-1", b"f", b"v"), 0)

    written = resolve_last_ids(
        keyspace, (b"XREAD", b"STREAMS", b"k", b"new", b"k", b"$", b"$", b"3")
    )

    assert (b"XREAD", b"STREAMS", b"k", b"new", b"k", b"5-1", b"0-0", b"3") == written


def test_a_restored_stream_is_trimmed_roughly_like_the_one_that_was_frozen():
    machine, restored = KeyValueMachine(), KeyValueMachine()
    for number in range(1, 500):
        machine.apply((b"XADD", b"k", b"%d" % number, b"f", b"v"), 0)
    machine.apply((b"XDEL", b"k", *[b"%d" % number for number in range(20, 90)]), 0)
    restored.begin_restore()
    restored.restore_chunk(b"".join(machine.snapshot()))
    restored.finish_restore()

    trimmed = [m.apply((b"XTRIM", b"k", b"MAXLEN", b"~", b"150"), 0) for m in (machine, restored)]

    assert [200, 200] == trimmed
    assert machine.digest() == restored.digest()


def pauses(stream):
    """The processor time of commands, each the first one after a snapshot was begun."""
    keyspace = Keyspace()
    keyspace.put(b"k", stream)
    for command, *arguments in (
        (xadd, b"*", b"f", b"v"),
        (xdel, b"0-500000", b"0-1"),
        (xrange, b"0-700000", b"+", b"COUNT", b"10"),
        (xtrim, b"MAXLEN", b"0"),
    ):
        began = time.process_time()
        view = keyspace.freeze()
        assert command(keyspace, (command.__name__.encode(), b"k", *arguments), 0)
        yield time.process_time() - began
        del view


@pytest.mark.thorough
def test_a_stream_of_a_million_entries_delays_nothing_for_50_ms():
    stream = Stream()
    for number in range(1, MILLION + 1):
        stream.append(number.to_bytes(16, "big"), (b"f", b"v"))

    assert 0.05 > min(max(pauses(stream.copy())) for _ in range(3))


def machine_with(*lines, at=1):
    machine = KeyValueMachine()
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), at)
    for line in lines:
        machine.apply(tuple(line.split()), at)
    return machine


def restored(machine):
    copy = KeyValueMachine()
    copy.begin_restore()
    copy.restore_chunk(b"".join(machine.snapshot()))
    copy.finish_restore()
    assert machine.digest() == copy.digest()
    return copy


def test_a_released_entry_belongs_to_no_consumer_and_is_claimed_first():
    machine = machine_with(
        b"XADD s 1-1 f v",
        b"XADD s 1-2 f v",
        b"XGROUP CREATE s g 0",
        b"XREADGROUP GROUP g one STREAMS s >",
        b"XNACK s g FAIL IDS 1 1-2",
    )
    machine = restored(machine)

    pending = machine.read((b"XPENDING", b"s", b"g", b"-", b"+", b"9"), 5)
    claim = b"XREADGROUP GROUP g two COUNT 1 CLAIM 0 STREAMS s >"
    claimed = machine.apply(tuple(claim.split()), 5)

    assert ((b"1-1", b"one", 4, 1), (b"1-2", b"", -1, 1)) == pending
    assert (((b"s", ((b"1-2", (b"f", b"v"), 5, 1),)),)) == claimed.pairs
    assert 2 == machine.apply((b"XACK", b"s", b"g", b"1-1", b"1-2"), 6)


def test_a_stream_recognizes_an_entry_that_comes_again_for_some_time():
    send = tuple(b"XADD s IDMP producer name * f v".split())
    machine = restored(machine_with(b" ".join(send), b"XCFGSET s IDMP-DURATION 2", b" ".join(send)))

    sent = [machine.apply(send, at) for at in (1, 2_001, 2_002, 2_003)]

    assert [b"1-1", b"1-1", b"2002-0", b"2002-0"] == sent


def test_a_group_that_has_read_all_lags_behind_nothing_though_an_entry_was_deleted():
    machine = machine_with(
        b"XADD s 1-1 f v",
        b"XGROUP CREATE s g 0",
        b"XREADGROUP GROUP g me STREAMS s >",
        b"XADD s 2-1 f v",
        b"XADD s 3-1 f v",
        b"XDEL s 2-1",
        b"XREADGROUP GROUP g me STREAMS s >",
    )

    (group,) = machine.read((b"XINFO", b"GROUPS", b"s"), 1)

    assert 0 == dict(group.pairs)[b"lag"]


@pytest.mark.parametrize(
    "command",
    [
        "XREADGROUP GROUP g c1 STREAMS k >",
        "XREADGROUP GROUP g c1 STREAMS k 0",
        "XREADGROUP GROUP g new CLAIM 0 STREAMS k >",
        "XACK k g 1",
        "XACKDEL k g IDS 1 1",
        "XDELEX k DELREF IDS 1 1",
        "XNACK k g FAIL IDS 1 1",
        "XCLAIM k g c2 0 1",
        "XAUTOCLAIM k g c2 0 0",
        "XGROUP SETID k g 0",
        "XGROUP CREATECONSUMER k g new",
        "XGROUP DELCONSUMER k g c1",
    ],
)
def test_no_copy_of_a_stream_sees_a_change_to_a_group_that_they_share(command):
    def run(machine, text, stamp_ms=5):
        return machine.apply(tuple(text.encode().split()), stamp_ms)

    machine = KeyValueMachine()
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), 1)
    for text in ["XADD k 1 f v", "XADD k 2 f v", "XGROUP CREATE k g 0"]:
        run(machine, text)
    for text in ["XREADGROUP GROUP g c1 COUNT 1 STREAMS k >", "XGROUP CREATECONSUMER k g c2"]:
        run(machine, text)
    old_dump = run(machine, "DUMP k")

    run(machine.fork(), command, 7)
    assert old_dump == run(machine, "DUMP k")
    run(machine, "COPY k copy")
    run(machine, command, 7)

    assert old_dump == run(machine, "DUMP copy")
    assert old_dump != run(machine, "DUMP k")


def test_a_restored_group_keeps_the_order_in_which_many_consumers_were_created():
    stream, group = Stream(), ConsumerGroup(bytes(16))
    stream.add_group(b"g", group)
    names = [b"%d" % number for number in range(300)]  # several buckets
    for name in names:
        stream.touch_consumer(group, name, 1)

    restored = Stream()
    restored.load(list(stream.dump()))

    assert names == [name for name, _ in restored.groups[b"g"].consumers_by_age()]
