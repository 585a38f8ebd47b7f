"""A state machine executes only requests for the keys of its own group."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.control_commands import control_command, level_command
from leto.kv import KeyValueMachine
from leto.kv.hooks import NO_NODE_HOOKS
from leto.kv.requests.transactions import TRANSACTION, encode_transaction
from leto.kv.script_effects import ScriptEffects
from leto.kv.sharding import changes
from leto.kv.sharding.shard_map import CROSS_SLOT, Shard, ShardMap, ShardNode
from leto.kv.sharding.slots import NO_SLOT, SEVERAL_SLOTS, slot_of, slot_of_request
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.levels import COMMAND_LEVEL
from leto.resp import OK, ErrorReply
from leto.steps import run_steps

OLD = Shard(first_slot=0, shard_id=1, nodes=(ShardNode(1, "a1", "old:1", "old:1"),))
NEW = Shard(
    first_slot=8192, shard_id=2, created_at_ms=5, nodes=(ShardNode(2, "b1", "[::1]:2", "new:2"),)
)
DIVIDE = changes.split_command(1, 8192, (OLD, NEW))
MOVED_A = ErrorReply("MOVED 15495 ::1:2")


def words(text):
    return tuple(text.encode().split())


def do(machine, *requests):
    """Put the requests into one entry, as a leader does, and apply it."""
    requests = [words(one) if isinstance(one, str) else one for one in requests]
    decided = run_steps(ScriptEffects(machine, 1_000, 100_000).rewrite_requests(requests))
    return [machine.apply(request, 1_000) for request in decided]


@pytest.fixture
def whole():
    """The key `a` will move, and `b` will stay."""
    machine = KeyValueMachine()
    do(machine, level_command(COMMAND_LEVEL), "SET a moves PX 500", "SET b stays")
    return machine


@pytest.fixture
def old(whole):
    do(whole, DIVIDE)
    return whole


@pytest.mark.parametrize(
    "key, slot", [("123456789", 0x31C3), ("{a}x", 15495), ("x{a}{b}", 15495), ("{}a", 10875)]
)
def test_the_slot_of_a_key_is_that_of_redis_cluster(key, slot):
    assert slot == slot_of(key.encode())


@pytest.mark.parametrize(
    "request_, slot",
    [
        ("MSET a 1 {a}x b", 15495),
        ("XREAD COUNT 1 STREAMS a 0", 15495),
        ("OBJECT ENCODING a", 15495),
        ("SESSION PERFORM 1 1 1 INCR a", 15495),
        ("DATABASE 3 AS eve EVAL s 1 a b", 15495),
        ("SORT a STORE b", SEVERAL_SLOTS),
        ("SORT a GET {*}x", SEVERAL_SLOTS),
        ("ZUNIONSTORE a 1 b", SEVERAL_SLOTS),
        ("GEORADIUS a 1 1 1 km STORE b", SEVERAL_SLOTS),
        ("SPUBLISH a b", NO_SLOT),
        ("OBJECT ENCODING", NO_SLOT),
        ("SESSION PERFORM 1 1 1 DATABASE", NO_SLOT),
        (f"EVAL s {'9' * 5000} a", NO_SLOT),
    ],
    ids=lambda value: str(value)[:30],
)
def test_the_slot_of_a_request_follows_from_all_its_keys(request_, slot):
    assert slot == slot_of_request(words(request_))


def test_requests_after_the_division_are_refused_even_in_its_entry(whole):
    script = (b"EVAL", b"return redis.call('APPEND', KEYS[1], '!')", b"1", b"a")

    assert [6, OK, MOVED_A, MOVED_A] == do(whole, script, DIVIDE, script, "SET a 1")
    assert MOVED_A == whole.read(words("GET a"), 0)
    assert b"moves!" == whole.keyspace(0).get(b"a")


def test_a_transaction_does_nothing_unless_all_its_keys_share_a_slot_here(old):
    def of(watched, *commands):
        return control_command(
            TRANSACTION, *encode_transaction(watched, [words(one) for one in commands])
        )

    replies = do(
        old,
        of({}, "SET b 1", "SET a 1"),
        of({}, "SET b 1", "EVAL return 1 a"),
        of({(0, b"a"): b""}),
    )

    assert [CROSS_SLOT, CROSS_SLOT, MOVED_A] == replies
    assert b"stays" == old.read(words("GET b"), 0)


@pytest.mark.parametrize("name", [b"EVAL", b"EVAL_RO"])
def test_a_script_cannot_use_a_key_of_another_group_that_it_has_not_declared(old, name):
    request = (name, b"return redis.call('GET', 'a')", b"0")

    reply = do(old, request)[0] if name == b"EVAL" else old.read(request, 0)

    assert "non local key" in reply.message


def test_a_session_does_not_remember_that_its_script_was_sent_away(old):
    (session,) = do(old, "SESSION REGISTER")
    perform = f"SESSION PERFORM {session} 1 1 EVAL return(7) 1"

    assert [MOVED_A, 7] == do(old, f"{perform} a", f"{perform} b")


def test_keys_of_another_group_are_hidden_until_they_are_deleted(old):
    published = []
    old.attach(attrs.evolve(NO_NODE_HOOKS, publish=lambda *message: published.append(message)))
    copy = KeyValueMachine()
    copy.begin_restore()
    copy.restore_chunk(b"".join(old.snapshot()))
    copy.finish_restore()

    for machine in (old, copy):
        listed = [
            machine.read(words(one), 0) for one in ("KEYS *", "SCAN 0", "DBSIZE", "RANDOMKEY")
        ]
        assert [(b"b",), (b"0", (b"b",)), 1, b"b"] == listed
        assert b"moves" not in b"".join(machine.dump_rdb())
    old.configure_keyspace_events("AKE").advance_time(2_000)
    assert [] == published

    do(copy, changes.sweep_command(range(BUCKET_COUNT)))
    assert (1, None) == (copy.key_count, copy.stored_shard_map.swept_bucket_count)


def test_a_part_of_the_sweep_counts_only_in_its_turn(old):
    do(
        old,
        changes.sweep_command(range(100, BUCKET_COUNT)),
        changes.sweep_command(range(100)),
        changes.sweep_command(range(50)),
    )

    assert 100 == old.stored_shard_map.swept_bucket_count


def test_a_restored_group_has_a_new_id_and_knows_no_other_nodes(old):
    do(old, changes.restored_shard_command(9, 7_000))

    assert (9, range(8192)) == (old.shard_map.own_shard_id, old.shard_map.own_slots)
    assert "CLUSTERDOWN Hash slot not served" == old.read(words("GET a"), 0).message


def test_a_group_that_a_restored_one_has_replaced_serves_nothing_and_deletes_nothing(old):
    restored = attrs.evolve(OLD, shard_id=9, created_at_ms=7_000)

    do(
        old,
        changes.merge_rows_command(1, (restored, NEW)),
        changes.sweep_command(range(BUCKET_COUNT)),
    )

    assert old.read(words("GET b"), 0).message.startswith("MOVED 3300")
    assert 2 == old.key_count


ROWS = st.builds(
    Shard,
    first_slot=st.sampled_from([0, 5, 9]),
    shard_id=st.integers(1, 3),
    created_at_ms=st.integers(0, 2),
    revision=st.integers(0, 2),
    nodes=st.sampled_from([(), OLD.nodes, NEW.nodes]),
)


@given(st.lists(ROWS), st.randoms())
def test_tables_can_be_merged_in_any_order(rows, random):
    shuffled = random.sample(rows, len(rows))
    half = ShardMap(shuffled[::2], 1).rows

    assert ShardMap(rows, 1).rows == ShardMap((*shuffled[1::2], *half), 1).rows
