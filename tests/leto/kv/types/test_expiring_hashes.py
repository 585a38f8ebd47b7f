import pytest

from leto.control_commands import LEVEL, control_command
from leto.kv import KeyValueMachine
from leto.kv.script_effects import ScriptEffects
from leto.kv.types.field_expiry import FIELD_EXPIRY_MS_MAX
from leto.resp import OK, MapReply
from leto.steps import ELEMENTS_AT_ONCE, Incremental, run_steps

NOW_MS = 1_000_000


def new_machine():
    machine = KeyValueMachine()
    machine.apply(control_command(LEVEL, b"4"), NOW_MS)
    return machine


@pytest.fixture
def machine():
    machine = new_machine()
    do(machine, "HSET h stays 0 a 1 b 2")
    do(machine, "HPEXPIRE h 100 FIELDS 1 a")
    do(machine, "HPEXPIRE h 200 FIELDS 1 b")
    return machine


def do(machine, line, stamp_ms=NOW_MS):
    return machine.apply(tuple(line.encode().split()), stamp_ms)


def fields_of(machine, key=b"h"):
    reply = machine.read((b"HGETALL", key), NOW_MS)
    return dict(reply.pairs) if isinstance(reply, MapReply) else reply


def restored_from(machine):
    copy = KeyValueMachine()
    copy.begin_restore()
    for chunk in machine.snapshot():
        copy.restore_chunk(chunk)
    copy.finish_restore()
    return copy


def test_fields_expire_by_the_logs_time_and_the_key_goes_with_its_last_field(machine):
    do(machine, "HDEL h stays")
    assert NOW_MS + 100 == machine.next_expiry_ms

    machine.advance_time(NOW_MS + 99)
    assert {b"a": b"1", b"b": b"2"} == fields_of(machine)
    machine.advance_time(NOW_MS + 100)
    assert {b"b": b"2"} == fields_of(machine)
    machine.advance_time(NOW_MS + 200)

    assert 0 == machine.key_count
    assert machine.next_expiry_ms is None


def test_a_read_waits_for_the_time_that_takes_a_field_away(machine):
    assert not machine.read_must_wait((b"HGET", b"h", b"a"), NOW_MS + 99)
    assert machine.read_must_wait((b"HGET", b"h", b"a"), NOW_MS + 100)
    assert not machine.read_must_wait((b"HGET", b"other", b"a"), NOW_MS + 100)


def test_a_snapshot_has_the_times_of_fields(machine):
    copy = restored_from(machine)

    for one in (machine, copy):
        one.advance_time(NOW_MS + 150)
        assert (200 - 150, -1) == one.read(tuple(b"HPTTL h FIELDS 2 b stays".split()), NOW_MS + 150)
        do(one, "HSET h new 1", NOW_MS + 150)

    assert machine.digest() == copy.digest()


def test_a_copy_a_new_name_and_another_database_have_the_times_of_fields(machine):
    do(machine, "COPY h copied")
    do(machine, "COPY h moved")
    do(machine, "MOVE moved 3")
    do(machine, "RENAME h renamed")
    do(machine, "HPERSIST copied FIELDS 1 a")

    machine.advance_time(NOW_MS + 150)

    assert {b"stays": b"0", b"a": b"1", b"b": b"2"} == fields_of(machine, b"copied")
    assert {b"stays": b"0", b"b": b"2"} == fields_of(machine, b"renamed")
    moved = machine.read((b"DATABASE", b"3", b"HKEYS", b"moved"), NOW_MS)
    assert (b"stays", b"b") == moved


def test_a_dump_has_the_times_of_fields_and_is_restored_without_those_that_have_passed(machine):
    dump = machine.read((b"DUMP", b"h"), NOW_MS)

    machine.advance_time(NOW_MS + 150)
    assert OK == machine.apply((b"RESTORE", b"restored", b"0", dump), NOW_MS + 150)

    assert {b"stays": b"0", b"b": b"2"} == fields_of(machine, b"restored")
    assert (NOW_MS + 200,) == machine.read(
        tuple(b"HPEXPIRETIME restored FIELDS 1 b".split()), NOW_MS
    )


def test_what_is_counted_is_given_back(machine):
    do(machine, "FLUSHALL")
    before = machine.memory_bytes

    for last in ("HPERSIST h FIELDS 1 a", "HSET h a 2", "HDEL h a", "HPEXPIRE h 9 FIELDS 1 a"):
        do(machine, "HSET h stays 0")
        plain = machine.memory_bytes
        do(machine, "HSETEX h PX 100 FIELDS 1 a 1")
        expiring = machine.memory_bytes
        do(machine, last)
        machine.advance_time(NOW_MS + 10)
        do(machine, "HDEL h a")
        assert plain == machine.memory_bytes < expiring
        do(machine, "DEL h")

    assert before == machine.memory_bytes


def test_a_script_sees_fields_expire_and_what_it_changes_is_alike_on_every_node(machine):
    follower = restored_from(machine)
    script = b"""redis.call('HPEXPIRE', 'h', 50, 'FIELDS', 1, 'stays')
        return redis.call('HTTL', 'h', 'FIELDS', 3, 'a', 'b', 'stays')"""

    outcomes = ScriptEffects(machine, NOW_MS + 150, 10_000)
    (decided,) = run_steps(outcomes.rewrite_requests([(b"EVAL", script, b"0")]))

    assert (-2, 1, 1) == machine.apply(decided, NOW_MS + 150)
    assert (-2, 1, 1) == follower.apply(decided, NOW_MS + 150)
    for one in (machine, follower):
        one.advance_time(NOW_MS + 200)
        assert 0 == one.key_count
    assert machine.digest() == follower.digest()


def test_very_many_fields_expire_in_steps_that_end_as_if_it_were_one():
    machines = [new_machine(), new_machine()]
    count = 3 * ELEMENTS_AT_ONCE
    fields = [b"%d" % number for number in range(count)]
    for machine in machines:
        pairs = [word for field in fields for word in (field, b"v")]
        machine.apply((b"HSET", b"h", b"stays", b"0", *pairs), NOW_MS)
        reply = machine.apply(
            (b"HPEXPIRE", b"h", b"100", b"FIELDS", b"%d" % count, *fields), NOW_MS
        )
        assert (1,) * count == reply
    first, second = machines

    passing = first.advance_time(NOW_MS + 100)
    assert isinstance(passing, Incremental)
    assert sum(1 for _ in passing.steps) > 3
    do(second, "PING", NOW_MS + 100)

    assert {b"stays": b"0"} == fields_of(first) == fields_of(second)
    assert first.digest() == second.digest()


def test_while_expiry_is_held_fields_stay_though_they_are_due(machine):
    do(machine, "HOLDEXPIRY 1000")

    machine.advance_time(NOW_MS + 500)
    do(machine, "HPEXPIRE h 0 FIELDS 1 stays", NOW_MS + 500)
    assert {b"stays": b"0", b"a": b"1", b"b": b"2"} == fields_of(machine)
    do(machine, "HOLDEXPIRY 0", NOW_MS + 500)

    assert 0 == machine.key_count


def test_the_latest_possible_expiry_time_is_accepted():
    machine = KeyValueMachine()
    machine.apply((b"HSET", b"h", b"f", b"v"), 1)
    request = (b"HPEXPIREAT", b"h", b"%d" % FIELD_EXPIRY_MS_MAX, b"FIELDS", b"1", b"f")

    assert (1,) == machine.apply(request, 1)


def test_hsetex_sets_many_fields_in_each_step():
    count = 2 * ELEMENTS_AT_ONCE
    request = (b"HSETEX", b"h", b"FIELDS", b"%d" % count, *[b"f", b"v"] * count)

    assert 1 <= len(list(KeyValueMachine().begin(request, 1).steps)) < count // 10
